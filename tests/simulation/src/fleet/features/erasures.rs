//! Erased history in the fleet simulation: an operator erases an overwritten object from the undo log, by its key or
//! by setting the bucket's retention to none for a moment. The object must stay unreadable in every cell that serves
//! the account later, and no rewind may delete or change the object that replaced it.

use super::{Action, Actor, Feature, Invariant};
use crate::fleet::{
    history::CLOCK_SKEW_MS,
    operator::WAIT_OPTION,
    oracle::exemptions,
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::Request,
};
use async_trait::async_trait;
use bulkhead_cell_ops::point_in_time::alias;
use bulkhead_model::{Timestamp, api::cell::UndoLogStatus};
use std::cell::RefCell;

const ERASED_BODY: &str = "uploaded by mistake";
const LIVE_BODY: &str = "redacted";
const CHECKED_ERASURES_COUNTER: &str = "erasures checked";

#[derive(Default)]
pub struct Erasures(RefCell<Vec<ErasedObject>>);

#[derive(Clone)]
struct ErasedObject {
    account: usize,
    key: String,
    /// A time at which the key had [`ERASED_BODY`].
    existed_at: u64,
    /// Whether the key had [`LIVE_BODY`] after the erasure. An earlier rewind may have changed it.
    is_replaced: bool,
}

fn bucket(account: usize) -> String {
    format!("history-{account}")
}

#[async_trait(?Send)]
impl Feature for Erasures {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Operator.action("erase", 2)]
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &["erase 1000 move 5000 rewind 3000 undo", "add-standby 3000 erase 4000 failover 3000 rewind"]
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CHECKED_ERASURES_COUNTER]
    }

    async fn set_up(&self, fleet: &Fleet) {
        for account in 0..ACCOUNT_COUNT {
            let reply = fleet.send_with_retries(account, Request::new("PUT", bucket(account))).await;
            assert!(reply.is_success(), "{}: {reply}", bucket(account));
        }
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let account = step.account;
        let key = format!("k{}-{}", fleet.now_ms(), step.step_seed);
        let path = format!("{}/{key}", bucket(account));
        if !fleet.send(account, Request::new("PUT", &path).body(ERASED_BODY)).await.is_success() {
            return;
        }

        let existed_at = fleet.now_ms() + CLOCK_SKEW_MS;
        fleet.sleep_ms(2 * CLOCK_SKEW_MS + 1).await;
        if !fleet.send(account, Request::new("PUT", &path).body(LIVE_BODY)).await.is_success()
            || !erase(fleet, step, &key).await
        {
            return;
        }

        let is_replaced = fleet.send(account, Request::new("GET", path)).await.text() == LIVE_BODY;
        self.0.borrow_mut().push(ErasedObject { account, key, existed_at, is_replaced });
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        for ErasedObject { account, .. } in self.surviving_erasures(fleet) {
            let status: UndoLogStatus =
                fleet.query_cli(&format!("account undo-log {}", fleet.account_id(account))).await?;
            if status.buckets.iter().any(|bucket| bucket.is_deleting) {
                return Err(format!("{} still has erased records", fleet.account_id(account)));
            }
        }
        Ok(())
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for ErasedObject { account, key, existed_at, is_replaced } in self.surviving_erasures(fleet) {
            fleet.increment_counter(CHECKED_ERASURES_COUNTER.into());
            let past_path = format!("{}/{key}", alias(&bucket(account), Timestamp(existed_at)));
            let reply = fleet.send_with_retries(account, Request::new("GET", &past_path)).await;
            fleet.require(!reply.is_success(), Invariant::DeletedStaysDeleted, || {
                format!("GET {past_path} returns {reply} after its erasure")
            });

            let path = format!("{}/{key}", bucket(account));
            let reply = fleet.send_with_retries(account, Request::new("GET", &path)).await;
            fleet.require(!is_replaced || reply.text() == LIVE_BODY, Invariant::WritesReadable, || {
                format!("GET {path} returns {reply} after the erasure of its history")
            });
        }
    }
}

impl Erasures {
    /// Omits the accounts that may have been purged, or have returned to a state from before the erasure.
    fn surviving_erasures(&self, fleet: &Fleet) -> Vec<ErasedObject> {
        let history = fleet.history();
        let survives = |erased: &&ErasedObject| {
            !history.missing_accounts.contains(&erased.account)
                && !exemptions::may_lack_undo_log(&history, erased.account)
                && !history.has_event_since(0, erased.account, &["purge", "delete-account"])
        };
        self.0.borrow().iter().filter(survives).cloned().collect()
    }
}

/// Returns whether the history of `key` is certainly erased.
async fn erase(fleet: &Fleet, step: Step, key: &str) -> bool {
    let target = format!("{} --bucket {} --yes", fleet.account_id(step.account), bucket(step.account));
    let run =
        async |command_line: String| fleet.run_cli_and_record("erase", step.account, command_line).await.is_success();
    if !step.with_chance_one_in("retention", 3) {
        return run(format!("account erase-history {target} --key {key} {WAIT_OPTION}")).await;
    }

    let is_erased = run(format!("account undo-log {target} --days 0")).await;
    run(format!("account undo-log {target} --days default")).await;
    is_erased
}
