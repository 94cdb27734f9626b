//! Revocations in the fleet simulation: tenants revoke keys, policies and share links. None may work again while any
//! record of the revocation survives.

use super::{Action, Actor, Feature, Invariant, objects};
use crate::fleet::{
    oracle,
    run::Fleet,
    steps::Step,
    tenant::{Reply, Request, xml_elements},
};
use async_trait::async_trait;
use std::cell::RefCell;

const REVOKE: &str = "revoke";
const CHECKED_AFTER_ROLLBACK_COUNTER: &str = "revocations checked after a failover or restore";
/// The account that grants and revokes access. It grants all access during the set-up, so every copy and backup
/// includes the grants.
const ACCOUNT: usize = 0;
const REVOCATION_KINDS: [RevocationKind; 5] = [
    RevocationKind::DeletedKey,
    RevocationKind::DisabledKey,
    RevocationKind::DeletedPolicy,
    RevocationKind::AddedDenial,
    RevocationKind::ShareLink,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RevocationKind {
    DeletedKey,
    DisabledKey,
    DeletedPolicy,
    AddedDenial,
    ShareLink,
}

#[derive(Clone)]
struct GrantedAccess {
    name: String,
    /// A request that tests the access. It reads an object that does not exist, and so gets 404 only if it is allowed.
    access_test_request: Request,
    revoke_request: Request,
    /// Text that the control plane's directory contains only if it has a record of the revocation.
    search_text: String,
}

#[derive(Default)]
pub struct Revocations(RefCell<Vec<GrantedAccess>>);

fn policy(effect: &str, search_text: &str) -> String {
    let resources = format!(r#"["arn:aws:s3:::*", "arn:aws:s3:::{search_text}"]"#);
    format!(r#"{{"Statement": {{"Effect": "{effect}", "Action": "s3:*", "Resource": {resources}}}}}"#)
}

fn xml_field(reply: &Reply, name: &str) -> String {
    xml_elements(reply.text(), name).next().unwrap_or_else(|| panic!("no {name} in {reply}")).to_owned()
}

async fn grant(fleet: &Fleet, kind: RevocationKind) -> GrantedAccess {
    let name = format!("{kind:?}");
    let bucket = objects::versioned_bucket(ACCOUNT);
    let send = |request| fleet.send_with_retries(ACCOUNT, request);
    let iam = |action, parameters: &[(&str, &str)]| {
        Request::query_action("iam", action, &[parameters, &[("UserName", &name)]].concat())
    };
    let put_policy =
        |effect| iam("PutUserPolicy", &[("PolicyName", effect), ("PolicyDocument", &policy(effect, &name))]);
    let mut access_test_request = Request::new("GET", format!("{bucket}/missing"));

    let credentials_reply = if kind == RevocationKind::ShareLink {
        let object = [("Bucket", &*bucket), ("Key", "missing"), ("DurationSeconds", "604800")];
        let credentials_reply = send(Request::query_action("sts", "GetShareCredentials", &object)).await;
        access_test_request =
            access_test_request.header("x-amz-security-token", xml_field(&credentials_reply, "SessionToken"));
        credentials_reply
    } else {
        send(iam("CreateUser", &[])).await;
        send(put_policy("Allow")).await;
        send(iam("CreateAccessKey", &[])).await
    };

    let key = xml_field(&credentials_reply, "AccessKeyId");
    access_test_request.credentials = Some((key.clone(), xml_field(&credentials_reply, "SecretAccessKey")));

    let (revoke_request, search_text) = match kind {
        RevocationKind::DeletedKey => (iam("DeleteAccessKey", &[("AccessKeyId", &key)]), key),
        RevocationKind::DisabledKey => (iam("UpdateAccessKey", &[("AccessKeyId", &key), ("Status", "Inactive")]), key),
        RevocationKind::DeletedPolicy => (iam("DeleteUserPolicy", &[("PolicyName", "Allow")]), name.clone()),
        RevocationKind::AddedDenial => (put_policy("Deny"), name.clone()),
        RevocationKind::ShareLink => (Request::query_action("sts", "RevokeSession", &[("AccessKeyId", &key)]), key),
    };
    GrantedAccess { name, access_test_request, revoke_request, search_text }
}

#[async_trait(?Send)]
impl Feature for Revocations {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action(REVOKE, 0)]
    }

    fn extra_actions(&self, _: u64) -> Vec<&'static str> {
        vec![REVOKE; REVOCATION_KINDS.len()]
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CHECKED_AFTER_ROLLBACK_COUNTER]
    }

    async fn set_up(&self, fleet: &Fleet) {
        for kind in REVOCATION_KINDS {
            let access = grant(fleet, kind).await;
            self.0.borrow_mut().push(access);
        }
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let GrantedAccess { name, revoke_request, .. } = step.pick("access", &self.0.borrow());
        fleet.send_and_record(REVOKE, ACCOUNT, name, revoke_request).await;
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        if fleet.history().missing_accounts.contains(&ACCOUNT) {
            return;
        }

        let grants = self.0.borrow().clone();
        for GrantedAccess { name, access_test_request, search_text, .. } in grants {
            let revocation_attempts = Vec::from_iter(
                fleet.history().events_of_kinds(ACCOUNT, &[REVOKE]).filter(|event| event.subject == name).cloned(),
            );
            let reply = fleet.send_with_retries(ACCOUNT, access_test_request).await;
            if revocation_attempts.is_empty() {
                fleet.require(reply.status != 403, Invariant::WritesReadable, || {
                    format!("{name} was not revoked: {reply}")
                });
            } else if let Some(revocation_event) = revocation_attempts.iter().find(|event| event.is_success())
                && !oracle::is_tenant_revocation_lost(fleet, revocation_event, &search_text).await
            {
                let is_rejected = !reply.text().contains("NoSuchKey");
                fleet.require(is_rejected, Invariant::RevokedStaysRevoked, || format!("{name} works again: {reply}"));
                oracle::check_revocation_recorded_twice(fleet, revocation_event, async || {
                    oracle::is_in_directory(fleet, &search_text).await
                })
                .await;

                if fleet.history().rollbacks(ACCOUNT).next().is_some() {
                    fleet.increment_counter(CHECKED_AFTER_ROLLBACK_COUNTER.into());
                }
            }
        }
    }
}
