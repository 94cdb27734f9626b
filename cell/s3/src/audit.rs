//! Records requests that changed something, or may have done so, in the node's change journal, which is used for
//! auditing.

use super::{context::RequestContext, error::Code, query::Form, reply::is_cell_failure};
use bulkhead_cell_limits::journals::LOGGED_TEXT_CHARACTERS_MAX;
use bulkhead_cell_ops::{identities::special_sessions::SharedObject, journal::changes::ChangeJournal};
use bulkhead_model::{AccountId, api::audit::AuditedChange, headers, settings::AUDIT_SHOWS_OBJECT_KEYS};
use bulkhead_s3::Call;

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
    /// The bucket or object that the request's URL addresses. This is the default. A request to a service other than S3
    /// is not recorded if it has this value.
    BucketOrObjectInUrl,
    /// The objects that DeleteObjects deletes.
    Objects(Vec<String>),
    /// The object keys in a batch request of `bulkhead archive`, each with its error code if it failed.
    ArchiveBatch(Vec<(String, Option<Code>)>),
    /// The resources named by an IAM, KMS, SQS, SNS or MinIO admin action that changes something, or by an STS action
    /// that issues credentials.
    NamedResources { action: String, resource_names: String },
    /// The object for which GetShareCredentials issues credentials.
    SharedObject(SharedObject),
}

impl AffectedResources {
    pub fn from_iam_or_sts_request(form: &Form) -> Self {
        let action = form.action();
        if action == "GetShareCredentials" {
            // If the parameters do not identify a valid object, the request fails and is not recorded, so it does not
            // matter which value is returned.
            return form.shared_object().map_or(Self::BucketOrObjectInUrl, Self::SharedObject);
        }

        let issues_credentials = action.ends_with("Token") || action == "GetSignInSession";
        if action.starts_with("List") || (action.starts_with("Get") && !issues_credentials) {
            return Self::BucketOrObjectInUrl;
        }

        let resource_names: Vec<_> =
            RESOURCE_PARAMETERS.iter().filter_map(|name| Some(format!("{name}={}", form.get(name)?))).collect();
        Self::NamedResources {
            action: action.to_owned(),
            resource_names: resource_names.join(" ").chars().take(LOGGED_TEXT_CHARACTERS_MAX).collect(),
        }
    }
}

pub fn record(cx: &RequestContext, change_journal: &ChangeJournal) {
    let Some((call, _)) = cx.identified_call.filter(|(call, _)| call.class().is_mutation()) else { return };
    let is_outcome_unknown = cx.response_state.is_outcome_unknown && cx.admitted_request.is_some();
    let account = cx
        .routed_account_epoch
        .map(|(account, _)| account)
        .or(cx.account)
        .filter(|account| *account != AccountId::PROBE);
    let Some(account) = account.filter(|_| is_outcome_unknown || cx.response_state.status.as_u16() < 400) else {
        return;
    };
    let (action, target) = match &cx.affected_resources {
        AffectedResources::NamedResources { action, resource_names: names } => (action.clone(), names.clone()),
        AffectedResources::SharedObject(object) => {
            ("GetShareCredentials".to_owned(), object.base_bucket_name().to_owned())
        }
        AffectedResources::BucketOrObjectInUrl if !call.belongs_to_service("s3") || call == Call::MinioAdmin => return,
        AffectedResources::BucketOrObjectInUrl | AffectedResources::Objects(_) | AffectedResources::ArchiveBatch(_) => {
            (call.name().to_owned(), cx.bucket())
        }
    };

    let change = AuditedChange {
        at: cx.node().env.clock.wall_time(),
        request_id: cx.request_id.to_string(),
        account,
        caller: cx.caller_arn().unwrap_or_else(|| "anonymous".into()),
        oidc_identity: cx
            .audit_subject
            .clone()
            .or_else(|| cx.web_identity.as_ref().map(|web_identity| web_identity.audit_subject())),
        access_key_id: cx.access_key_id.clone(),
        client_address: cx
            .head
            .headers
            .get(headers::CLIENT_IP)
            .and_then(|value| value.to_str().ok())
            .map(str::to_owned),
        action,
        target,
        object_key: None,
        object_key_hash: None,
        is_outcome_unknown,
    };

    let logs_object_keys = cx.node().settings.is_on(&AUDIT_SHOWS_OBJECT_KEYS, None, None);
    let with_object_key = |key: &String, change: AuditedChange| AuditedChange {
        object_key: logs_object_keys.then(|| key.clone()),
        object_key_hash: Some(change_journal.hash_object_key(key)),
        ..change
    };

    // Entries are written immediately. If they were buffered, a process crash would lose the entries of acknowledged
    // requests.
    match (&cx.affected_resources, &cx.head.address.key) {
        (AffectedResources::ArchiveBatch(items), _) => {
            let items_to_record = items.iter().filter(|(_, code)| code.is_none_or(is_cell_failure));
            let change_for_error_code = |code: &Option<Code>| AuditedChange {
                is_outcome_unknown: is_outcome_unknown || code.is_some(),
                ..change.clone()
            };
            change_journal.journal.append_all(
                change.at,
                items_to_record.map(|(key, code)| with_object_key(key, change_for_error_code(code))),
            );
        }
        (AffectedResources::Objects(keys), _) => {
            change_journal.journal.append_all(change.at, keys.iter().map(|key| with_object_key(key, change.clone())));
        }
        (AffectedResources::SharedObject(SharedObject { key, .. }), _)
        | (AffectedResources::BucketOrObjectInUrl | AffectedResources::NamedResources { .. }, Some(key)) => {
            change_journal.journal.append(change.at, &with_object_key(key, change));
        }
        (AffectedResources::BucketOrObjectInUrl | AffectedResources::NamedResources { .. }, None) => {
            change_journal.journal.append(change.at, &change)
        }
    }
}
