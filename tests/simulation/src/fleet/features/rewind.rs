//! Rewinds in the fleet simulation: accounts are returned to an earlier time by using their undo log.

use super::{Action, Actor, Feature, Invariant, VersionExpectation};
use crate::fleet::{
    history::{CLOCK_SKEW_MS, DAY_MS, History, ObjectWrite, Outcome},
    object_audit,
    operator::WAIT_OPTION,
    oracle::exemptions,
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
};
use async_trait::async_trait;
use bulkhead_api::periods::format_with_millis;
use bulkhead_model::{Timestamp, api::cell::UndoLogStatus};
use std::cell::{Cell, RefCell};

#[derive(Default)]
pub struct Rewinds {
    /// The time from which every account has an undo log.
    undo_log_start: Cell<u64>,
    /// For each rewind, the index of its event in the history and its target time.
    rewinds: RefCell<Vec<(usize, u64)>>,
}

async fn fetch_undo_log_status(fleet: &Fleet, account: usize) -> Result<UndoLogStatus, String> {
    fleet.query_cli(&format!("account undo-log {}", fleet.account_id(account))).await
}

#[async_trait(?Send)]
impl Feature for Rewinds {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Operator.action("rewind", 4).mark_changes_current_version()]
    }

    async fn set_up(&self, fleet: &Fleet) {
        for account in 0..ACCOUNT_COUNT {
            fleet
                .eventually(async || fetch_undo_log_status(fleet, account).await?.earliest.ok_or(String::new()))
                .await
                .expect("an undo log");
        }
        self.undo_log_start.set(fleet.now_ms() + CLOCK_SKEW_MS);
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let account = step.account;
        let target_time =
            (fleet.now_ms() - step.pick("back", &[500, 2_000, 5_000, 10_000])).max(self.undo_log_start.get());
        self.rewinds.borrow_mut().push((fleet.history().events.len(), target_time));

        let command_line = format!(
            "account rewind {} --at {} --yes {WAIT_OPTION}",
            fleet.account_id(account),
            format_with_millis(Timestamp(target_time))
        );

        let command_result = fleet.run_cli_and_record("rewind", account, command_line).await;
        if command_result.is_success() {
            object_audit::check_objects_restored(fleet, account, "", (target_time, command_result.started_at), true)
                .await;
        }
    }

    fn version_expectation(&self, history: &History, write: &ObjectWrite, _: u64) -> VersionExpectation {
        let put = &history.events[write.event_index];
        let undoes_write = |&(event_index, target_time): &(usize, u64)| {
            let rewind = &history.events[event_index];
            let is_write_after_target = put.ended_at + CLOCK_SKEW_MS >= target_time || history.may_be_rolled_back(put);
            rewind.account == put.account
                && rewind.outcome != Outcome::Rejected
                && is_write_after_target
                && put.started_at <= rewind.latest_possible_effect_at()
        };

        VersionExpectation::MayBeRemoved
            .if_true_else_must_exist(write.version_id.is_none() && self.rewinds.borrow().iter().any(undoes_write))
    }

    /// Checks that the undo logs are complete. Only a forced failover or a restore may shorten one.
    async fn check_invariants(&self, fleet: &Fleet) {
        let setting: serde_json::Value = fleet.query_cli_with_retries("setting show cell.undo-days").await;
        fleet.require(setting["fleet"]["value"] == 7, Invariant::WritesReadable, || {
            format!("the fleet has lost its undo days: {setting}")
        });

        for account in (0..ACCOUNT_COUNT).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            let undo_log: UndoLogStatus =
                fleet.query_cli_with_retries(&format!("account undo-log {}", fleet.account_id(account))).await;
            let required_log_start = self.undo_log_start.get().max(fleet.now_ms() - 6 * DAY_MS);
            let is_complete = undo_log.earliest.is_some_and(|earliest| earliest.0 <= required_log_start)
                || exemptions::may_lack_undo_log(&fleet.history(), account);
            fleet.require(is_complete && undo_log.days == 7, Invariant::WritesReadable, || {
                format!("{} has lost its undo log: {undo_log:?}", fleet.account_id(account))
            });

            let is_running = undo_log.rewind.is_some_and(|rewind| rewind.finished_at.is_none());
            fleet.require(!is_running, Invariant::OperationsFinish, || {
                format!("the rewind of {} does not end", fleet.account_id(account))
            });
        }
    }
}
