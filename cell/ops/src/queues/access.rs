//! The ARNs and policies of queues and topics, and the authorisation of callers and services that use them.

use crate::{
    Caller, NodeContext, OpError,
    identities::IdentityError,
    kms::access::require_allowed,
    principals::{self, PolicyRenderer, RemotePrincipalIds, malformed_policy_error},
};
use bulkhead_cell_index::{
    queue::{Queue, blocked_sources, topic::Topic},
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::queue_requests::{LABEL_BYTES_MAX, POLICY_BYTES_MAX};
use bulkhead_model::AccountId;
use bulkhead_policy::{AccessRequest, ConditionValueList, Decision, Key, Policy, TagOwner, decide};
use serde_json::Value;
use std::sync::Arc;

pub use bulkhead_policy::NotifyingService;
pub use bulkhead_s3::messaging::MessagingService;

/// The name of the attribute that holds the policy of a queue or topic, in the form that [`policy_to_store`] returns.
pub const POLICY_ATTRIBUTE: &str = "Policy";
/// No policy can deny these actions to the root user. The root user can therefore always replace a policy that locks
/// out all users.
const LOCKOUT_RECOVERY_ACTIONS: [&str; 5] = [
    "sqs:GetQueueUrl",
    "sqs:GetQueueAttributes",
    "sqs:SetQueueAttributes",
    "sns:GetTopicAttributes",
    "sns:SetTopicAttributes",
];

/// The ARN of a queue or topic.
pub fn arn(node: &NodeContext, account: AccountId, service: MessagingService, name: &str) -> String {
    format!("arn:aws:{}:{}:{account}:{name}", service.name(), node.arn_region(account))
}

/// Returns the name in the ARN of a queue or topic, which need not exist. Names that contain `/` are rejected, because
/// they belong to the internal queues of webhooks and of ListenBucketNotification clients.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`] for another account's ARN, and with [`OpError::Messaging`] for an ARN that is
/// malformed or in another region.
pub fn name_in_arn<'a>(
    node: &NodeContext,
    account: AccountId,
    service: MessagingService,
    text: &'a str,
) -> Result<&'a str, OpError> {
    let name = text.rsplit(':').next().unwrap_or_default();
    if !name.is_empty() && !name.contains('/') && text == arn(node, account, service, name) {
        return Ok(name);
    }

    if bulkhead_s3::messaging::account_id_from_arn(text).is_some_and(|owner: AccountId| owner != account) {
        let reason =
            format!("{text} belongs to another account. Queues and topics can be used only within their own account.");
        return Err(OpError::AccessDenied(Some(reason.into())));
    }

    Err(invalid_argument(
        service,
        format!("The ARN {text:?} is not valid. Expected {}.", arn(node, account, service, "NAME")),
    ))
}

/// A queue or topic of the caller's account, with the properties that policy evaluation needs. It can be created from a
/// `&Queue` or a `&Topic`.
#[derive(Debug, Clone, Copy)]
pub struct MessagingResource<'r> {
    service: MessagingService,
    name: &'r str,
    attributes: &'r [(String, String)],
    tags: &'r [(String, String)],
}

impl<'r> MessagingResource<'r> {
    /// Describes a queue or topic by name only, without a policy or tags. This is used if it does not exist, and for
    /// listings, which use the name `*`.
    pub fn from_name(service: MessagingService, name: &'r str) -> Self {
        Self { service, name, attributes: &[], tags: &[] }
    }

    pub(super) fn is_source_blocked(&self, service: NotifyingService, source_arn: &str) -> bool {
        blocked_sources::contains(self.attributes, &blocked_source_name(service, source_arn))
    }

    pub(super) fn has_same_policy_and_tags(&self, other: &Self) -> bool {
        stored_policy(self.attributes) == stored_policy(other.attributes) && self.tags == other.tags
    }

    fn policy(&self, caller: &Caller) -> Result<Option<Arc<Policy>>, OpError> {
        stored_policy(self.attributes)
            .map(|text| caller.requester.policy_cache.messaging_policy(text, self.service))
            .transpose()
    }

    fn condition_values(&self, owner: AccountId) -> ConditionValueList {
        ConditionValueList::default()
            .with_tags(TagOwner::Resource, self.tags)
            .with(&Key::GlobalResourceAccount, [owner])
    }

    fn send_action(&self) -> &'static str {
        match self.service {
            MessagingService::Sqs => "sqs:SendMessage",
            MessagingService::Sns => "sns:Publish",
        }
    }
}

impl<'r> From<&'r Queue> for MessagingResource<'r> {
    fn from(Queue { name, attributes, tags, .. }: &'r Queue) -> Self {
        Self { service: MessagingService::Sqs, name, attributes, tags }
    }
}

impl<'r> From<&'r Topic> for MessagingResource<'r> {
    fn from(Topic { name, attributes, tags, .. }: &'r Topic) -> Self {
        Self { service: MessagingService::Sns, name, attributes, tags }
    }
}

/// Authorises an action such as `sqs:SendMessage`. Add request tags, `sns:Protocol` and `sns:Endpoint` with
/// [`Caller::with_condition_values`].
///
/// # Errors
/// Fails with [`OpError::AccessDenied`] if the action is not allowed. Anonymous callers and other accounts are always
/// denied.
pub fn authorise(
    node: &NodeContext,
    caller: &Caller,
    action: &str,
    target: MessagingResource<'_>,
) -> Result<(), OpError> {
    let owner = caller.account;
    if !caller.belongs_to(owner) {
        return Err(OpError::AccessDenied(None));
    }
    if caller.is_root_of(owner) && LOCKOUT_RECOVERY_ACTIONS.contains(&action) {
        return Ok(());
    }

    let resource = &arn(node, owner, target.service, target.name);
    let policy = target.policy(caller)?;
    let requester = caller.with_condition_values(target.condition_values(owner)).requester;
    let identity_policies: Vec<&Policy> = requester.caller_policies.identity_policies.iter().map(Arc::as_ref).collect();
    let request = AccessRequest {
        caller: &requester.identity,
        action,
        resource,
        resource_owner: owner,
        condition_values: &*requester,
    };

    require_allowed(
        caller,
        &request,
        &decide(&request, requester.caller_policies.with_resource_policy(&identity_policies, policy.as_deref())),
    )
}

/// Whether the policy of `destination` lets a service send messages for the bucket or topic with the ARN `source_arn`.
///
/// # Errors
/// Fails if the stored policy cannot be read.
pub fn allows_service(
    node: &NodeContext,
    caller: &Caller,
    service: NotifyingService,
    source_arn: &str,
    destination: MessagingResource<'_>,
) -> Result<bool, OpError> {
    Ok(decide_for_service(node, caller, service, source_arn, destination)?.allowed)
}

/// Authorises the caller to connect the bucket or topic with the ARN `source_arn` to `destination`, so that a service
/// delivers its messages there. Either the destination's policy must allow the service, or it must not deny the service
/// and the caller must be allowed to send messages.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`] otherwise.
pub fn authorise_delivery(
    node: &NodeContext,
    caller: &Caller,
    service: NotifyingService,
    source_arn: &str,
    destination: MessagingResource<'_>,
) -> Result<(), OpError> {
    let decision = decide_for_service(node, caller, service, source_arn, destination)?;
    if decision.is_explicit_deny() || destination.is_source_blocked(service, source_arn) {
        let reason = format!(
            "The policy of {} denies {} to {} for {source_arn}.",
            destination.name,
            destination.send_action(),
            service.principal_name()
        );
        return Err(OpError::AccessDenied(Some(reason.into())));
    }

    if decision.allowed { Ok(()) } else { authorise(node, caller, destination.send_action(), destination) }
}

/// Returns the name under which a bucket or topic appears in a destination's list of blocked sources, whose messages
/// are not delivered.
pub(super) fn blocked_source_name(service: NotifyingService, arn: &str) -> String {
    let name = arn.rsplit(':').next().unwrap_or_default();
    if service == NotifyingService::S3 {
        blocked_sources::entry_for_bucket(name)
    } else {
        blocked_sources::entry_for_topic(name)
    }
}

pub(super) fn decide_for_service(
    node: &NodeContext,
    caller: &Caller,
    service: NotifyingService,
    source_arn: &str,
    destination: MessagingResource<'_>,
) -> Result<Decision, OpError> {
    let owner = caller.account;
    let delivery = blocked_sources::Delivery {
        owner,
        source: source_arn,
        destination: &arn(node, owner, destination.service, destination.name),
        destination_tags: destination.tags,
    };
    let policy = destination.policy(caller)?;
    caller.charge_steps(policy.as_ref().map_or(0, |policy| policy.steps_max()));
    Ok(delivery.evaluate_policy(service, policy.as_deref(), node.env.clock.wall_time()))
}

/// Validates a client's policy and returns the text to store as [`POLICY_ATTRIBUTE`].
///
/// # Errors
/// Fails with [`OpError::Messaging`] if the policy is invalid.
pub fn policy_to_store(view: &IndexView, service: MessagingService, document: &str) -> Result<String, OpError> {
    let code = if service == MessagingService::Sqs { "InvalidAttributeValue" } else { "InvalidParameter" };
    if document.len() > POLICY_BYTES_MAX {
        return Err(OpError::Messaging {
            code,
            message: format!("The policy must not exceed {POLICY_BYTES_MAX} bytes."),
        });
    }

    let policy = Policy::for_messaging(document, service).map_err(malformed_policy_error);
    // Principals in other cells are not looked up, because other accounts cannot use queues and topics anyway.
    policy.and_then(|policy| principals::to_stored_form(view, &policy, "", &RemotePrincipalIds::default())).map_err(
        |error| match error {
            OpError::Identity(IdentityError::MalformedPolicy(message)) => OpError::Messaging { code, message },
            other => other,
        },
    )
}

/// Returns the policy in the attributes of a queue or topic, as clients see it.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn render_policy(view: &IndexView, attributes: &Tags) -> Result<Option<String>, OpError> {
    stored_policy(attributes).map(|text| PolicyRenderer::new(view).render(text)).transpose()
}

/// The parameters of AddPermission. `actions` have no service prefix.
#[derive(Debug, Clone, Copy)]
pub struct AddPermissionParams<'p> {
    pub label: &'p str,
    pub accounts: &'p [String],
    pub actions: &'p [String],
}

/// AddPermission: appends a statement to the policy in the `attributes` of the resource `arn`. Adding the same
/// statement again changes nothing.
///
/// # Errors
/// Fails with [`OpError::Messaging`] for an invalid or duplicate label, an unknown action or another account.
pub fn add_permission(
    service: MessagingService,
    arn: &str,
    attributes: &mut Tags,
    permission: AddPermissionParams<'_>,
) -> Result<(), OpError> {
    let AddPermissionParams { label, accounts, actions } = permission;
    let reject = |message| Err(invalid_argument(service, message));
    if !(1..=LABEL_BYTES_MAX).contains(&label.len())
        || !label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    {
        return reject(format!("The label must be 1 to {LABEL_BYTES_MAX} letters, digits, hyphens or underscores."));
    }

    let owner: String = bulkhead_s3::messaging::account_id_from_arn(arn).unwrap_or_default();
    if actions.is_empty() || accounts.is_empty() || accounts.iter().any(|account| *account != owner) {
        return reject(format!(
            "Specify at least one action, and only the account {owner}. Other accounts cannot use its queues and \
             topics."
        ));
    }

    let statement = Value::from_iter([
        ("Sid", Value::from(label)),
        ("Effect", "Allow".into()),
        ("Principal", Value::from_iter([("AWS", format!("arn:aws:iam::{owner}:root"))])),
        ("Action", actions.iter().map(|action| format!("{}:{action}", service.name().to_uppercase())).collect()),
        ("Resource", arn.into()),
    ]);

    change_statements(service, attributes, |statements| {
        match statements.iter().find(|existing| existing["Sid"] == label) {
            Some(existing) if *existing == statement => Ok(()),
            Some(_) => reject(format!("The policy already has a statement with the label {label}.")),
            None => {
                statements.push(statement);
                Ok(())
            }
        }
    })
}

/// RemovePermission. Removing the last statement removes the policy.
///
/// # Errors
/// Fails with [`OpError::Messaging`] if no statement has the label.
pub fn remove_permission(service: MessagingService, attributes: &mut Tags, label: &str) -> Result<(), OpError> {
    change_statements(service, attributes, |statements| {
        if !statements.iter().any(|statement| statement["Sid"] == label) {
            return Err(invalid_argument(service, format!("The policy has no statement with the label {label:?}.")));
        }
        statements.retain(|statement| statement["Sid"] != label);
        Ok(())
    })
}

/// Applies `change` to the statements of a policy. The stored text is edited directly, so that the other statements
/// keep the unique ids of their principals.
fn change_statements(
    service: MessagingService,
    attributes: &mut Tags,
    change: impl FnOnce(&mut Vec<Value>) -> Result<(), OpError>,
) -> Result<(), OpError> {
    let old_policy = stored_policy(attributes).unwrap_or(r#"{"Version":"2012-10-17"}"#);
    let mut document: serde_json::Map<_, _> = serde_json::from_str(old_policy)
        .map_err(|error| OpError::Internal(format!("a stored policy cannot be read: {error}")))?;
    let mut statements = match document.remove("Statement") {
        Some(Value::Array(statements)) => statements,
        single_statement => Vec::from_iter(single_statement),
    };

    change(&mut statements)?;
    let mut policy_attribute = None;
    if !statements.is_empty() {
        document.insert("Statement".into(), statements.into());
        let text = Value::Object(document).to_string();
        if text.len() > POLICY_BYTES_MAX.max(old_policy.len()) {
            return Err(invalid_argument(
                service,
                format!("The policy would exceed {POLICY_BYTES_MAX} bytes. Remove a statement first."),
            ));
        }

        Policy::for_messaging(&text, service)
            .map_err(|reason| invalid_argument(service, format!("The permission is not valid: {reason}.")))?;
        policy_attribute = Some((POLICY_ATTRIBUTE.to_owned(), text));
    }

    attributes.retain(|(name, _)| name != POLICY_ATTRIBUTE);
    attributes.extend(policy_attribute);
    Ok(())
}

fn stored_policy(attributes: &[(String, String)]) -> Option<&str> {
    attributes.iter().find(|(name, text)| name == POLICY_ATTRIBUTE && !text.is_empty()).map(|(_, text)| text.as_str())
}

fn invalid_argument(service: MessagingService, message: String) -> OpError {
    OpError::Messaging { code: service.error_name("InvalidArgument"), message }
}
