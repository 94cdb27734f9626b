//! KMS in the fleet simulation: tenants encrypt objects with their own keys, disable the keys, and schedule and cancel
//! their deletion.

use super::{Action, Actor, Feature, VersionOutcome, objects};
use crate::fleet::{
    history::{DAY_MS, History, MINUTE_MS, ObjectWrite},
    plan::Step,
    scenario::Fleet,
    tenant::Request,
};
use async_trait::async_trait;
use serde_json::Value;
use std::{cell::RefCell, collections::BTreeMap};

const WAITING_PERIOD_MS: u64 = 7 * DAY_MS - MINUTE_MS;

#[derive(Default)]
pub struct Kms {
    /// The key of each account.
    keys: RefCell<BTreeMap<usize, String>>,
}

fn kms_request(action: &str, body: String) -> Request {
    let mut request = Request::new("POST", "").header("content-type", "application/x-amz-json-1.1").body(body);
    request.service = "kms";
    request.header("x-amz-target", format!("TrentService.{action}"))
}

async fn change_key(fleet: &Fleet, account: usize, action: &'static str, key: &str) {
    let days = if action == "ScheduleKeyDeletion" { r#", "PendingWindowInDays": 7"# } else { "" };
    fleet
        .send_and_record(action, account, key.into(), kms_request(action, format!(r#"{{"KeyId": "{key}"{days}}}"#)))
        .await;
}

#[async_trait(?Send)]
impl Feature for Kms {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action("put-encrypted", 4).mark_prerequisite(), Actor::Tenant.action("close-key", 3)]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let account = step.account;
        if !self.keys.borrow().contains_key(&account) {
            let create_reply =
                fleet.send_and_record("CreateKey", account, String::new(), kms_request("CreateKey", "{}".into())).await;
            let create_reply: Value = serde_json::from_slice(&create_reply.body).unwrap_or_default();
            let Some(key) = create_reply["KeyMetadata"]["KeyId"].as_str() else { return };
            self.keys.borrow_mut().entry(account).or_insert_with(|| key.into());
        }

        let key = self.keys.borrow()[&account].clone();
        let write = ObjectWrite { kms_key: Some(key.clone()), ..objects::choose_write(fleet, step) };
        let encrypt = |request: Request| {
            let request = request.header("x-amz-server-side-encryption", "aws:kms");
            request.header("x-amz-server-side-encryption-aws-kms-key-id", &key)
        };

        objects::put(fleet, step, write, encrypt).await;
        if step.action.name == "close-key" {
            change_key(
                fleet,
                account,
                if step.one_in("disable", 3) { "DisableKey" } else { "ScheduleKeyDeletion" },
                &key,
            )
            .await;

            fleet.sleep_ms(step.pick("closed", &[1_500, 5_000])).await;
            change_key(fleet, account, "CancelKeyDeletion", &key).await;
            change_key(fleet, account, "EnableKey", &key).await;
        }
    }

    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let keys = self.keys.borrow().clone();
        let mut result = Ok(());
        for (account, key) in keys {
            let describe_reply =
                fleet.send(account, kms_request("DescribeKey", format!(r#"{{"KeyId": "{key}"}}"#))).await;
            if describe_reply.is_success() && !describe_reply.text().contains(r#""KeyState":"Enabled""#) {
                change_key(fleet, account, "CancelKeyDeletion", &key).await;
                change_key(fleet, account, "EnableKey", &key).await;
            } else if (200..500).contains(&describe_reply.status) {
                continue;
            }

            result = Err(format!("key {key} is not enabled: {describe_reply}"));
        }

        result
    }

    fn version_outcome(&self, history: &History, write: &ObjectWrite, now: u64) -> VersionOutcome {
        let account = write.account;
        let has_waiting_period_expired = |scheduled_at: u64, acknowledged_at: u64| {
            let mut cancels = history.events_of(account, &["CancelKeyDeletion"]);
            now >= scheduled_at + WAITING_PERIOD_MS
                && !cancels.any(|event| {
                    event.started_at > acknowledged_at && event.latest_effect_at() < scheduled_at + WAITING_PERIOD_MS
                })
        };

        // A forced failover or a restore may bring back a deletion that was cancelled, which the operator can then
        // confirm.
        let is_destroyed = history.events_of(account, &["ScheduleKeyDeletion"]).any(|event| {
            has_waiting_period_expired(event.started_at, event.ended_at)
                || history.rollbacks(account).any(|(_, rollback)| {
                    now >= rollback.started_at + WAITING_PERIOD_MS
                        && history.has_event_since(rollback.started_at, account, &["confirm-rules"])
                })
        });

        VersionOutcome::MayBeDestroyed.only_if(write.kms_key.is_some() && is_destroyed)
    }
}
