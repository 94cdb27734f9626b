//! The ARNs and policies of queues and topics, and the decision whether a caller or a service may use one.

use crate::{
    Caller, NodeContext, OpError,
    identities::IdentityError,
    kms::access::permit,
    principals::{self, RemoteIds, Shown, malformed},
};
use bulkhead_cell_index::{
    queue::{Queue, blocked, topic::Topic},
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::queue_requests::{LABEL_BYTES_MAX, POLICY_BYTES_MAX};
use bulkhead_model::AccountId;
use bulkhead_policy::{Decision, Key, Policy, Request, TagOf, ValueList, decide};
use serde_json::Value;
use std::sync::Arc;

pub use bulkhead_policy::Notifier;
pub use bulkhead_s3::messaging::Service;

/// The attribute that holds the policy of a queue or topic, as [`policy_to_store`] returns it.
pub const POLICY: &str = "Policy";
/// No policy denies these actions to the root user, who can therefore replace a policy that locks everybody out.
const RECOVERY: [&str; 5] = [
    "sqs:GetQueueUrl",
    "sqs:GetQueueAttributes",
    "sqs:SetQueueAttributes",
    "sns:GetTopicAttributes",
    "sns:SetTopicAttributes",
];

/// The ARN of a queue or topic.
pub fn arn(cell: &NodeContext, account: AccountId, service: Service, name: &str) -> String {
    format!("arn:aws:{}:{}:{account}:{name}", service.name(), cell.key_region(account))
}

/// The name in the ARN of a queue or topic, which need not exist. Never returns the name of a hidden queue.
///
/// # Errors
/// [`OpError::AccessDenied`] for another account's ARN, and [`OpError::Messaging`] for a malformed one or that of another region.
pub fn name_in_arn<'a>(
    cell: &NodeContext,
    account: AccountId,
    service: Service,
    text: &'a str,
) -> Result<&'a str, OpError> {
    let name = text.rsplit(':').next().unwrap_or_default();
    if !name.is_empty() && !name.contains('/') && text == arn(cell, account, service, name) {
        return Ok(name);
    }
    if bulkhead_s3::messaging::account_in_arn(text).is_some_and(|owner: AccountId| owner != account) {
        let why =
            format!("{text} belongs to another account. Queues and topics can be used only within their own account.");
        return Err(OpError::AccessDenied(Some(why.into())));
    }
    Err(invalid(service, format!("The ARN {text:?} is not valid. Expected {}.", arn(cell, account, service, "NAME"))))
}

/// A queue or topic of the caller's account, as policies see it. `&Queue` and `&Topic` convert into it.
#[derive(Debug, Clone, Copy)]
pub struct Resource<'r> {
    service: Service,
    name: &'r str,
    attributes: &'r [(String, String)],
    tags: &'r [(String, String)],
}

impl<'r> Resource<'r> {
    /// A queue or topic that does not exist. Listings use the name `*`.
    pub fn named(service: Service, name: &'r str) -> Self {
        Self { service, name, attributes: &[], tags: &[] }
    }

    pub(super) fn blocks(&self, service: Notifier, source: &str) -> bool {
        blocked::contains(self.attributes, &source_name(service, source))
    }

    pub(super) fn decides_like(&self, other: &Self) -> bool {
        stored(self.attributes) == stored(other.attributes) && self.tags == other.tags
    }

    fn policy(&self, caller: &Caller) -> Result<Option<Arc<Policy>>, OpError> {
        stored(self.attributes).map(|text| caller.requester.policies.of_messaging(text, self.service)).transpose()
    }

    fn values(&self, owner: AccountId) -> ValueList {
        ValueList::default().with_tags(TagOf::Resource, self.tags).with(&Key::GlobalResourceAccount, [owner])
    }

    fn send_action(&self) -> &'static str {
        match self.service {
            Service::Sqs => "sqs:SendMessage",
            Service::Sns => "sns:Publish",
        }
    }
}

impl<'r> From<&'r Queue> for Resource<'r> {
    fn from(Queue { name, attributes, tags, .. }: &'r Queue) -> Self {
        Self { service: Service::Sqs, name, attributes, tags }
    }
}

impl<'r> From<&'r Topic> for Resource<'r> {
    fn from(Topic { name, attributes, tags, .. }: &'r Topic) -> Self {
        Self { service: Service::Sns, name, attributes, tags }
    }
}

/// Authorises an action such as `sqs:SendMessage`. Add request tags, `sns:Protocol` and `sns:Endpoint` with [`Caller::with_values`].
///
/// # Errors
/// [`OpError::AccessDenied`], always for anonymous callers and other accounts.
pub fn authorise(cell: &NodeContext, caller: &Caller, action: &str, on: Resource<'_>) -> Result<(), OpError> {
    let owner = caller.account;
    if !caller.is_of(owner) {
        return Err(OpError::AccessDenied(None));
    }
    if caller.is_root_of(owner) && RECOVERY.contains(&action) {
        return Ok(());
    }
    let resource = &arn(cell, owner, on.service, on.name);
    let policy = on.policy(caller)?;
    let requester = caller.with_values(on.values(owner)).requester;
    let own: Vec<&Policy> = requester.own.identity.iter().map(Arc::as_ref).collect();
    let request = Request { caller: &requester.identity, action, resource, owner, values: &*requester };
    permit(caller, &request, &decide(&request, requester.own.with(&own, policy.as_deref())))
}

/// Whether the policy of `to` lets a service send messages for the bucket or topic with the ARN `source`.
///
/// # Errors
/// When the stored policy cannot be read.
pub fn admits(
    cell: &NodeContext,
    caller: &Caller,
    service: Notifier,
    source: &str,
    to: Resource<'_>,
) -> Result<bool, OpError> {
    Ok(decide_for_service(cell, caller, service, source, to)?.allowed)
}

/// Authorises a link through which a service sends messages to `to` for the ARN `source`. Either the policy of `to` allows the service, or it does
/// not deny the service and the caller may send messages itself.
///
/// # Errors
/// [`OpError::AccessDenied`]
pub fn authorise_link(
    cell: &NodeContext,
    caller: &Caller,
    service: Notifier,
    source: &str,
    to: Resource<'_>,
) -> Result<(), OpError> {
    let decision = decide_for_service(cell, caller, service, source, to)?;
    if decision.is_explicit_deny() || to.blocks(service, source) {
        let why = format!("The policy of {} denies {} to {} for {source}.", to.name, to.send_action(), service.name());
        return Err(OpError::AccessDenied(Some(why.into())));
    }
    if decision.allowed { Ok(()) } else { authorise(cell, caller, to.send_action(), to) }
}

/// The name of a bucket or topic in a list of blocked sources.
pub(super) fn source_name(service: Notifier, arn: &str) -> String {
    let name = arn.rsplit(':').next().unwrap_or_default();
    if service == Notifier::S3 { blocked::bucket(name) } else { blocked::topic(name) }
}

pub(super) fn decide_for_service(
    cell: &NodeContext,
    caller: &Caller,
    service: Notifier,
    source: &str,
    to: Resource<'_>,
) -> Result<Decision, OpError> {
    let owner = caller.account;
    let delivery =
        blocked::Delivery { owner, source, destination: &arn(cell, owner, to.service, to.name), tags: to.tags };
    Ok(delivery.decide(service, to.policy(caller)?.as_deref(), cell.env.clock.wall()))
}

/// Validates a client's policy and returns the text to store as [`POLICY`].
///
/// # Errors
/// [`OpError::Messaging`] with the reason.
pub fn policy_to_store(view: &IndexView, service: Service, document: &str) -> Result<String, OpError> {
    let code = if service == Service::Sqs { "InvalidAttributeValue" } else { "InvalidParameter" };
    if document.len() > POLICY_BYTES_MAX {
        return Err(OpError::Messaging {
            code,
            message: format!("The policy must not exceed {POLICY_BYTES_MAX} bytes."),
        });
    }
    let policy = Policy::of_messaging(document, service).map_err(malformed);
    // Other accounts cannot use queues and topics, so their principals need no ids.
    policy.and_then(|policy| principals::to_store(view, &policy, "", &RemoteIds::default())).map_err(
        |error| match error {
            OpError::Identity(IdentityError::MalformedPolicy(message)) => OpError::Messaging { code, message },
            other => other,
        },
    )
}

/// The policy among the attributes of a queue or topic, as clients read it.
///
/// # Errors
/// When the index cannot be read.
pub fn shown_policy(view: &IndexView, attributes: &Tags) -> Result<Option<String>, OpError> {
    stored(attributes).map(|text| Shown::new(view).policy(text)).transpose()
}

/// The parameters of AddPermission. `actions` have no service prefix.
#[derive(Debug, Clone, Copy)]
pub struct Permission<'p> {
    pub label: &'p str,
    pub accounts: &'p [String],
    pub actions: &'p [String],
}

/// AddPermission: appends a statement to the policy among the `attributes` of the resource `arn`. Adding the same statement again changes nothing.
///
/// # Errors
/// [`OpError::Messaging`] for an invalid or used label, an unknown action or another account.
pub fn add_permission(
    service: Service,
    arn: &str,
    attributes: &mut Tags,
    permission: Permission<'_>,
) -> Result<(), OpError> {
    let Permission { label, accounts, actions } = permission;
    let refuse = |message| Err(invalid(service, message));
    if !(1..=LABEL_BYTES_MAX).contains(&label.len())
        || !label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    {
        return refuse(format!("The label must be 1 to {LABEL_BYTES_MAX} letters, digits, hyphens or underscores."));
    }
    let owner: String = bulkhead_s3::messaging::account_in_arn(arn).unwrap_or_default();
    if actions.is_empty() || accounts.is_empty() || accounts.iter().any(|account| *account != owner) {
        return refuse(format!(
            "Specify at least one action, and only the account {owner}. Other accounts cannot use its queues and topics."
        ));
    }
    let statement = Value::from_iter([
        ("Sid", Value::from(label)),
        ("Effect", "Allow".into()),
        ("Principal", Value::from_iter([("AWS", format!("arn:aws:iam::{owner}:root"))])),
        ("Action", actions.iter().map(|action| format!("{}:{action}", service.name().to_uppercase())).collect()),
        ("Resource", arn.into()),
    ]);
    change_statements(service, attributes, |statements| match statements.iter().find(|known| known["Sid"] == label) {
        Some(known) if *known == statement => Ok(()),
        Some(_) => refuse(format!("The policy already has a statement with the label {label}.")),
        None => {
            statements.push(statement);
            Ok(())
        }
    })
}

/// RemovePermission. Removing the last statement removes the policy.
///
/// # Errors
/// [`OpError::Messaging`] if no statement has the label.
pub fn remove_permission(service: Service, attributes: &mut Tags, label: &str) -> Result<(), OpError> {
    change_statements(service, attributes, |statements| {
        if !statements.iter().any(|statement| statement["Sid"] == label) {
            return Err(invalid(service, format!("The policy has no statement with the label {label:?}.")));
        }
        statements.retain(|statement| statement["Sid"] != label);
        Ok(())
    })
}

/// Edits the stored text, so that the other statements keep the unique ids of their principals.
fn change_statements(
    service: Service,
    attributes: &mut Tags,
    change: impl FnOnce(&mut Vec<Value>) -> Result<(), OpError>,
) -> Result<(), OpError> {
    let before = stored(attributes).unwrap_or(r#"{"Version":"2012-10-17"}"#);
    let mut document: serde_json::Map<_, _> = serde_json::from_str(before)
        .map_err(|error| OpError::Internal(format!("a stored policy cannot be read: {error}")))?;
    let mut statements = match document.remove("Statement") {
        Some(Value::Array(all)) => all,
        single => Vec::from_iter(single),
    };
    change(&mut statements)?;
    let mut policy = None;
    if !statements.is_empty() {
        document.insert("Statement".into(), statements.into());
        let text = Value::Object(document).to_string();
        if text.len() > POLICY_BYTES_MAX.max(before.len()) {
            return Err(invalid(
                service,
                format!("The policy would exceed {POLICY_BYTES_MAX} bytes. Remove a statement first."),
            ));
        }
        Policy::of_messaging(&text, service)
            .map_err(|why| invalid(service, format!("The permission is not valid: {why}.")))?;
        policy = Some((POLICY.to_owned(), text));
    }
    attributes.retain(|(name, _)| name != POLICY);
    attributes.extend(policy);
    Ok(())
}

fn stored(attributes: &[(String, String)]) -> Option<&str> {
    attributes.iter().find(|(name, text)| name == POLICY && !text.is_empty()).map(|(_, text)| text.as_str())
}

fn invalid(service: Service, message: String) -> OpError {
    OpError::Messaging { code: service.error_name("InvalidArgument"), message }
}
