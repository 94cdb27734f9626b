//! Bucket replication in the fleet simulation: tenants replicate their versioned bucket to the other account. No
//! version may stay pending, and a completed one must exist at its destination.

use super::{Action, Actor, Feature, Invariant, VersionExpectation, accounts, objects};
use crate::fleet::{
    history::ObjectWrite,
    object_audit, oracle,
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::Request,
};
use async_trait::async_trait;
use bulkhead_model::api::cell::PausedActions;
use std::collections::BTreeSet;

const TRUST_POLICY: &str = r#"{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Principal": {"Service": "s3.amazonaws.com"}, "Action": "sts:AssumeRole"}]}"#;

pub struct Replication;

fn iam_request(action: &str, parameter: &str, value: &str) -> Request {
    Request::query_action("iam", action, &[("RoleName", "replication"), (parameter, value)])
}

async fn has_replication_status(fleet: &Fleet, write: &ObjectWrite, status: &str) -> bool {
    let reply = fleet.send(write.account, Request::for_version("HEAD", write, None)).await;
    reply.header("x-amz-replication-status") == Some(status)
}

/// The versions with this replication status.
async fn versions_with_status(fleet: &Fleet, status: &str) -> Vec<ObjectWrite> {
    let mut matching = Vec::new();
    for account in 0..ACCOUNT_COUNT {
        let Some(enabled_at) =
            fleet.history().events_of_kinds(account, &["replicate"]).map(|event| event.started_at).min()
        else {
            continue;
        };

        let mut writes = fleet.history().acknowledged_writes(account);
        writes.retain(|write| {
            write.version_id.is_some() && fleet.history().events[write.event_index].ended_at >= enabled_at
        });

        for write in writes
            .into_iter()
            .filter(|write| object_audit::version_expectation(fleet, write) != VersionExpectation::MayBeDestroyed)
        {
            matching.extend(has_replication_status(fleet, &write, status).await.then_some(write));
        }
    }

    matching
}

#[async_trait(?Send)]
impl Feature for Replication {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action("replicate", 1).mark_prerequisite()]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let source_account = step.account;
        let destination_account = 1 - step.account;
        let id = fleet.account_id(source_account);
        let replica_bucket = format!("replicas-{destination_account}");
        let policy = format!(
            r#"{{"Version": "2012-10-17", "Statement": [{{"Effect": "Allow", "Principal": {{"AWS": "{id}"}},
                "Action": "s3:Replicate*", "Resource": "arn:aws:s3:::{replica_bucket}/*"}}]}}"#
        );

        let rule = format!(
            "<ReplicationConfiguration><Role>arn:aws:iam::{id}:role/replication</Role><Rule><Status>Enabled</Status>\
             <Priority>1</Priority><Filter></Filter><DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>\
             <Destination><Bucket>arn:aws:s3:::{replica_bucket}</Bucket></Destination></Rule></ReplicationConfiguration>"
        );

        fleet.send(destination_account, objects::create_bucket_request(&replica_bucket)).await;
        fleet.send(destination_account, Request::new("PUT", format!("{replica_bucket}?policy=")).body(policy)).await;
        fleet.send(source_account, iam_request("CreateRole", "AssumeRolePolicyDocument", TRUST_POLICY)).await;
        fleet
            .send(
                source_account,
                iam_request("AttachRolePolicy", "PolicyArn", "arn:aws:iam::aws:policy/AmazonS3FullAccess"),
            )
            .await;

        let request =
            Request::new("PUT", format!("{}?replication=", objects::versioned_bucket(source_account))).body(rule);
        fleet.send_and_record("replicate", source_account, format!("to {replica_bucket}"), request).await;
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let Some(write) = versions_with_status(fleet, "PENDING").await.into_iter().next() else { return Ok(()) };

        // After a failover or restore, the ACLs and tags of a bucket's objects may be outdated, and replication waits
        // until the operator confirms them. Confirm them here.
        let id = fleet.account_id(write.account);
        let paused_actions = fleet.query_cli::<Vec<PausedActions>>(&format!("account timers {id}")).await?;
        if paused_actions.iter().any(|paused_actions| !paused_actions.paused_object_access.is_empty()) {
            oracle::check_health_warns_of(fleet, format!("paused rules of account {id}")).await;
            let confirm_command = format!("account timers {id} --confirm --object-access --yes");
            fleet.run_cli_and_record("confirm-object-access", write.account, confirm_command).await;
        }

        Err(format!("{} is not replicated", write.label()))
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for account in
            BTreeSet::from_iter(versions_with_status(fleet, "FAILED").await.iter().map(|write| write.account))
        {
            oracle::check_health_warns_of(fleet, format!("replication of account {}", fleet.account_id(account))).await;
        }

        for write in versions_with_status(fleet, "COMPLETED").await {
            let destination_account = 1 - write.account;
            if fleet.history().missing_accounts.contains(&destination_account)
                || accounts::may_be_purged(&fleet.history(), destination_account, fleet.now_ms())
            {
                continue;
            }

            let replica = ObjectWrite { bucket: format!("replicas-{destination_account}"), ..write.clone() };
            let check_replica = async || {
                let reply =
                    fleet.send_with_retries(destination_account, Request::for_version("GET", &replica, None)).await;
                let is_correct =
                    reply.body == replica.body() || !has_replication_status(fleet, &write, "COMPLETED").await;
                if is_correct { Ok(()) } else { Err(reply.to_string()) }
            };

            let result = fleet.eventually(check_replica).await;
            fleet.increment_counter("replicas".into());
            fleet.require(result.is_ok(), Invariant::WritesReadable, || format!("{}: {result:?}", replica.label()));
        }
    }
}
