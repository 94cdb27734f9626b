//! Tenants revoke keys, policies and share links. None works again while any record of the revocation survives.

use super::{Action, Actor, Feature, Rule, objects};
use crate::fleet::{
    oracle,
    plan::Step,
    scenario::Fleet,
    tenant::{Reply, Request, elements},
};
use async_trait::async_trait;
use std::cell::RefCell;

const REVOKE: &str = "revoke";
const CHECKED_AFTER_SETBACK: &str = "revocations checked after a failover or restore";
/// The first account grants this access during the set-up, so every copy and backup has it.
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
    /// Reads an object that does not exist, and so gets 404 only if it is allowed.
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
    elements(reply.text(), name).next().unwrap_or_else(|| panic!("no {name} in {reply}")).to_owned()
}

async fn grant(fleet: &Fleet, kind: Kind) -> Access {
    let name = format!("{kind:?}");
    let bucket = objects::versioned(ACCOUNT);
    let send = |request| fleet.insist(ACCOUNT, request);
    let iam = |action, more: &[(&str, &str)]| Request::action("iam", action, &[more, &[("UserName", &name)]].concat());
    let put_policy =
        |effect| iam("PutUserPolicy", &[("PolicyName", effect), ("PolicyDocument", &policy(effect, &name))]);
    let mut probe = Request::new("GET", format!("{bucket}/missing"));

    let created = if kind == Kind::ShareLink {
        let object = [("Bucket", &*bucket), ("Key", "missing"), ("DurationSeconds", "604800")];
        let created = send(Request::action("sts", "GetShareCredentials", &object)).await;
        probe = probe.header("x-amz-security-token", field(&created, "SessionToken"));
        created
    } else {
        send(iam("CreateUser", &[])).await;
        send(put_policy("Allow")).await;
        send(iam("CreateAccessKey", &[])).await
    };
    let key = field(&created, "AccessKeyId");
    probe.key = Some((key.clone(), field(&created, "SecretAccessKey")));

    let (revocation, marker) = match kind {
        Kind::DeletedKey => (iam("DeleteAccessKey", &[("AccessKeyId", &key)]), key),
        Kind::DisabledKey => (iam("UpdateAccessKey", &[("AccessKeyId", &key), ("Status", "Inactive")]), key),
        Kind::DeletedPolicy => (iam("DeleteUserPolicy", &[("PolicyName", "Allow")]), name.clone()),
        Kind::AddedDenial => (put_policy("Deny"), name.clone()),
        Kind::ShareLink => (Request::action("sts", "RevokeSession", &[("AccessKeyId", &key)]), key),
    };
    Access { name, probe, revocation, marker }
}

#[async_trait(?Send)]
impl Feature for Revocations {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.does(REVOKE, 0)]
    }

    fn extra_steps(&self, _: u64) -> Vec<&'static str> {
        vec![REVOKE; KINDS.len()]
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[CHECKED_AFTER_SETBACK]
    }

    async fn set_up(&self, fleet: &Fleet) {
        for kind in KINDS {
            let access = grant(fleet, kind).await;
            self.0.borrow_mut().push(access);
        }
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let Access { name, revocation, .. } = step.pick("access", &self.0.borrow());
        fleet.change(REVOKE, ACCOUNT, name, revocation).await;
    }

    async fn check(&self, fleet: &Fleet) {
        if fleet.history().missing.contains(&ACCOUNT) {
            return;
        }
        let all = self.0.borrow().clone();
        for Access { name, probe, marker, .. } in all {
            let attempts =
                Vec::from_iter(fleet.history().of(ACCOUNT, &[REVOKE]).filter(|one| one.subject == name).cloned());
            let reply = fleet.insist(ACCOUNT, probe).await;
            if attempts.is_empty() {
                fleet.require(reply.status != 403, Rule::Readable, || format!("{name} was not revoked: {reply}"));
            } else if let Some(done) = attempts.iter().find(|one| one.is_done())
                && !oracle::is_tenant_record_lost(fleet, done, &marker).await
            {
                let is_refused = !reply.text().contains("NoSuchKey");
                fleet.require(is_refused, Rule::StaysRevoked, || format!("{name} works again: {reply}"));
                oracle::check_second_record(fleet, done, async || oracle::is_in_directory(fleet, &marker).await).await;
                if fleet.history().setbacks(ACCOUNT).next().is_some() {
                    fleet.count(CHECKED_AFTER_SETBACK.into());
                }
            }
        }
    }
}
