//! Checks in the fleet simulation that every problem that `health` reports clears by itself, or when the operator
//! follows its advice.

use super::{Feature, Invariant, backups, cells};
use crate::fleet::{oracle::exemptions, run::Fleet, steps::ACCOUNT_COUNT};
use async_trait::async_trait;
use bulkhead_api::health::{self, Problem, ProblemKind};

pub struct Health;

#[async_trait(?Send)]
impl Feature for Health {
    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let mut result = Ok(());
        for account in 0..ACCOUNT_COUNT {
            if has_paused_event_deliveries(fleet, account).await {
                confirm_rules(fleet, account).await;
                result = Err("deliveries are paused".to_owned());
            }
        }

        for problem in fleet.query_cli::<health::HealthReport>("health").await?.problems {
            let Problem { kind, subject, description, recommended_action, .. } = &problem;
            let account = (0..ACCOUNT_COUNT).find(|account| subject.contains(&fleet.account_id(*account).to_string()));
            match (kind, account) {
                _ if exemptions::is_expected_health_problem(&fleet.history(), &problem) => continue,
                (ProblemKind::AccountBackupOld, Some(account)) => drop(backups::back_up(fleet, account).await),
                // The clocks of these runs are always right, but machines are down while days pass.
                (ProblemKind::ClockJumped, _) => fleet.run_suggested_command(recommended_action, "clock confirm").await,
                (ProblemKind::OlderCopy, _) => take_over_target(fleet, &problem).await,
                (ProblemKind::BackupTargetUnusable, _) => {
                    let is_advised = |account: &usize| {
                        *recommended_action == format!("bulkhead backup start {}", fleet.account_id(*account))
                    };
                    if let Some(account) = (0..ACCOUNT_COUNT).find(is_advised) {
                        backups::back_up(fleet, account).await;
                    }
                }
                (ProblemKind::StandbyBehind, _) if description.contains("written off with its cell") => {
                    fleet.run_suggested_command(recommended_action, "account standby remove").await;
                }
                (ProblemKind::OperationStuck, _) if subject.starts_with("replacement of cell") => {
                    cells::run_replacement(fleet, recommended_action.trim_start_matches("bulkhead ")).await;
                }
                _ => {}
            }

            result = Err(format!("{}: {subject}: {description}", kind.name()));
        }

        result
    }
}

/// Declares the fleet to be the real one. Only a control plane whose disks were rolled back can be an older copy.
async fn take_over_target(fleet: &Fleet, problem: &Problem) {
    let was_recovered = fleet.history().has_event_since(0, 0, &["recover"]);
    fleet.require(was_recovered, Invariant::OriginalIgnoresCopy, || problem.description.clone());

    if fleet.run_cli_and_record("take-over", None, "backup take-over --yes".into()).await.is_success() {
        for account in 0..ACCOUNT_COUNT {
            confirm_rules(fleet, account).await;
        }
    }
}

async fn confirm_rules(fleet: &Fleet, account: usize) {
    let command_line = format!("account timers {} --confirm --yes", fleet.account_id(account));
    fleet.run_cli_and_record("confirm-rules", account, command_line).await;
}

async fn has_paused_event_deliveries(fleet: &Fleet, account: usize) -> bool {
    fleet.run_cli(&format!("account timers {}", fleet.account_id(account))).await.text.contains("deliveries are paused")
}
