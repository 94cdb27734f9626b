//! Object lock in the fleet simulation: tenants protect versions with `COMPLIANCE` retention and legal holds.

use super::{Action, Actor, Feature, Invariant, VersionExpectation, objects};
use crate::fleet::{
    history::{DAY_MS, History, MINUTE_MS, ObjectWrite},
    run::Fleet,
    steps::Step,
    tenant::Request,
};
use async_trait::async_trait;
use bulkhead_control_plane::directory::rules::cell::format_time;
use bulkhead_model::Timestamp;
use std::{cell::RefCell, collections::BTreeMap};

#[derive(Default)]
pub struct Locks {
    /// The end of each write's retention period, keyed by [`ObjectWrite::label`].
    retain_until_by_write: RefCell<BTreeMap<String, u64>>,
}

impl Locks {
    fn is_retained(&self, write: &ObjectWrite, now: u64) -> bool {
        self.retain_until_by_write
            .borrow()
            .get(&write.label())
            .is_some_and(|retain_until| now + MINUTE_MS < *retain_until)
    }
}

fn has_legal_hold(history: &History, write: &ObjectWrite, now: u64) -> bool {
    let changes =
        history.events_of_kinds(write.account, &["hold", "lift-hold"]).filter(|event| event.subject == write.label());
    history.last_change_if_certain(changes, now).is_some_and(|last| last.kind == "hold")
}

#[async_trait(?Send)]
impl Feature for Locks {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action("put-locked", 4), Actor::Tenant.action("hold", 2)]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let account = step.account;
        if step.action.name == "put-locked" {
            let write =
                ObjectWrite { bucket: objects::versioned_bucket(account), ..objects::choose_write(fleet, step) };
            let retain_until = fleet.now_ms() + step.pick("days", &[3, 60]) * DAY_MS;
            self.retain_until_by_write.borrow_mut().insert(write.label(), retain_until);
            fleet.log(format!("# {} is locked until {}", write.label(), format_time(Timestamp(retain_until))));

            let add_lock_headers = |request: Request| {
                let request = request.header("x-amz-object-lock-mode", "COMPLIANCE");
                request.header("x-amz-object-lock-retain-until-date", format_time(Timestamp(retain_until)))
            };

            objects::put(fleet, step, write, add_lock_headers).await;
            return;
        }

        let mut versions = fleet.history().acknowledged_writes(account);
        versions.retain(|write| write.version_id.is_some());
        let Some(write) = step.try_pick("version", &versions) else { return };
        let (kind, status) = if has_legal_hold(&fleet.history(), &write, fleet.now_ms()) {
            ("lift-hold", "OFF")
        } else {
            ("hold", "ON")
        };
        let legal_hold_xml = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        let request = Request::for_version("PUT", &write, Some("legal-hold")).body(legal_hold_xml);
        fleet
            .send_and_record(kind, account, write.label(), request.via(objects::choose_public_entry_point(fleet, step)))
            .await;
    }

    fn version_expectation(&self, history: &History, write: &ObjectWrite, now: u64) -> VersionExpectation {
        VersionExpectation::Locked
            .if_true_else_must_exist(self.is_retained(write, now) || has_legal_hold(history, write, now))
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        let writes = fleet.history().writes.clone();
        for write in writes.iter().filter(|write| write.version_id.is_some()) {
            let locks = [
                (self.is_retained(write, fleet.now_ms()), "x-amz-object-lock-mode", "COMPLIANCE"),
                (has_legal_hold(&fleet.history(), write, fleet.now_ms()), "x-amz-object-lock-legal-hold", "ON"),
            ];

            for (_, header, value) in locks.into_iter().filter(|(is_locked, ..)| *is_locked) {
                let reply = fleet.send(write.account, Request::for_version("HEAD", write, None)).await;
                let has_lock = !reply.is_success() || reply.header(header) == Some(value);
                fleet.require(has_lock, Invariant::LockedVersionsSurvive, || {
                    format!("{} has lost its {header}", write.label())
                });
            }
        }
    }
}
