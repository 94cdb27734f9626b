//! KMS in the fleet simulation: tenants encrypt objects with their own keys, disable the keys, and schedule and cancel
//! their deletion.

use super::{Action, Actor, Feature, VersionExpectation, objects};
use crate::fleet::{
    history::{DAY_MS, History, MINUTE_MS, ObjectWrite},
    run::Fleet,
    steps::Step,
    tenant::Request,
};
use async_trait::async_trait;
use serde_json::Value;
use std::{cell::RefCell, collections::BTreeMap};

const KEY_DELETION_WAITING_PERIOD_MS: u64 = 7 * DAY_MS - MINUTE_MS;

#[derive(Default)]
pub struct Kms {
    /// The id of each account's KMS key.
    key_ids: RefCell<BTreeMap<usize, String>>,
}

fn kms_request(action: &str, body: String) -> Request {
    let mut request = Request::new("POST", "").header("content-type", "application/x-amz-json-1.1").body(body);
    request.service = "kms";
    request.header("x-amz-target", format!("TrentService.{action}"))
}

async fn change_key_state(fleet: &Fleet, account: usize, action: &'static str, key_id: &str) {
    let pending_window_field = if action == "ScheduleKeyDeletion" { r#", "PendingWindowInDays": 7"# } else { "" };
    fleet
        .send_and_record(
            action,
            account,
            key_id.into(),
            kms_request(action, format!(r#"{{"KeyId": "{key_id}"{pending_window_field}}}"#)),
        )
        .await;
}

#[async_trait(?Send)]
impl Feature for Kms {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action("put-encrypted", 4).mark_prerequisite(), Actor::Tenant.action("close-key", 3)]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let account = step.account;
        if !self.key_ids.borrow().contains_key(&account) {
            let create_reply =
                fleet.send_and_record("CreateKey", account, String::new(), kms_request("CreateKey", "{}".into())).await;
            let create_reply: Value = serde_json::from_slice(&create_reply.body).unwrap_or_default();
            let Some(key_id) = create_reply["KeyMetadata"]["KeyId"].as_str() else { return };
            self.key_ids.borrow_mut().entry(account).or_insert_with(|| key_id.into());
        }

        let key_id = self.key_ids.borrow()[&account].clone();
        let write = ObjectWrite { kms_key: Some(key_id.clone()), ..objects::choose_write(fleet, step) };
        let add_encryption_headers = |request: Request| {
            let request = request.header("x-amz-server-side-encryption", "aws:kms");
            request.header("x-amz-server-side-encryption-aws-kms-key-id", &key_id)
        };

        objects::put(fleet, step, write, add_encryption_headers).await;
        if step.action.name == "close-key" {
            change_key_state(
                fleet,
                account,
                if step.with_chance_one_in("disable", 3) { "DisableKey" } else { "ScheduleKeyDeletion" },
                &key_id,
            )
            .await;

            fleet.sleep_ms(step.pick("closed", &[1_500, 5_000])).await;
            change_key_state(fleet, account, "CancelKeyDeletion", &key_id).await;
            change_key_state(fleet, account, "EnableKey", &key_id).await;
        }
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let key_ids = self.key_ids.borrow().clone();
        let mut result = Ok(());
        for (account, key_id) in key_ids {
            let describe_reply =
                fleet.send(account, kms_request("DescribeKey", format!(r#"{{"KeyId": "{key_id}"}}"#))).await;
            if describe_reply.is_success() && !describe_reply.text().contains(r#""KeyState":"Enabled""#) {
                change_key_state(fleet, account, "CancelKeyDeletion", &key_id).await;
                change_key_state(fleet, account, "EnableKey", &key_id).await;
            } else if (200..500).contains(&describe_reply.status) {
                continue;
            }

            result = Err(format!("key {key_id} is not enabled: {describe_reply}"));
        }

        result
    }

    fn version_expectation(&self, history: &History, write: &ObjectWrite, now: u64) -> VersionExpectation {
        let account = write.account;
        let has_waiting_period_expired = |scheduled_at: u64, acknowledged_at: u64| {
            let mut cancels = history.events_of_kinds(account, &["CancelKeyDeletion"]);
            now >= scheduled_at + KEY_DELETION_WAITING_PERIOD_MS
                && !cancels.any(|event| {
                    event.started_at > acknowledged_at
                        && event.latest_possible_effect_at() < scheduled_at + KEY_DELETION_WAITING_PERIOD_MS
                })
        };

        // A forced failover or a restore can undo the cancellation of a key deletion. The deletion is then paused, and
        // the key is destroyed if the operator confirms it.
        let is_destroyed = history.events_of_kinds(account, &["ScheduleKeyDeletion"]).any(|event| {
            has_waiting_period_expired(event.started_at, event.ended_at)
                || history.rollbacks(account).any(|(_, rollback)| {
                    now >= rollback.started_at + KEY_DELETION_WAITING_PERIOD_MS
                        && history.has_event_since(rollback.started_at, account, &["confirm-rules"])
                })
        });

        VersionExpectation::MayBeDestroyed.if_true_else_must_exist(write.kms_key.is_some() && is_destroyed)
    }
}
