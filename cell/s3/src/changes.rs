//! Records requests that changed something, or may have done so, in the node's change journal, which is used for
//! auditing.

use super::{context::Context, error::Code, query::Form, reply::is_cell_failure};
use bulkhead_cell_limits::journals::LOGGED_TEXT_MAX;
use bulkhead_cell_ops::{identities::purpose::SharedObject, journal::changes::ChangeJournal};
use bulkhead_model::{AccountId, api::audit::Change, headers, settings::AUDIT_OBJECT_KEYS};

/// The IAM and STS parameters that identify the changed resource. None of them is secret.
const RESOURCE_PARAMETERS: [&str; 13] = [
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

/// The resources that a request affects.
pub enum Subject {
    /// The bucket or object in the request's address.
    Address,
    /// The objects that DeleteObjects deletes.
    Objects(Vec<String>),
    /// The keys in a batch of Bulkhead's archive protocol, each with its error code if it failed.
    Batch(Vec<(String, Option<Code>)>),
    /// An IAM or KMS action that changes something, or an STS action that issues credentials.
    Identities { action: String, resource_names: String },
    /// The object for which GetShareCredentials issues credentials.
    Shared(SharedObject),
}

impl Subject {
    pub fn from_query(form: &Form) -> Self {
        let action = form.action();
        if action == "GetShareCredentials" {
            // If the object is invalid, the request fails and is not recorded, so the fallback has no effect.
            return form.shared_object().map_or(Self::Address, Self::Shared);
        }

        let issues_credentials = action.ends_with("Token") || action == "GetSignInSession";
        if action.starts_with("List") || (action.starts_with("Get") && !issues_credentials) {
            return Self::Address;
        }

        let resource_names: Vec<_> =
            RESOURCE_PARAMETERS.iter().filter_map(|name| Some(format!("{name}={}", form.get(name)?))).collect();
        Self::Identities {
            action: action.to_owned(),
            resource_names: resource_names.join(" ").chars().take(LOGGED_TEXT_MAX).collect(),
        }
    }
}

pub fn record(cx: &Context, change_journal: &ChangeJournal) {
    let Some((call, _)) = cx.identified_call.filter(|(call, _)| call.class().is_mutation()) else { return };
    let is_uncertain = cx.response_state.is_uncertain && cx.admission.is_some();
    let account = cx.route.map(|(account, _)| account).or(cx.account).filter(|account| *account != AccountId::PROBE);
    let Some(account) = account.filter(|_| is_uncertain || cx.response_state.status.as_u16() < 400) else { return };
    let (action, target) = match &cx.subject {
        Subject::Identities { action, resource_names: names } => (action.clone(), names.clone()),
        Subject::Shared(object) => ("GetShareCredentials".to_owned(), object.real_bucket().to_owned()),
        Subject::Address if !call.belongs_to_service("s3") => return,
        Subject::Address | Subject::Objects(_) | Subject::Batch(_) => (call.name().to_owned(), cx.bucket()),
    };

    let change = Change {
        at: cx.cell().env.clock.wall(),
        request_id: cx.id.to_string(),
        account,
        caller: cx.caller_arn().unwrap_or_else(|| "anonymous".into()),
        person: cx.person.clone().or_else(|| cx.web_identity.as_ref().map(|web| web.audit_subject())),
        access_key_id: cx.access_key_id.clone(),
        address: cx.head.headers.get(headers::CLIENT).and_then(|value| value.to_str().ok()).map(str::to_owned),
        action,
        target,
        object: None,
        object_hash: None,
        uncertain: is_uncertain,
    };

    let logs_object_keys = cx.cell().settings.is_on(&AUDIT_OBJECT_KEYS, None, None);
    let object_change = |key: &String, change: Change| Change {
        object: logs_object_keys.then(|| key.clone()),
        object_hash: Some(change_journal.hash_object_key(key)),
        ..change
    };

    // Entries are written immediately. If they were buffered, a process crash would lose the entries of acknowledged
    // requests.
    match (&cx.subject, &cx.head.address.key) {
        (Subject::Batch(items), _) => {
            let entries = items.iter().filter(|(_, code)| code.is_none_or(is_cell_failure));
            let item_change =
                |code: &Option<Code>| Change { uncertain: is_uncertain || code.is_some(), ..change.clone() };
            change_journal
                .journal
                .append_all(change.at, entries.map(|(key, code)| object_change(key, item_change(code))));
        }
        (Subject::Objects(keys), _) => {
            change_journal.journal.append_all(change.at, keys.iter().map(|key| object_change(key, change.clone())));
        }
        (Subject::Shared(SharedObject { key, .. }), _) | (Subject::Address | Subject::Identities { .. }, Some(key)) => {
            change_journal.journal.append(change.at, &object_change(key, change));
        }
        (Subject::Address | Subject::Identities { .. }, None) => change_journal.journal.append(change.at, &change),
    }
}
