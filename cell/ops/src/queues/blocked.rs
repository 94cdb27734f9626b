//! Stops and resumes the deliveries to a queue or topic when its policy changes.

use super::access::{self, Notifier, Resource, Service};
use crate::{Caller, NodeContext, OpError, identities::Edit};
use bulkhead_cell_index::{
    copy,
    format::V15,
    identity::IdentityChange,
    keys,
    queue::{Destination, blocked, read},
    view::IndexView,
};

pub(crate) fn update(cell: &NodeContext, caller: &Caller, edit: &mut Edit<'_>) -> Result<(), OpError> {
    let view = edit.view;
    for change in edit.changes.iter_mut().filter(|_| edit.format >= V15) {
        if let IdentityChange::Queue { name, queue: Some(new) } = change {
            let old = keys::queues::queue(edit.account, name).get(view.reader())?;
            let old = old.as_ref().map_or(Resource::named(Service::Sqs, name), Resource::from);
            let to = Destination::Queue(name.clone());
            if let Some(sources) = after_change(cell, caller, view, &to, old, (&*new).into())? {
                blocked::set(&mut new.attributes, &sources);
            }
        } else if let IdentityChange::Topic { name, topic: Some(new) } = change {
            let old = keys::queues::topic(edit.account, name).get(view.reader())?;
            let old = old.as_ref().map_or(Resource::named(Service::Sns, name), Resource::from);
            let to = Destination::Topic(name.clone());
            if let Some(sources) = after_change(cell, caller, view, &to, old, (&*new).into())? {
                blocked::set(&mut new.attributes, &sources);
            }
        }
    }
    Ok(())
}

/// The sources that are denied, or were allowed once and no longer are. A source that no policy has allowed
/// relies on the permission of the user who connected it. `None` if the list cannot have changed.
fn after_change(
    cell: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    to: &Destination,
    old: Resource<'_>,
    new: Resource<'_>,
) -> Result<Option<Vec<String>>, OpError> {
    if old.decides_like(&new) {
        return Ok(None);
    }

    let mut sources = Vec::new();
    for (name, bucket) in copy::buckets(view.reader(), caller.account)? {
        let rules = keys::buckets::notifications(bucket.id).get(view.reader())?.unwrap_or_default();
        if rules.0.iter().any(|rule| rule.destination == *to) {
            sources.push((Notifier::S3, format!("arn:aws:s3:::{name}")));
        }
    }
    for topic in read::topics(view.reader(), caller.account)? {
        let mut queues = topic.subscriptions.iter().flat_map(|one| one.dead_letter_queue.iter().chain([&one.queue]));
        if queues.any(|queue| matches!(to, Destination::Queue(name) if name == queue)) {
            sources.push((Notifier::Sns, access::arn(cell, caller.account, Service::Sns, &topic.name)));
        }
    }

    let mut names = Vec::new();
    for (service, arn) in sources {
        let decision = access::decide_for_service(cell, caller, service, &arn, new)?;
        let before = access::decide_for_service(cell, caller, service, &arn, old)?;
        let needs_policy = before.allowed || old.blocks(service, &arn) && !before.is_explicit_deny();
        if decision.is_explicit_deny() || needs_policy && !decision.allowed {
            names.push(access::source_name(service, &arn));
        }
    }
    Ok(Some(names))
}
