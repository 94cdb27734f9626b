//! Tenants replicate their versioned bucket to the other account. No version stays pending, and a completed one is at its destination.

use super::{Action, Actor, Fate, Feature, Rule, accounts, objects};
use crate::fleet::{
    audit,
    history::Write,
    oracle,
    plan::{ACCOUNTS, Step},
    scenario::Fleet,
    tenant::Request,
};
use async_trait::async_trait;
use bulkhead_model::api::cell::Timers;
use std::collections::BTreeSet;

const TRUST: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Principal": {"Service": "s3.amazonaws.com"}, "Action": "sts:AssumeRole"}]}"#;

pub struct Replication;

fn iam(action: &str, parameter: &str, value: &str) -> Request {
    Request::action("iam", action, &[("RoleName", "replication"), (parameter, value)])
}

async fn has_status(fleet: &Fleet, write: &Write, status: &str) -> bool {
    let reply = fleet.send(write.account, Request::of_version("HEAD", write, None)).await;
    reply.header("x-amz-replication-status") == Some(status)
}

/// The versions with this replication status.
async fn versions(fleet: &Fleet, status: &str) -> Vec<Write> {
    let mut found = Vec::new();
    for account in 0..ACCOUNTS {
        let Some(since) = fleet.history().of(account, &["replicate"]).map(|event| event.began).min() else { continue };
        let mut all = fleet.history().acknowledged(account);
        all.retain(|write| write.version.is_some() && fleet.history().events[write.event].ended >= since);
        for write in all.into_iter().filter(|write| audit::fate(fleet, write) != Fate::MayBeDestroyed) {
            found.extend(has_status(fleet, &write, status).await.then_some(write));
        }
    }
    found
}

#[async_trait(?Send)]
impl Feature for Replication {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.does("replicate", 1).early()]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let source = step.account;
        let destination = 1 - step.account;
        let id = fleet.id(source);
        let replicas = format!("replicas-{destination}");
        let policy = format!(
            r#"{{"Version": "2012-10-17", "Statement": [{{"Effect": "Allow", "Principal": {{"AWS": "{id}"}},
                "Action": "s3:Replicate*", "Resource": "arn:aws:s3:::{replicas}/*"}}]}}"#
        );
        let rule = format!(
            "<ReplicationConfiguration><Role>arn:aws:iam::{id}:role/replication</Role><Rule><Status>Enabled</Status>\
             <Priority>1</Priority><Filter></Filter><DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>\
             <Destination><Bucket>arn:aws:s3:::{replicas}</Bucket></Destination></Rule></ReplicationConfiguration>"
        );
        fleet.send(destination, objects::create(&replicas)).await;
        fleet.send(destination, Request::new("PUT", format!("{replicas}?policy=")).body(policy)).await;
        fleet.send(source, iam("CreateRole", "AssumeRolePolicyDocument", TRUST)).await;
        fleet.send(source, iam("AttachRolePolicy", "PolicyArn", "arn:aws:iam::aws:policy/AmazonS3FullAccess")).await;
        let request = Request::new("PUT", format!("{}?replication=", objects::versioned(source))).body(rule);
        fleet.change("replicate", source, format!("to {replicas}"), request).await;
    }

    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let Some(write) = versions(fleet, "PENDING").await.into_iter().next() else { return Ok(()) };

        // Replication waits while the ACLs or tags of a bucket's objects are paused.
        let id = fleet.id(write.account);
        let timers = fleet.show::<Vec<Timers>>(&format!("account timers {id}")).await?;
        if timers.iter().any(|timers| !timers.paused_object_access.is_empty()) {
            oracle::check_risk_reported(fleet, format!("paused rules of account {id}")).await;
            let confirm = format!("account timers {id} --confirm --object-access --yes");
            fleet.command("confirm-object-access", write.account, confirm).await;
        }
        Err(format!("{} is not replicated", write.name()))
    }

    async fn check(&self, fleet: &Fleet) {
        for account in BTreeSet::from_iter(versions(fleet, "FAILED").await.iter().map(|write| write.account)) {
            oracle::check_risk_reported(fleet, format!("replication of account {}", fleet.id(account))).await;
        }

        for write in versions(fleet, "COMPLETED").await {
            let destination = 1 - write.account;
            if fleet.history().missing.contains(&destination)
                || accounts::may_be_purged(&fleet.history(), destination, fleet.now())
            {
                continue;
            }
            let replica = Write { bucket: format!("replicas-{destination}"), ..write.clone() };
            let is_truthful = async || {
                let reply = fleet.insist(destination, Request::of_version("GET", &replica, None)).await;
                let is_right = reply.body == replica.body() || !has_status(fleet, &write, "COMPLETED").await;
                if is_right { Ok(()) } else { Err(reply.to_string()) }
            };
            let found = fleet.eventually(is_truthful).await;
            fleet.count("replicas".into());
            fleet.require(found.is_ok(), Rule::Readable, || format!("{}: {found:?}", replica.name()));
        }
    }
}
