//! Bucket notifications: the checks of their destinations, their listeners, and the messages that consumers get. `apply` writes the events.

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

/// The request as events describe it. `None` if the cell itself is the caller.
pub(super) fn cause(caller: &Caller) -> Option<Cause> {
    let verb = match caller.call? {
        Call::PostObject => Verb::Post,
        Call::CopyObject | Call::UploadPartCopy => Verb::Copy,
        _ => Verb::Plain,
    };
    let principal = caller.requester.identity.value(&Key::UserId).unwrap_or_default();
    let address = caller.requester.values.get(&Key::SourceIp).first().and_then(|address| address.parse().ok());
    Some(Cause { verb, principal, address, request: caller.request.0.to_be_bytes() })
}

/// Checks that each destination exists and that its policy admits the bucket's events.
///
/// The caller's own permission to send can replace that policy if the request skips validation, or if a topic still has its default policy.
pub(super) async fn check_destinations(
    cell: &NodeContext,
    caller: &Caller,
    (owner, bucket): (AccountId, &str),
    rules: &[Rule],
    validates: bool,
) -> Result<(), OpError> {
    let view = cell.view(caller).await?;
    let source = format!("arn:aws:s3:::{bucket}");
    for Rule { destination, stated, .. } in rules {
        require_owner(caller, owner)?;
        let refuse = |why: &str| OpError::Messaging {
            code: "InvalidArgument",
            message: format!("Unable to validate the following destination configurations: {}. {why}", stated.arn),
        };
        let check = |to: Resource<'_>, needs_policy: bool| {
            if needs_policy && !access::admits(cell, caller, Notifier::S3, &source, to)? {
                return Err(refuse(&format!("Its policy must allow s3.amazonaws.com to send messages for {source}.")));
            }
            access::authorise_link(cell, caller, Notifier::S3, &source, to)
        };
        match destination {
            Destination::Queue(name) => {
                access::name_in_arn(cell, owner, Service::Sqs, &stated.arn)?;
                let queue = queues::queue(owner, name)
                    .get(view.reader())?
                    .ok_or_else(|| refuse("The queue does not exist."))?;
                check((&queue).into(), validates)?;
            }
            Destination::Topic(name) => {
                access::name_in_arn(cell, owner, Service::Sns, &stated.arn)?;
                let topic = queues::topic(owner, name)
                    .get(view.reader())?
                    .ok_or_else(|| refuse("The topic does not exist."))?;
                check((&topic).into(), validates && topic.attributes.iter().any(|(name, _)| name == access::POLICY))?;
            }
        }
    }
    Ok(())
}

/// Events use the queues and the quota of the bucket's owner.
fn require_owner(caller: &Caller, owner: AccountId) -> Result<(), OpError> {
    if caller.is_of(owner) {
        return Ok(());
    }
    Err(OpError::AccessDenied(Some("Only the account that owns a bucket can subscribe to its events.".into())))
}
