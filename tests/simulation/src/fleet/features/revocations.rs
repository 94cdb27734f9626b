//! Revocations in the fleet simulation: tenants revoke keys, policies and share links, and the operator replaces and
//! deletes keys with chosen ids. None may work again while any record of the revocation survives.

use super::{Action, Actor, Feature, Invariant, objects, rekeys};
use crate::fleet::{
    oracle,
    programs::write_file,
    run::Fleet,
    steps::Step,
    tenant::{Reply, Request, xml_elements},
};
use async_trait::async_trait;
use bulkhead_model::api::custom_keys::SavedKey;
use std::cell::RefCell;

const REVOKE: &str = "revoke";
const CHECKED_AFTER_ROLLBACK_COUNTER: &str = "revocations checked after a failover or restore";
/// The account that grants and revokes access. It grants all access during the set-up, so every copy and backup
/// includes the grants.
pub const ACCOUNT: usize = 0;
/// The chosen key ids, each with whether it is rotated instead of deleted.
const CHOSEN_KEYS: [(&str, bool); 2] = [("rotated/key", true), ("deleted@key", false)];
const FIRST_SECRET: &str = "the first secret";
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
pub struct GrantedAccess {
    pub name: String,
    /// A request that tests the access. It reads an object that does not exist, and so gets 404 only if it is allowed.
    pub access_test_request: Request,
    pub revocation: Revocation,
    /// Text that a cell's records contain only if they include the revocation.
    search_text: String,
    /// The same for the disks of the control plane.
    directory_text: String,
}

#[derive(Clone)]
pub enum Revocation {
    Request(Box<Request>),
    Command(String),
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
    let revocation = Revocation::Request(Box::new(revoke_request));
    GrantedAccess { name, access_test_request, revocation, directory_text: search_text.clone(), search_text }
}

/// Gives the account a root key with a chosen id, which is later given a new secret or deleted.
async fn grant_chosen_key(fleet: &Fleet, id: &str, is_rotated: bool) -> GrantedAccess {
    let account = fleet.account_id(ACCOUNT);
    write_file("secrets/first", FIRST_SECRET);
    write_file("secrets/second", "the second secret");
    let create = format!("key create {account} --key-id {id} --secret-file");
    let saved: SavedKey = fleet.query_cli_with_retries(&format!("{create} secrets/first")).await;

    let mut access_test_request = Request::new("GET", format!("{}/missing", objects::versioned_bucket(ACCOUNT)));
    access_test_request.credentials = Some((id.to_owned(), FIRST_SECRET.to_owned()));
    let command = if is_rotated {
        format!("{create} secrets/second --replace")
    } else {
        format!("key delete {account} {id} --yes")
    };

    // The audit log contains the stored id from the start, so search for the encoding of `Restriction::DeletedKey`.
    let stored_id = saved.key.stored_id.to_string();
    GrantedAccess {
        name: command.clone(),
        access_test_request,
        revocation: Revocation::Command(command),
        directory_text: format!("\u{3}\u{14}{stored_id}"),
        search_text: stored_id,
    }
}

/// Grants one access of each kind. Share links are optional, because they expire after a week.
pub async fn grant_all(fleet: &Fleet, includes_share_link: bool) -> Vec<GrantedAccess> {
    let mut grants = Vec::new();
    for kind in REVOCATION_KINDS.into_iter().filter(|kind| includes_share_link || *kind != RevocationKind::ShareLink) {
        grants.push(grant(fleet, kind).await);
    }
    for (id, is_rotated) in CHOSEN_KEYS {
        grants.push(grant_chosen_key(fleet, id, is_rotated).await);
    }
    grants
}

#[async_trait(?Send)]
impl Feature for Revocations {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action(REVOKE, 0)]
    }

    fn extra_actions(&self, _: u64) -> Vec<&'static str> {
        vec![REVOKE; REVOCATION_KINDS.len() + CHOSEN_KEYS.len()]
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CHECKED_AFTER_ROLLBACK_COUNTER]
    }

    async fn set_up(&self, fleet: &Fleet) {
        self.0.replace(grant_all(fleet, true).await);
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let GrantedAccess { name, revocation, .. } = step.pick("access", &self.0.borrow());
        match revocation {
            Revocation::Request(request) => drop(fleet.send_and_record(REVOKE, ACCOUNT, name, *request).await),
            Revocation::Command(command) => drop(fleet.run_cli_and_record(REVOKE, ACCOUNT, command).await),
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        if fleet.history().missing_accounts.contains(&ACCOUNT) {
            return;
        }

        let may_be_rekeyed = rekeys::may_be_rekeyed(fleet, ACCOUNT);
        let grants = self.0.borrow().clone();
        for GrantedAccess { name, access_test_request, search_text, directory_text, .. } in grants {
            let revocation_attempts = Vec::from_iter(
                fleet.history().events_of_kinds(ACCOUNT, &[REVOKE]).filter(|event| event.subject == name).cloned(),
            );
            let reply = fleet.send_with_retries(ACCOUNT, access_test_request).await;
            if revocation_attempts.is_empty() {
                fleet.require(reply.status != 403 || may_be_rekeyed, Invariant::WritesReadable, || {
                    format!("{name} was not revoked: {reply}")
                });
            } else if let Some(revocation_event) = revocation_attempts.iter().find(|event| event.is_success())
                && !oracle::is_revocation_lost(fleet, revocation_event, &directory_text, &search_text).await
            {
                let is_rejected = !reply.text().contains("NoSuchKey");
                fleet.require(is_rejected, Invariant::RevokedStaysRevoked, || format!("{name} works again: {reply}"));
                oracle::check_revocation_recorded_twice(fleet, revocation_event, async || {
                    // A copy that has missed a rekey loses its keys without a record for each.
                    may_be_rekeyed || oracle::is_in_directory(fleet, &directory_text).await
                })
                .await;

                if fleet.history().rollbacks(ACCOUNT).next().is_some() {
                    fleet.increment_counter(CHECKED_AFTER_ROLLBACK_COUNTER.into());
                }
            }
        }
    }
}
