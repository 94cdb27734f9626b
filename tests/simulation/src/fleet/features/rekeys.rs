//! `account rekey` in the fleet simulation. No credential from before a completed rekey may work again, and no earlier
//! secret may be set again, whichever moves, failovers, restores, rewinds and recoveries follow.

use super::{Action, Actor, Feature, Invariant};
use crate::fleet::{
    history::Event,
    oracle::exemptions,
    programs::write_file,
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::{Reply, Request, xml_elements},
};
use async_trait::async_trait;
use bulkhead_api::CreatedKey;
use serde::Deserialize;
use std::cell::RefCell;

const REKEY: &str = "rekey";
const ISSUE: &str = "issue-credentials";
const OLD_COUNTER: &str = "old credentials checked after a rekey and a failover or restore";
const NEW_COUNTER: &str = "new keys checked after a rekey";
/// The start of the names of the users, roles and chosen key ids that this feature creates.
const PREFIX: &str = "holder";
const ALLOW_ALL: &str = r#"{"Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}}"#;
/// A rekey pauses for longer than this before its last pass, so it also revokes what is issued this soon after its
/// start.
const FIRST_PASS_MS: u64 = 900;
/// How long a tenant tries a root key before it asks for another.
const KEY_RENEWAL_INTERVAL_MS: u64 = 3_000;

#[derive(Clone)]
struct Credential {
    account: usize,
    id: String,
    secret: String,
    session_token: Option<String>,
    is_chosen: bool,
    issued_at: u64,
}

#[derive(Deserialize)]
struct RekeyOutput {
    keys: Vec<ReplacedKey>,
}

#[derive(Deserialize)]
struct ReplacedKey {
    user: Option<String>,
    old_access_key_id: String,
    access_key_id: Option<String>,
    secret_access_key: Option<String>,
}

#[derive(Default)]
pub struct Rekeys {
    credentials: RefCell<Vec<Credential>>,
    /// The keys that rekeys have printed, each with the index of the rekey's event.
    new_keys: RefCell<Vec<(usize, Credential)>>,
}

impl Credential {
    fn new(fleet: &Fleet, account: usize, (id, secret): (String, String)) -> Self {
        Self { account, id, secret, session_token: None, is_chosen: false, issued_at: fleet.now_ms() }
    }

    fn from_reply(fleet: &Fleet, account: usize, reply: &Reply) -> Option<Self> {
        let field = |name| xml_elements(reply.text(), name).next().map(str::to_owned);
        let key = field("AccessKeyId").zip(field("SecretAccessKey"))?;
        Some(Self { session_token: field("SessionToken"), ..Self::new(fleet, account, key) })
    }

    fn sign(&self, mut request: Request) -> Request {
        request.credentials = Some((self.id.clone(), self.secret.clone()));
        self.session_token.iter().fold(request, |request, token| request.header("x-amz-security-token", token))
    }

    /// Makes a request that needs no permission.
    async fn authenticate(&self, fleet: &Fleet) -> Reply {
        fleet.send_with_retries(self.account, self.sign(Request::query_action("sts", "GetCallerIdentity", &[]))).await
    }
}

pub fn may_be_rekeyed(fleet: &Fleet, account: usize) -> bool {
    fleet.history().events_of_kinds(account, &[REKEY]).next().is_some()
}

/// Whether the reply shows that the tenant's root key is gone, and a rekey explains that: it has replaced the key, or a
/// failover or restore has lost the new one.
pub fn has_lost_root_key(fleet: &Fleet, account: usize, reply: &Reply) -> bool {
    may_be_rekeyed(fleet, account)
        && ["InvalidAccessKeyId", "InvalidClientTokenId", "UnrecognizedClientException"]
            .iter()
            .any(|code| reply.text().contains(code))
}

/// Has the operator give the tenant a new root key, unless a rekey is about to.
pub async fn renew_root_key(fleet: &Fleet, account: usize) {
    let tenant = fleet.tenant(account);
    if tenant.running_rekeys.get() > 0 || fleet.now_ms() < tenant.key_renewed_at.get() + KEY_RENEWAL_INTERVAL_MS {
        return;
    }

    tenant.key_renewed_at.set(fleet.now_ms());
    let result = fleet.run_cli_and_record("renew-key", account, format!("key create {}", tenant.id)).await;
    if let Ok(CreatedKey { access_key_id, secret_access_key, .. }) = result.json() {
        tenant.root_key.replace((access_key_id.to_string(), secret_access_key));
    }
}

async fn set_chosen_secret(fleet: &Fleet, account: usize, id: &str, secret: &str) -> bool {
    let file = format!("secrets/{secret}");
    write_file(&file, secret);
    let command = format!("key create {} --key-id {id} --secret-file {file} --replace", fleet.account_id(account));
    fleet.run_cli_and_record(ISSUE, account, command).await.is_success()
}

impl Rekeys {
    /// Gives a key with a chosen id another secret, and creates a user's key and a role's session.
    async fn issue(&self, fleet: &Fleet, account: usize) -> Option<()> {
        let name = format!("{PREFIX}-{}", fleet.history().events.len());
        let key = (format!("{PREFIX}-key-{account}"), format!("secret-of-{name}"));
        if set_chosen_secret(fleet, account, &key.0, &key.1).await {
            self.credentials.borrow_mut().push(Credential { is_chosen: true, ..Credential::new(fleet, account, key) });
        }

        let id = fleet.account_id(account);
        let iam = async |action, parameters: &[(&str, &str)]| {
            Some(fleet.send(account, Request::query_action("iam", action, parameters)).await).filter(Reply::is_success)
        };
        let trust = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {{"AWS": "{id}"}}}}}}"#
        );
        iam("CreateUser", &[("UserName", &name)]).await?;
        iam("PutUserPolicy", &[("UserName", &name), ("PolicyName", "all"), ("PolicyDocument", ALLOW_ALL)]).await?;
        let user_key = Credential::from_reply(fleet, account, &iam("CreateAccessKey", &[("UserName", &name)]).await?)?;
        self.credentials.borrow_mut().push(user_key.clone());

        // The session lasts for 12 hours, so that it outlives most jumps of the clocks.
        iam(
            "CreateRole",
            &[("RoleName", &name), ("AssumeRolePolicyDocument", &trust), ("MaxSessionDuration", "43200")],
        )
        .await?;
        let role = format!("arn:aws:iam::{id}:role/{name}");
        let parameters = [("RoleArn", &*role), ("RoleSessionName", PREFIX), ("DurationSeconds", "43200")];
        let reply = fleet.send(account, user_key.sign(Request::query_action("sts", "AssumeRole", &parameters))).await;
        self.credentials.borrow_mut().push(Credential::from_reply(fleet, account, &reply)?);
        Some(())
    }

    async fn rekey(&self, fleet: &Fleet, account: usize) {
        let cell = fleet.current_cell(account).await;
        let tenant = fleet.tenant(account);
        let root_key = Credential::new(fleet, account, tenant.root_key.borrow().clone());
        self.credentials.borrow_mut().push(root_key);

        let event_index = fleet.history().events.len();
        tenant.running_rekeys.update(|count| count + 1);
        let result = fleet.run_cli_and_record(REKEY, account, format!("account rekey {} --yes", tenant.id)).await;
        tenant.running_rekeys.update(|count| count - 1);
        fleet.history_mut().events[event_index].cell = Some(cell);

        for replaced in result.json::<RekeyOutput>().map(|output| output.keys).unwrap_or_default() {
            let Some(key) = replaced.access_key_id.zip(replaced.secret_access_key) else { continue };
            let is_root_key = replaced.old_access_key_id == tenant.root_key.borrow().0;
            if is_root_key {
                tenant.root_key.replace(key.clone());
                tenant.key_renewed_at.set(fleet.now_ms());
            }

            // Other features revoke their own keys.
            let is_own = is_root_key || replaced.user.as_ref().unwrap_or(&key.0).starts_with(PREFIX);
            let credential = Credential::new(fleet, account, key);
            self.new_keys.borrow_mut().extend(is_own.then(|| (event_index, credential.clone())));
            self.credentials.borrow_mut().push(credential);
        }
    }
}

async fn check_stays_revoked(fleet: &Fleet, credential: &Credential, rekey: &Event) {
    let Credential { account, id, secret, .. } = credential;
    let reply = credential.authenticate(fleet).await;
    fleet.require(matches!(reply.status, 400 | 403), Invariant::RevokedStaysRevoked, || {
        format!("{id} is from before a rekey, and gets {reply}")
    });

    if credential.is_chosen && !exemptions::may_have_forgotten_secret(&fleet.history(), credential.issued_at, rekey) {
        let is_accepted = set_chosen_secret(fleet, *account, &format!("another-key-{account}"), secret).await;
        fleet.require(!is_accepted, Invariant::RevokedStaysRevoked, || format!("{secret} was set again after a rekey"));
    }
    if fleet.history().rollbacks(*account).any(|(_, rollback)| rollback.started_at > rekey.ended_at) {
        fleet.increment_counter(OLD_COUNTER.into());
    }
}

/// Whether a later event may have replaced or deleted a key that a rekey has printed.
fn may_be_gone(fleet: &Fleet, key: &Credential, rekey: &Event) -> bool {
    let history = fleet.history();
    let has_event = |kinds: &[&str]| history.has_event_since(rekey.started_at, key.account, kinds);
    let rekeys = history.events_of_kinds(key.account, &[REKEY]);
    rekeys.filter(|other| other.latest_possible_effect_at() >= rekey.started_at).count() > 1
        || key.id.starts_with(PREFIX) && has_event(&[ISSUE])
        // A rewind deletes newer users with their keys, and a purge disables keys.
        || has_event(&["rewind", "purge", "delete-account"])
        || history.may_be_rolled_back(rekey)
}

#[async_trait(?Send)]
impl Feature for Rekeys {
    /// A rekey is declared with `Actor::Fault`, because another operator command would change the steps of every seed.
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.action(REKEY, 0), Actor::Tenant.action(ISSUE, 0)]
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        if seed % 5 == 4 { vec![ISSUE, ISSUE, ISSUE, REKEY, REKEY] } else { Vec::new() }
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[OLD_COUNTER, NEW_COUNTER]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        if step.action.name == REKEY {
            self.rekey(fleet, step.account).await;
        } else if self.issue(fleet, step.account).await.is_some() {
            fleet.increment_counter("sessions issued for rekeys".into());
        }
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        for account in (0..ACCOUNT_COUNT).filter(|account| may_be_rekeyed(fleet, *account)) {
            if fleet.fetch_account(account).await?.is_some() {
                let reply = fleet.send(account, Request::new("GET", "")).await;
                if has_lost_root_key(fleet, account, &reply) {
                    return Err(format!("account {} has no root key", fleet.account_id(account)));
                }
            }
        }
        Ok(())
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        let exists = |credential: &Credential| !fleet.history().missing_accounts.contains(&credential.account);
        let new_keys = self.new_keys.borrow().clone();
        for (event_index, key) in new_keys {
            let rekey = fleet.history().events[event_index].clone();
            if rekey.is_success() && exists(&key) && !may_be_gone(fleet, &key, &rekey) {
                let reply = key.authenticate(fleet).await;
                fleet.require(reply.is_success(), Invariant::CommandsReportAccurately, || {
                    format!("{} is from the last rekey, and gets {reply}", key.id)
                });
                fleet.increment_counter(NEW_COUNTER.into());
            }
        }

        let credentials = self.credentials.borrow().clone();
        for credential in credentials.into_iter().filter(exists) {
            let revokes = |rekey: &&Event| {
                rekey.is_success()
                    && credential.issued_at < rekey.started_at + FIRST_PASS_MS
                    && !exemptions::may_have_lost_rekey(&fleet.history(), rekey)
            };
            let rekey = fleet.history().events_of_kinds(credential.account, &[REKEY]).find(revokes).cloned();
            if let Some(rekey) = rekey {
                check_stays_revoked(fleet, &credential, &rekey).await;
            }
        }
    }
}
