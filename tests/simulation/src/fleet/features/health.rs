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
        for Problem { kind, subject, what, help, .. } in fleet.show::<health::Health>("health").await?.problems {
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
                // A rewind can delete the role, and a destination can be lost. Only the tenants can fix that.
                (Kind::JobFails, _) if subject.starts_with("replication") => continue,
                (Kind::OperationStuck, Some(account)) if subject.starts_with("paused rules") => {
                    let timers = format!("account timers {}", fleet.id(account));
                    // Lifecycle rules stay paused, so that the oracle can check that they delete nothing.
                    if !fleet.execute(&timers).await.text.contains("deliveries are paused") {
                        continue;
                    }
                    fleet.command("confirm-rules", account, format!("{timers} --confirm --yes")).await;
                }
                (Kind::StandbyBehind, _) if what.contains("written off with its cell") => {
                    fleet.follow_advice(&help, "account standby remove").await;
                }
                _ => {}
            }
            result = Err(format!("{}: {subject}: {what}", kind.name()));
        }
        result
    }
}
