//! Every problem that `health` reports goes away by itself, or when the operator follows its advice.

use super::{Feature, backups};
use crate::fleet::{plan::ACCOUNTS, scenario::Fleet};
use async_trait::async_trait;
use bulkhead_api::health::{self, Kind, Problem};

pub struct Health;

#[async_trait(?Send)]
impl Feature for Health {
    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let mut result = Ok(());
        for Problem { kind, subject, what, .. } in fleet.show::<health::Health>("health").await?.problems {
            let account = (0..ACCOUNTS).find(|account| subject.contains(&fleet.id(*account).to_string()));
            let has_damage = (0..ACCOUNTS).any(|account| fleet.history().since(0, account, &["damage-chunk"]));
            match (kind, account) {
                // These report choices of the operator, who schedules no snapshots and stamps no cells for drills or headroom.
                (Kind::BackupOld | Kind::HeadroomLow | Kind::DrillOld, _) => continue,
                (Kind::AccountBackupMissing, _) if what.contains("no account is backed up") => continue,
                (Kind::DataUnreadable | Kind::CopiesMissing | Kind::DiskFailed, _) if has_damage => continue,
                // A disk that failed briefly stays in service, and the advice is to wait for further errors.
                (Kind::DiskFailed, _) if what.contains("has returned errors") => continue,
                // Faults may cause a rollback, which is reported for a day.
                (Kind::BuildTakenBack, _) => continue,
                (Kind::AccountBackupOld, Some(account)) => drop(backups::back_up(fleet, account).await),
                _ => {}
            }
            result = Err(format!("{}: {subject}: {what}", kind.name()));
        }
        result
    }
}
