//! Bucket notifications: destination checks, listeners, and the messages that consumers receive. The index's state
//! machine writes the events.

pub mod listener;
pub mod record;

use super::{
    Caller, NodeContext, OpError,
    queues::access::{self, Notifier, Resource, Service},
};
use bulkhead_cell_index::{
    keys::queues,
    notification::{Cause, Rule, Verb},
    queue::Destination,
};
use bulkhead_model::AccountId;
use bulkhead_policy::Key;
use bulkhead_s3::Call;

/// Describes the request for the event notifications that it causes. Returns `None` if the cell itself is the caller.
pub(super) fn event_cause(caller: &Caller) -> Option<Cause> {
    let verb = match caller.call? {
        Call::PostObject => Verb::Post,
        Call::CopyObject | Call::UploadPartCopy => Verb::Copy,
        _ => Verb::Plain,
    };
    let principal = caller.requester.identity.value(&Key::UserId).unwrap_or_default();
    let address = caller.requester.values.get(&Key::SourceIp).first().and_then(|address| address.parse().ok());
    Some(Cause { verb, principal, address, request: caller.request_id.0.to_be_bytes() })
}

/// Checks that each destination exists and that its policy allows S3 to send the bucket's events.
///
/// If the request skips validation, or a topic still has its default policy, it is enough that the caller itself may
/// send messages to the destination.
pub(super) async fn check_destinations(
    cell: &NodeContext,
    caller: &Caller,
    (owner, bucket): (AccountId, &str),
    rules: &[Rule],
    should_validate: bool,
) -> Result<(), OpError> {
    let view = cell.view(caller).await?;
    let source = format!("arn:aws:s3:::{bucket}");
    for Rule { destination, original: configured_rule, .. } in rules {
        require_owner(caller, owner)?;
        let reject = |reason: &str| OpError::Messaging {
            code: "InvalidArgument",
            message: format!(
                "Unable to validate the following destination configurations: {}. {reason}",
                configured_rule.arn
            ),
        };

        let check = |resource: Resource<'_>, needs_policy: bool| {
            if needs_policy && !access::allows_service(cell, caller, Notifier::S3, &source, resource)? {
                return Err(reject(&format!("Its policy must allow s3.amazonaws.com to send messages for {source}.")));
            }
            access::authorise_delivery(cell, caller, Notifier::S3, &source, resource)
        };

        match destination {
            Destination::Queue(name) => {
                access::name_in_arn(cell, owner, Service::Sqs, &configured_rule.arn)?;
                let queue = queues::queue(owner, name)
                    .get(view.reader())?
                    .ok_or_else(|| reject("The queue does not exist."))?;
                check((&queue).into(), should_validate)?;
            }
            Destination::Topic(name) => {
                access::name_in_arn(cell, owner, Service::Sns, &configured_rule.arn)?;
                let topic = queues::topic(owner, name)
                    .get(view.reader())?
                    .ok_or_else(|| reject("The topic does not exist."))?;
                check(
                    (&topic).into(),
                    should_validate && topic.attributes.iter().any(|(name, _)| name == access::POLICY),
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
