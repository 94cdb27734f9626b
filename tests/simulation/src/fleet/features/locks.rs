//! Tenants protect versions with `COMPLIANCE` retention and legal holds.

use super::{Action, Actor, Fate, Feature, Rule, objects};
use crate::fleet::{
    history::{DAY, History, MINUTE, Write},
    plan::Step,
    scenario::Fleet,
    tenant::Request,
};
use async_trait::async_trait;
use bulkhead_control_plane::directory::rules::cell::time;
use bulkhead_model::Timestamp;
use std::{cell::RefCell, collections::BTreeMap};

#[derive(Default)]
pub struct Locks {
    /// The end of each write's retention, by its name.
    retained: RefCell<BTreeMap<String, u64>>,
}

impl Locks {
    fn is_retained(&self, write: &Write, now: u64) -> bool {
        self.retained.borrow().get(&write.name()).is_some_and(|until| now + MINUTE < *until)
    }
}

fn is_held(history: &History, write: &Write, now: u64) -> bool {
    let changes = history.of(write.account, &["hold", "lift-hold"]).filter(|event| event.subject == write.name());
    history.last(changes, now).is_some_and(|last| last.kind == "hold")
}

#[async_trait(?Send)]
impl Feature for Locks {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.does("put-locked", 4), Actor::Tenant.does("hold", 2)]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let account = step.account;
        if step.action.name == "put-locked" {
            let write = Write { bucket: objects::versioned(account), ..objects::choose(fleet, step) };
            let until = fleet.now() + step.pick("days", &[3, 60]) * DAY;
            self.retained.borrow_mut().insert(write.name(), until);
            fleet.log(format!("# {} is locked until {}", write.name(), time(Timestamp(until))));
            let lock = |request: Request| {
                let request = request.header("x-amz-object-lock-mode", "COMPLIANCE");
                request.header("x-amz-object-lock-retain-until-date", time(Timestamp(until)))
            };
            objects::put(fleet, step, write, lock).await;
            return;
        }
        let mut versions = fleet.history().acknowledged(account);
        versions.retain(|write| write.version.is_some());
        let Some(write) = step.pick_any("version", &versions) else { return };
        let (kind, status) =
            if is_held(&fleet.history(), &write, fleet.now()) { ("lift-hold", "OFF") } else { ("hold", "ON") };
        let hold = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        let request = Request::of_version("PUT", &write, Some("legal-hold")).body(hold);
        fleet.change(kind, account, write.name(), request.via(objects::public_entrance(fleet, step))).await;
    }

    fn fate(&self, history: &History, write: &Write, now: u64) -> Fate {
        Fate::Locked.when(self.is_retained(write, now) || is_held(history, write, now))
    }

    async fn check(&self, fleet: &Fleet) {
        let all = fleet.history().writes.clone();
        for write in all.iter().filter(|write| write.version.is_some()) {
            let locks = [
                (self.is_retained(write, fleet.now()), "x-amz-object-lock-mode", "COMPLIANCE"),
                (is_held(&fleet.history(), write, fleet.now()), "x-amz-object-lock-legal-hold", "ON"),
            ];
            for (_, header, value) in locks.into_iter().filter(|(is_locked, ..)| *is_locked) {
                let reply = fleet.send(write.account, Request::of_version("HEAD", write, None)).await;
                let has_lock = !reply.is_done() || reply.header(header) == Some(value);
                fleet.require(has_lock, Rule::Locked, || format!("{} has lost its {header}", write.name()));
            }
        }
    }
}
