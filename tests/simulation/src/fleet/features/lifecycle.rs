//! Lifecycle rules in the fleet simulation: tenants set and remove a rule. A removed rule must delete nothing, unless
//! it reappears after a failover or restore and the operator confirms it.

use super::{Action, Actor, Feature, VersionExpectation, objects};
use crate::fleet::{
    history::{DAY_MS, Event, History, ObjectWrite},
    run::Fleet,
    steps::Step,
    tenant::Request,
};
use async_trait::async_trait;

const RULE: &str = "<LifecycleConfiguration><Rule><ID>expire</ID><Status>Enabled</Status>\
    <Filter><Prefix>temporary</Prefix></Filter><Expiration><Days>1</Days></Expiration>\
    <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>\
    </Rule></LifecycleConfiguration>";

pub struct Lifecycle;

#[async_trait(?Send)]
impl Feature for Lifecycle {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action("set-rule", 2).mark_prerequisite(), Actor::Operator.action("confirm-rules", 1)]
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &["set-rule close-key 300 backup 4200 lose-cell", "add-standby set-rule 1300 partition 3000 failover"]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        if name == "confirm-rules" {
            fleet
                .run_cli_and_record(
                    name,
                    account,
                    format!("account timers {} --confirm --yes", fleet.account_id(account)),
                )
                .await;
            return;
        }

        let write = ObjectWrite { key: "temporary", ..objects::choose_write(fleet, step) };
        let bucket = write.bucket.clone();
        let target = format!("{}?lifecycle=", write.bucket);
        fleet.send_and_record(name, account, bucket.clone(), Request::new("PUT", &target).body(RULE)).await;
        objects::put(fleet, step, write, |request| request).await;
        if !step.with_chance_one_in("stays", 4) {
            fleet.sleep_ms(step.pick("in force", &[1_500, 4_000])).await;
            fleet.send_and_record("remove-rule", account, bucket, Request::new("DELETE", target)).await;
        }
    }

    fn version_expectation(&self, history: &History, write: &ObjectWrite, now: u64) -> VersionExpectation {
        // Look for the upload of the first part too, because the age of a multipart object counts from the start of its
        // upload.
        let first_event = history
            .events_of_kinds(write.account, &["upload-part", "put"])
            .find(|event| event.subject == write.label());
        let expires_at = first_event.map_or(0, |event| event.started_at + DAY_MS);
        let is_rule_removed_in_time = |set_event: &Event| {
            history.events_of_kinds(write.account, &["remove-rule"]).any(|removal| {
                let is_removal_effective = removal.cell == set_event.cell || !history.may_be_rolled_back(removal);
                removal.subject == write.bucket
                    && removal.started_at > set_event.latest_possible_effect_at()
                    && removal.latest_possible_effect_at() < expires_at
                    && is_removal_effective
            })
        };

        let mut set_events =
            history.events_of_kinds(write.account, &["set-rule"]).filter(|set_event| set_event.subject == write.bucket);
        let is_rule_in_force = set_events.any(|set_event| {
            !is_rule_removed_in_time(set_event)
                || history.has_event_since(set_event.started_at, write.account, &["confirm-rules"])
        });
        VersionExpectation::MayBeRemoved
            .if_true_else_must_exist(write.key == "temporary" && now >= expires_at && is_rule_in_force)
    }
}
