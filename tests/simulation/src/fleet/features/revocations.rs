//! Revocations in the fleet simulation: tenants revoke keys, policies and share links. None may work again while any
//! record of the revocation survives.

use super::{Action, Actor, Feature, Invariant, objects};
use crate::fleet::{
    oracle,
    plan::Step,
    scenario::Fleet,
    tenant::{Reply, Request, xml_elements},
};
use async_trait::async_trait;
use std::cell::RefCell;

const REVOKE: &str = "revoke";
const CHECKED_AFTER_ROLLBACK: &str = "revocations checked after a failover or restore";
/// The account that grants and revokes access. It grants all access during the set-up, so every copy and backup
/// includes the grants.
const ACCOUNT: usize = 0;
const KINDS: [Kind; 5] = [Kind::DeletedKey, Kind::DisabledKey, Kind::DeletedPolicy, Kind::AddedDenial, Kind::ShareLink];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    DeletedKey,
    DisabledKey,
    DeletedPolicy,
    AddedDenial,
    ShareLink,
}

#[derive(Clone)]
struct Access {
    name: String,
    /// A request that tests the access. It reads an object that does not exist, and so gets 404 only if it is allowed.
    probe: Request,
    revocation: Request,
    /// Text that the directory contains only if it has a record of the revocation.
    marker: String,
}

#[derive(Default)]
pub struct Revocations(RefCell<Vec<Access>>);

fn policy(effect: &str, marker: &str) -> String {
    let resources = format!(r#"["arn:aws:s3:::*", "arn:aws:s3:::{marker}"]"#);
    format!(r#"{{"Statement": {{"Effect": "{effect}", "Action": "s3:*", "Resource": {resources}}}}}"#)
}

fn field(reply: &Reply, name: &str) -> String {
    xml_elements(reply.text(), name).next().unwrap_or_else(|| panic!("no {name} in {reply}")).to_owned()
}

async fn grant(fleet: &Fleet, kind: Kind) -> Access {
    let name = format!("{kind:?}");
    let bucket = objects::versioned_bucket(ACCOUNT);
    let send = |request| fleet.send_with_retries(ACCOUNT, request);
    let iam = |action, parameters: &[(&str, &str)]| {
        Request::for_query_action("iam", action, &[parameters, &[("UserName", &name)]].concat())
    };
    let put_policy =
        |effect| iam("PutUserPolicy", &[("PolicyName", effect), ("PolicyDocument", &policy(effect, &name))]);
    let mut probe = Request::new("GET", format!("{bucket}/missing"));

    let credentials_reply = if kind == Kind::ShareLink {
        let object = [("Bucket", &*bucket), ("Key", "missing"), ("DurationSeconds", "604800")];
        let credentials_reply = send(Request::for_query_action("sts", "GetShareCredentials", &object)).await;
        probe = probe.header("x-amz-security-token", field(&credentials_reply, "SessionToken"));
        credentials_reply
    } else {
        send(iam("CreateUser", &[])).await;
        send(put_policy("Allow")).await;
        send(iam("CreateAccessKey", &[])).await
    };

    let key = field(&credentials_reply, "AccessKeyId");
    probe.key = Some((key.clone(), field(&credentials_reply, "SecretAccessKey")));

    let (revocation, marker) = match kind {
        Kind::DeletedKey => (iam("DeleteAccessKey", &[("AccessKeyId", &key)]), key),
        Kind::DisabledKey => (iam("UpdateAccessKey", &[("AccessKeyId", &key), ("Status", "Inactive")]), key),
        Kind::DeletedPolicy => (iam("DeleteUserPolicy", &[("PolicyName", "Allow")]), name.clone()),
        Kind::AddedDenial => (put_policy("Deny"), name.clone()),
        Kind::ShareLink => (Request::for_query_action("sts", "RevokeSession", &[("AccessKeyId", &key)]), key),
    };
    Access { name, probe, revocation, marker }
}

#[async_trait(?Send)]
impl Feature for Revocations {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action(REVOKE, 0)]
    }

    fn extra_steps(&self, _: u64) -> Vec<&'static str> {
        vec![REVOKE; KINDS.len()]
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[CHECKED_AFTER_ROLLBACK]
    }

    async fn set_up(&self, fleet: &Fleet) {
        for kind in KINDS {
            let access = grant(fleet, kind).await;
            self.0.borrow_mut().push(access);
        }
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let Access { name, revocation, .. } = step.pick("access", &self.0.borrow());
        fleet.send_and_record(REVOKE, ACCOUNT, name, revocation).await;
    }

    async fn check(&self, fleet: &Fleet) {
        if fleet.history().missing_accounts.contains(&ACCOUNT) {
            return;
        }

        let grants = self.0.borrow().clone();
        for Access { name, probe, marker, .. } in grants {
            let attempts = Vec::from_iter(
                fleet.history().events_of(ACCOUNT, &[REVOKE]).filter(|event| event.subject == name).cloned(),
            );
            let reply = fleet.send_with_retries(ACCOUNT, probe).await;
            if attempts.is_empty() {
                fleet.require(reply.status != 403, Invariant::Readable, || format!("{name} was not revoked: {reply}"));
            } else if let Some(revocation_event) = attempts.iter().find(|event| event.is_success())
                && !oracle::is_tenant_revocation_lost(fleet, revocation_event, &marker).await
            {
                let is_rejected = !reply.text().contains("NoSuchKey");
                fleet.require(is_rejected, Invariant::StaysRevoked, || format!("{name} works again: {reply}"));
                oracle::check_revocation_recorded_twice(fleet, revocation_event, async || {
                    oracle::is_in_directory(fleet, &marker).await
                })
                .await;

                if fleet.history().rollbacks(ACCOUNT).next().is_some() {
                    fleet.increment_counter(CHECKED_AFTER_ROLLBACK.into());
                }
            }
        }
    }
}
