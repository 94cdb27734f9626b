//! Tenants encrypt objects with named keys, disable those, and schedule and cancel their deletion.

use super::{Action, Actor, Fate, Feature, objects};
use crate::fleet::{
    history::{DAY, History, MINUTE, Write},
    plan::Step,
    scenario::Fleet,
    tenant::Request,
};
use async_trait::async_trait;
use serde_json::Value;
use std::{cell::RefCell, collections::BTreeMap};

const WAITING_PERIOD: u64 = 7 * DAY - MINUTE;

#[derive(Default)]
pub struct Kms {
    /// The key of each account.
    keys: RefCell<BTreeMap<usize, String>>,
}

fn call(action: &str, body: String) -> Request {
    let mut request = Request::new("POST", "").header("content-type", "application/x-amz-json-1.1").body(body);
    request.service = "kms";
    request.header("x-amz-target", format!("TrentService.{action}"))
}

async fn change(fleet: &Fleet, account: usize, action: &'static str, key: &str) {
    let days = if action == "ScheduleKeyDeletion" { r#", "PendingWindowInDays": 7"# } else { "" };
    fleet.change(action, account, key.into(), call(action, format!(r#"{{"KeyId": "{key}"{days}}}"#))).await;
}

#[async_trait(?Send)]
impl Feature for Kms {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.does("put-encrypted", 4).early(), Actor::Tenant.does("close-key", 3)]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let account = step.account;
        if !self.keys.borrow().contains_key(&account) {
            let created = fleet.change("CreateKey", account, String::new(), call("CreateKey", "{}".into())).await;
            let created: Value = serde_json::from_slice(&created.body).unwrap_or_default();
            let Some(key) = created["KeyMetadata"]["KeyId"].as_str() else { return };
            self.keys.borrow_mut().entry(account).or_insert_with(|| key.into());
        }
        let key = self.keys.borrow()[&account].clone();
        let write = Write { kms_key: Some(key.clone()), ..objects::choose(fleet, step) };
        let encrypt = |request: Request| {
            let request = request.header("x-amz-server-side-encryption", "aws:kms");
            request.header("x-amz-server-side-encryption-aws-kms-key-id", &key)
        };
        objects::put(fleet, step, write, encrypt).await;
        if step.action.name == "close-key" {
            change(fleet, account, if step.one_in("disable", 3) { "DisableKey" } else { "ScheduleKeyDeletion" }, &key)
                .await;
            fleet.sleep(step.pick("closed", &[1_500, 5_000])).await;
            change(fleet, account, "CancelKeyDeletion", &key).await;
            change(fleet, account, "EnableKey", &key).await;
        }
    }

    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let keys = self.keys.borrow().clone();
        let mut result = Ok(());
        for (account, key) in keys {
            let described = fleet.send(account, call("DescribeKey", format!(r#"{{"KeyId": "{key}"}}"#))).await;
            if described.is_done() && !described.text().contains(r#""KeyState":"Enabled""#) {
                change(fleet, account, "CancelKeyDeletion", &key).await;
                change(fleet, account, "EnableKey", &key).await;
            } else if (200..500).contains(&described.status) {
                continue;
            }
            result = Err(format!("key {key} is not enabled: {described}"));
        }
        result
    }

    fn fate(&self, history: &History, write: &Write, now: u64) -> Fate {
        let account = write.account;
        let has_waited = |from: u64, known_at: u64| {
            let mut cancels = history.of(account, &["CancelKeyDeletion"]);
            now >= from + WAITING_PERIOD
                && !cancels.any(|one| one.began > known_at && one.until() < from + WAITING_PERIOD)
        };
        // A setback may bring back a deletion that was cancelled, which the operator can then confirm.
        let is_destroyed = history.of(account, &["ScheduleKeyDeletion"]).any(|one| {
            has_waited(one.began, one.ended)
                || history.setbacks(account).any(|(_, setback)| {
                    now >= setback.began + WAITING_PERIOD && history.since(setback.began, account, &["confirm-rules"])
                })
        });
        Fate::MayBeDestroyed.when(write.kms_key.is_some() && is_destroyed)
    }
}
