//! S3 bucket notifications: checks their destination queues and topics, streams events to ListenBucketNotification
//! clients, and formats events as JSON. The index's state machine writes the events.

pub mod event_json;
mod known_buckets;
pub mod listener;
mod listener_lines;

pub use known_buckets::BucketLifeEvent;
pub use listener_lines::{MINIO_EVENT_NAMES, RequestedEvents};

use super::{
    Caller, NodeContext, OpError,
    queues::access::{self, MessagingResource, MessagingService, NotifyingService},
};
use bulkhead_cell_index::{
    keys::queues,
    notification::{NotificationRule, RequestDetails, RequestVerb},
    queue::MessageDestination,
};
use bulkhead_model::AccountId;
use bulkhead_policy::Key;
use bulkhead_s3::{Call, minio::notification_target_name};

/// Describes the request for the event notifications that it causes. Returns `None` if the cell itself is the caller.
pub(super) fn request_details_for_events(caller: &Caller) -> Option<RequestDetails> {
    let verb = match caller.call? {
        Call::PostObject => RequestVerb::Post,
        Call::CopyObject | Call::UploadPartCopy => RequestVerb::Copy,
        _ => RequestVerb::Other,
    };
    let principal = caller.requester.identity.condition_value(&Key::UserId).unwrap_or_default();
    let source_ip =
        caller.requester.condition_values.get(&Key::SourceIp).first().and_then(|source_ip| source_ip.parse().ok());
    Some(RequestDetails { verb, principal, source_ip, request_id: caller.request_id.0.to_be_bytes() })
}

/// Checks that each destination queue or topic exists, and that its policy allows S3 to send the bucket's events.
///
/// If `should_validate` is false (the request skips destination validation), or a topic still has its default policy,
/// it is enough that the caller itself may send messages to the destination.
///
/// The ARN of one of MinIO's notification targets stands for the topic with the target's name, or else for the queue.
/// The rule's destination is set accordingly.
pub(super) async fn resolve_destinations(
    node: &NodeContext,
    caller: &Caller,
    (owner, bucket): (AccountId, &str),
    rules: &mut [NotificationRule],
    should_validate: bool,
) -> Result<(), OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket_arn = format!("arn:aws:s3:::{bucket}");
    for NotificationRule { destination, original_rule: submitted_rule, .. } in rules {
        require_owner(caller, owner)?;
        let reject = |reason: &str| OpError::Messaging {
            code: "InvalidArgument",
            message: format!(
                "Unable to validate the following destination configurations: {}. {reason}",
                submitted_rule.arn
            ),
        };

        let authorise_destination = |resource: MessagingResource<'_>, policy_must_allow_s3: bool| {
            if policy_must_allow_s3
                && !access::allows_service(node, caller, NotifyingService::S3, &bucket_arn, resource)?
            {
                return Err(reject(&format!(
                    "Its policy must allow s3.amazonaws.com to send messages for {bucket_arn}."
                )));
            }
            access::authorise_delivery(node, caller, NotifyingService::S3, &bucket_arn, resource)
        };

        if let Some(name) = notification_target_name(&submitted_rule.arn) {
            if queues::topic(owner, name).get(view.reader())?.is_some() {
                *destination = MessageDestination::Topic(name.to_owned());
            } else if queues::queue(owner, name).get(view.reader())?.is_none() {
                return Err(reject(&format!(
                    "It stands for the SNS topic or SQS queue named {name}, and the account has neither. Create one, \
                     for example with `aws sns create-topic --name {name}`, and subscribe your webhook to it."
                )));
            }
        } else {
            let service = match destination {
                MessageDestination::Queue(_) => MessagingService::Sqs,
                MessageDestination::Topic(_) => MessagingService::Sns,
            };
            access::name_in_arn(node, owner, service, &submitted_rule.arn)?;
        }

        match &*destination {
            MessageDestination::Queue(name) => {
                let queue = queues::queue(owner, name)
                    .get(view.reader())?
                    .ok_or_else(|| reject("The queue does not exist."))?;
                authorise_destination((&queue).into(), should_validate)?;
            }
            MessageDestination::Topic(name) => {
                let topic = queues::topic(owner, name)
                    .get(view.reader())?
                    .ok_or_else(|| reject("The topic does not exist."))?;
                authorise_destination(
                    (&topic).into(),
                    should_validate && topic.attributes.iter().any(|(name, _)| name == access::POLICY_ATTRIBUTE),
                )?;
            }
        }
    }

    Ok(())
}

/// Checks that the caller belongs to the bucket's account. This is required because events use the queues and the quota
/// of that account.
fn require_owner(caller: &Caller, owner: AccountId) -> Result<(), OpError> {
    if caller.belongs_to(owner) {
        return Ok(());
    }
    Err(OpError::AccessDenied(Some("Only the account that owns a bucket can subscribe to its events.".into())))
}
