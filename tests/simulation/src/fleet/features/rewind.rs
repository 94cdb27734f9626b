//! Accounts are rewound to an earlier moment.

use super::{Action, Actor, Fate, Feature, Rule};
use crate::fleet::{
    audit,
    history::{DAY, History, Outcome, SKEW, Write},
    operator::WAIT,
    oracle::exemptions,
    plan::{ACCOUNTS, Step},
    scenario::Fleet,
};
use async_trait::async_trait;
use bulkhead_control_plane::http::periods::exact;
use bulkhead_model::{Timestamp, api::cell::UndoLog};
use std::cell::{Cell, RefCell};

#[derive(Default)]
pub struct Rewinds {
    /// Since when every account has an undo log.
    logged_since: Cell<u64>,
    /// The event and the moment of each rewind.
    moments: RefCell<Vec<(usize, u64)>>,
}

async fn log(fleet: &Fleet, account: usize) -> Result<UndoLog, String> {
    fleet.show(&format!("account undo-log {}", fleet.id(account))).await
}

#[async_trait(?Send)]
impl Feature for Rewinds {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Operator.does("rewind", 4).rewriting()]
    }

    async fn set_up(&self, fleet: &Fleet) {
        for account in 0..ACCOUNTS {
            fleet
                .eventually(async || log(fleet, account).await?.earliest.ok_or(String::new()))
                .await
                .expect("an undo log");
        }
        self.logged_since.set(fleet.now() + SKEW);
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let account = step.account;
        let moment = (fleet.now() - step.pick("back", &[500, 2_000, 5_000, 10_000])).max(self.logged_since.get());
        self.moments.borrow_mut().push((fleet.history().events.len(), moment));
        let line = format!("account rewind {} --at {} --yes {WAIT}", fleet.id(account), exact(Timestamp(moment)));
        let told = fleet.command("rewind", account, line).await;
        if told.is_done() {
            audit::check_brought_back(fleet, account, "", (moment, told.began), true).await;
        }
    }

    fn fate(&self, history: &History, write: &Write, _: u64) -> Fate {
        let put = &history.events[write.event];
        let undoes = |&(event, moment): &(usize, u64)| {
            let rewind = &history.events[event];
            let is_newer = put.ended + SKEW >= moment || history.may_be_undone(put);
            rewind.account == put.account
                && rewind.outcome != Outcome::Refused
                && is_newer
                && put.began <= rewind.until()
        };
        Fate::MayBeRemoved.when(write.version.is_none() && self.moments.borrow().iter().any(undoes))
    }

    /// Only a setback shortens an undo log.
    async fn check(&self, fleet: &Fleet) {
        let setting: serde_json::Value = fleet.read("setting show cell.undo-days").await;
        fleet.require(setting["fleet"]["value"] == 7, Rule::Readable, || {
            format!("the fleet has lost its undo days: {setting}")
        });
        for account in (0..ACCOUNTS).filter(|account| !fleet.history().missing.contains(account)) {
            let log: UndoLog = fleet.read(&format!("account undo-log {}", fleet.id(account))).await;
            let expected = self.logged_since.get().max(fleet.now() - 6 * DAY);
            let is_whole =
                log.earliest.is_some_and(|at| at.0 <= expected) || exemptions::may_lack_past(&fleet.history(), account);
            fleet.require(is_whole && log.days == 7, Rule::Readable, || {
                format!("{} has lost its undo log: {log:?}", fleet.id(account))
            });
            let is_running = log.rewind.is_some_and(|rewind| rewind.ended.is_none());
            fleet.require(!is_running, Rule::Settles, || format!("the rewind of {} does not end", fleet.id(account)));
        }
    }
}
