//! Writes requests that changed something, or may have, into the node's journal of changes.

use super::{answer::is_our_fault, context::Context, error::Code, query::Form};
use bulkhead_cell_limits::journals::LOGGED_TEXT_MAX;
use bulkhead_cell_ops::{identities::purpose::SharedObject, journal::changes::Changes};
use bulkhead_model::{AccountId, api::audit::Change, headers, settings::AUDIT_OBJECT_KEYS};

/// Parameters of IAM and STS that name what is changed. None is secret.
const NAMES: [&str; 13] = [
    "UserName",
    "NewUserName",
    "GroupName",
    "NewGroupName",
    "RoleName",
    "RoleArn",
    "RoleSessionName",
    "Name",
    "PolicyName",
    "PolicyArn",
    "AccessKeyId",
    "Url",
    "OpenIDConnectProviderArn",
];

/// What a request is about.
pub enum Subject {
    /// The bucket or object in its address.
    Address,
    /// The objects that DeleteObjects deletes.
    Objects(Vec<String>),
    /// The objects in a batch of the archive protocol, each with its error.
    Batch(Vec<(String, Option<Code>)>),
    /// An action of IAM or KMS that changes something, or one of STS that gives out credentials.
    Identities { action: String, names: String },
    /// The object for which GetShareCredentials gives out credentials.
    Shared(SharedObject),
}

impl Subject {
    pub fn of_query(form: &Form) -> Self {
        let action = form.action();
        if action == "GetShareCredentials" {
            // A request with an invalid object fails, and is not recorded.
            return form.shared_object().map_or(Self::Address, Self::Shared);
        }
        let issues_credentials = action.ends_with("Token") || action == "GetSignInSession";
        if action.starts_with("List") || (action.starts_with("Get") && !issues_credentials) {
            return Self::Address;
        }
        let names: Vec<_> = NAMES.iter().filter_map(|name| Some(format!("{name}={}", form.get(name)?))).collect();
        Self::Identities { action: action.to_owned(), names: names.join(" ").chars().take(LOGGED_TEXT_MAX).collect() }
    }
}

pub fn record(cx: &Context, changes: &Changes) {
    let Some((call, _)) = cx.called.filter(|(call, _)| call.class().writes()) else { return };
    let uncertain = cx.answered.uncertain && cx.admitted.is_some();
    let account = cx.routed.map(|(account, _)| account).or(cx.account).filter(|account| *account != AccountId::PROBE);
    let Some(account) = account.filter(|_| uncertain || cx.answered.status.as_u16() < 400) else { return };
    let (action, target) = match &cx.subject {
        Subject::Identities { action, names } => (action.clone(), names.clone()),
        Subject::Shared(object) => ("GetShareCredentials".to_owned(), object.real_bucket().to_owned()),
        Subject::Address if !call.is_of_service("s3") => return,
        Subject::Address | Subject::Objects(_) | Subject::Batch(_) => (call.name().to_owned(), cx.bucket()),
    };
    let change = Change {
        at: cx.cell().env.clock.wall(),
        request_id: cx.id.to_string(),
        account,
        who: cx.caller_arn().unwrap_or_else(|| "anonymous".into()),
        person: cx.person.clone().or_else(|| cx.web.as_ref().map(|web| web.person())),
        access_key_id: cx.signed_by.clone(),
        address: cx.head.headers.get(headers::CLIENT).and_then(|value| value.to_str().ok()).map(str::to_owned),
        action,
        target,
        object: None,
        object_hash: None,
        uncertain,
    };
    let shows_keys = cx.cell().settings.is_on(&AUDIT_OBJECT_KEYS, None, None);
    let of_object = |key: &String, change: Change| Change {
        object: shows_keys.then(|| key.clone()),
        object_hash: Some(changes.hash(key)),
        ..change
    };
    // Written at once: in a buffer, the entries of acknowledged requests would not survive a crash of the process.
    match (&cx.subject, &cx.head.address.key) {
        (Subject::Batch(items), _) => {
            let entries = items.iter().filter(|(_, code)| code.is_none_or(is_our_fault));
            let with_doubt = |code: &Option<Code>| Change { uncertain: uncertain || code.is_some(), ..change.clone() };
            changes.journal.append_all(change.at, entries.map(|(key, code)| of_object(key, with_doubt(code))));
        }
        (Subject::Objects(keys), _) => {
            changes.journal.append_all(change.at, keys.iter().map(|key| of_object(key, change.clone())));
        }
        (Subject::Shared(SharedObject { key, .. }), _) | (Subject::Address | Subject::Identities { .. }, Some(key)) => {
            changes.journal.append(change.at, &of_object(key, change));
        }
        (Subject::Address | Subject::Identities { .. }, None) => changes.journal.append(change.at, &change),
    }
}
