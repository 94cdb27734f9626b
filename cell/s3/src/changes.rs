//! Records requests that changed something, or may have done so, in the node's change journal, which is used for
//! auditing.

use super::{context::RequestContext, error::Code, query::Form, reply::is_cell_failure};
use bulkhead_cell_limits::journals::LOGGED_TEXT_MAX;
use bulkhead_cell_ops::{identities::purpose::SharedObject, journal::changes::ChangeJournal};
use bulkhead_model::{AccountId, api::audit::AuditedChange, headers, settings::AUDIT_OBJECT_KEYS};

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
pub enum AffectedResources {
    /// The bucket or object in the request's address.
    RequestAddress,
    /// The objects that DeleteObjects deletes.
    Objects(Vec<String>),
    /// The keys in a batch of Bulkhead's archive protocol, each with its error code if it failed.
    ArchiveBatch(Vec<(String, Option<Code>)>),
    /// An IAM or KMS action that changes something, or an STS action that issues credentials.
    Identities { action: String, resource_names: String },
    /// The object for which GetShareCredentials issues credentials.
    Shared(SharedObject),
}

impl AffectedResources {
    pub fn from_query(form: &Form) -> Self {
        let action = form.action();
        if action == "GetShareCredentials" {
            // If the object is invalid, the request fails and is not recorded, so the fallback has no effect.
            return form.shared_object().map_or(Self::RequestAddress, Self::Shared);
        }

        let issues_credentials = action.ends_with("Token") || action == "GetSignInSession";
        if action.starts_with("List") || (action.starts_with("Get") && !issues_credentials) {
            return Self::RequestAddress;
        }

        let resource_names: Vec<_> =
            RESOURCE_PARAMETERS.iter().filter_map(|name| Some(format!("{name}={}", form.get(name)?))).collect();
        Self::Identities {
            action: action.to_owned(),
            resource_names: resource_names.join(" ").chars().take(LOGGED_TEXT_MAX).collect(),
        }
    }
}

pub fn record(cx: &RequestContext, change_journal: &ChangeJournal) {
    let Some((call, _)) = cx.identified_call.filter(|(call, _)| call.class().is_mutation()) else { return };
    let is_uncertain = cx.response_state.is_outcome_unknown && cx.admission.is_some();
    let account =
        cx.routed_epoch.map(|(account, _)| account).or(cx.account).filter(|account| *account != AccountId::PROBE);
    let Some(account) = account.filter(|_| is_uncertain || cx.response_state.status.as_u16() < 400) else { return };
    let (action, target) = match &cx.affected_resources {
        AffectedResources::Identities { action, resource_names: names } => (action.clone(), names.clone()),
        AffectedResources::Shared(object) => ("GetShareCredentials".to_owned(), object.real_bucket().to_owned()),
        AffectedResources::RequestAddress if !call.belongs_to_service("s3") => return,
        AffectedResources::RequestAddress | AffectedResources::Objects(_) | AffectedResources::ArchiveBatch(_) => {
            (call.name().to_owned(), cx.bucket())
        }
    };

    let change = AuditedChange {
        at: cx.cell().env.clock.wall_time(),
        request_id: cx.request_id.to_string(),
        account,
        caller: cx.caller_arn().unwrap_or_else(|| "anonymous".into()),
        oidc_identity: cx.audit_subject.clone().or_else(|| cx.web_identity.as_ref().map(|web| web.audit_subject())),
        access_key_id: cx.access_key_id.clone(),
        address: cx.head.headers.get(headers::CLIENT_IP).and_then(|value| value.to_str().ok()).map(str::to_owned),
        action,
        target,
        object: None,
        object_hash: None,
        is_outcome_unknown: is_uncertain,
    };

    let logs_object_keys = cx.cell().settings.is_on(&AUDIT_OBJECT_KEYS, None, None);
    let object_change = |key: &String, change: AuditedChange| AuditedChange {
        object: logs_object_keys.then(|| key.clone()),
        object_hash: Some(change_journal.hash_object_key(key)),
        ..change
    };

    // Entries are written immediately. If they were buffered, a process crash would lose the entries of acknowledged
    // requests.
    match (&cx.affected_resources, &cx.head.address.key) {
        (AffectedResources::ArchiveBatch(items), _) => {
            let entries = items.iter().filter(|(_, code)| code.is_none_or(is_cell_failure));
            let item_change = |code: &Option<Code>| AuditedChange {
                is_outcome_unknown: is_uncertain || code.is_some(),
                ..change.clone()
            };
            change_journal
                .journal
                .append_all(change.at, entries.map(|(key, code)| object_change(key, item_change(code))));
        }
        (AffectedResources::Objects(keys), _) => {
            change_journal.journal.append_all(change.at, keys.iter().map(|key| object_change(key, change.clone())));
        }
        (AffectedResources::Shared(SharedObject { key, .. }), _)
        | (AffectedResources::RequestAddress | AffectedResources::Identities { .. }, Some(key)) => {
            change_journal.journal.append(change.at, &object_change(key, change));
        }
        (AffectedResources::RequestAddress | AffectedResources::Identities { .. }, None) => {
            change_journal.journal.append(change.at, &change)
        }
    }
}
