//! Every problem that `health` reports goes away by itself, or when the operator follows its advice.

use super::{Feature, backups};
use crate::fleet::{oracle::exemptions, plan::ACCOUNTS, scenario::Fleet};
use async_trait::async_trait;
use bulkhead_api::health::{self, Kind, Problem};

pub struct Health;

#[async_trait(?Send)]
impl Feature for Health {
    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let mut result = Ok(());
        for account in 0..ACCOUNTS {
            if has_paused_deliveries(fleet, account).await {
                let confirm = format!("account timers {} --confirm --yes", fleet.id(account));
                fleet.command("confirm-rules", account, confirm).await;
                result = Err("deliveries are paused".to_owned());
            }
        }

        for problem in fleet.show::<health::Health>("health").await?.problems {
            let Problem { kind, subject, what, help, .. } = &problem;
            let account = (0..ACCOUNTS).find(|account| subject.contains(&fleet.id(*account).to_string()));
            match (kind, account) {
                _ if exemptions::may_stay_in_health(&fleet.history(), &problem) => continue,
                (Kind::AccountBackupOld, Some(account)) => drop(backups::back_up(fleet, account).await),
                (Kind::StandbyBehind, _) if what.contains("written off with its cell") => {
                    fleet.follow_advice(help, "account standby remove").await;
                }
                _ => {}
            }
            result = Err(format!("{}: {subject}: {what}", kind.name()));
        }
        result
    }
}

async fn has_paused_deliveries(fleet: &Fleet, account: usize) -> bool {
    fleet.execute(&format!("account timers {}", fleet.id(account))).await.text.contains("deliveries are paused")
}
