//! Tenants set and remove a lifecycle rule. A rule that was removed deletes nothing, unless the operator confirms it after it has come back.

use super::{Action, Actor, Fate, Feature, objects};
use crate::fleet::{
    history::{DAY, Event, History, Write},
    plan::Step,
    scenario::Fleet,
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
        vec![Actor::Tenant.does("set-rule", 2).early(), Actor::Operator.does("confirm-rules", 1)]
    }

    fn incidents(&self) -> &'static [&'static str] {
        &["set-rule close-key 300 backup 4200 lose-cell", "add-standby set-rule 1300 partition 3000 failover"]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        if name == "confirm-rules" {
            fleet.command(name, account, format!("account timers {} --confirm --yes", fleet.id(account))).await;
            return;
        }
        let write = Write { key: "temporary", ..objects::choose(fleet, step) };
        let bucket = write.bucket.clone();
        let target = format!("{}?lifecycle=", write.bucket);
        fleet.change(name, account, bucket.clone(), Request::new("PUT", &target).body(RULE)).await;
        objects::put(fleet, step, write, |request| request).await;
        if !step.one_in("stays", 4) {
            fleet.sleep(step.pick("in force", &[1_500, 4_000])).await;
            fleet.change("remove-rule", account, bucket, Request::new("DELETE", target)).await;
        }
    }

    fn fate(&self, history: &History, write: &Write, now: u64) -> Fate {
        // An object that was uploaded in parts has the date of the upload's start.
        let first = history.of(write.account, &["upload-part", "put"]).find(|event| event.subject == write.name());
        let due = first.map_or(0, |event| event.began + DAY);
        let is_removed_in_time = |set: &Event| {
            history.of(write.account, &["remove-rule"]).any(|removal| {
                let is_same_history = removal.cell == set.cell || !history.may_be_undone(removal);
                removal.subject == write.bucket
                    && removal.began > set.until()
                    && removal.until() < due
                    && is_same_history
            })
        };
        let mut rules = history.of(write.account, &["set-rule"]).filter(|set| set.subject == write.bucket);
        let is_in_force =
            rules.any(|set| !is_removed_in_time(set) || history.since(set.began, write.account, &["confirm-rules"]));
        Fate::MayBeRemoved.when(write.key == "temporary" && now >= due && is_in_force)
    }
}
