//! Creates, changes, lists and deletes queues.

use super::{Sqs, attributes::settings, error, fifo, redrive::ALLOW_POLICY};
use crate::{
    OpError,
    identities::{self, Edit, check_tags, merge_tags, remove_tags},
    queues::{
        access::{self, Permission, Resource, Service},
        attributes::{forbidden_character, invalid, is_name},
    },
};
use bulkhead_cell_index::{
    identity::IdentityChange,
    queue::{Queue, QueueId, read},
    restrictions::requests,
    version::Tags,
};
use bulkhead_cell_limits::{queues::QUEUES_PER_ACCOUNT_MAX, sqs::NAME_BYTES_MAX};
use bulkhead_model::restrictions::Subject;
use bulkhead_policy::{Key, TagOf, ValueList};
use serde_json::Value;

/// A change to an existing queue.
pub enum Change {
    Delete,
    Purge,
    SetAttributes(Tags),
    Tag(Tags),
    Untag(Vec<String>),
    AddPermission { label: String, accounts: Vec<String>, actions: Vec<String> },
    RemovePermission(String),
}

impl Sqs<'_> {
    /// Succeeds without a change if the queue exists and has the given attributes.
    pub async fn create(&self, name: &str, attributes: &Tags, tags: &Tags) -> Result<(), OpError> {
        if name.ends_with(".fifo") {
            return Err(fifo("A name that ends with .fifo"));
        }
        if !is_name(name) {
            return Err(invalid(format!(
                "The queue name must be 1 to {NAME_BYTES_MAX} letters, digits, hyphens or underscores."
            )));
        }
        self.edit(ValueList::default().with_tags(TagOf::Request, tags), |sqs, edit| {
            let existing = sqs.find(edit.view, name)?;
            let mut queue =
                existing.clone().unwrap_or_else(|| Queue::new(name.to_owned(), QueueId(edit.rng.u64()), edit.time));
            sqs.authorise(sqs.action, &queue)?;
            if !tags.is_empty() {
                sqs.authorise("sqs:TagQueue", &queue)?;
                tag(&mut queue, tags)?;
            }
            sqs.configure(edit.view, &mut queue, attributes)?;
            if let Some(existing) = existing {
                return check_same(&existing, &queue);
            }
            sqs.check_dead_letter_queue(edit.view, &queue)?;
            if read::queues(edit.view.reader(), edit.account)?.len() >= QUEUES_PER_ACCOUNT_MAX {
                return Err(error(
                    "OverLimit",
                    format!(
                        "The account has reached its limit of {QUEUES_PER_ACCOUNT_MAX} queues. Delete a queue first."
                    ),
                ));
            }
            edit.changes.push(IdentityChange::Queue { name: name.to_owned(), queue: Some(queue) });
            Ok(())
        })
        .await
    }

    pub async fn change(&self, name: &str, change: &Change) -> Result<(), OpError> {
        let mut values = ValueList::default();
        if let Change::Tag(tags) = change {
            values = values.with_tags(TagOf::Request, tags);
        } else if let Change::Untag(keys) = change {
            values = values.with(&Key::TagKeys, keys);
        }
        self.edit(values, |sqs, edit| {
            let queue = sqs.changed(edit, &sqs.authorised(edit.view, name)?, change)?;
            let stated = queue.as_ref().map(|queue| stated_attributes(queue, change)).unwrap_or_default();
            edit.changes.push(IdentityChange::Queue { name: name.to_owned(), queue });
            edit.override_unsent(stated)
        })
        .await
    }

    /// The names with this prefix, in order.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, OpError> {
        access::authorise(self.cell, self.caller, self.action, Resource::named(Service::Sqs, "*"))?;
        let queues = self.all(&self.cell.view(self.caller).await?)?;
        Ok(queues.into_iter().map(|queue| queue.name).filter(|name| name.starts_with(prefix)).collect())
    }

    fn changed(&self, edit: &Edit<'_>, before: &Queue, change: &Change) -> Result<Option<Queue>, OpError> {
        let mut queue = before.clone();
        match change {
            Change::Delete => return Ok(None),
            Change::Purge => queue.id = QueueId(edit.rng.u64()),
            Change::SetAttributes(attributes) => self.configure(edit.view, &mut queue, attributes)?,
            Change::Tag(tags) => tag(&mut queue, tags)?,
            Change::Untag(keys) => remove_tags(&mut queue.tags, keys),
            Change::AddPermission { label, accounts, actions } => {
                access::add_permission(
                    Service::Sqs,
                    &self.arn(&queue.name),
                    &mut queue.attributes,
                    Permission { label, accounts, actions },
                )?;
            }
            Change::RemovePermission(label) => access::remove_permission(Service::Sqs, &mut queue.attributes, label)?,
        }
        if queue.dead_letters != before.dead_letters {
            self.check_dead_letter_queue(edit.view, &queue)?;
        }
        if settings(&queue) != settings(before) {
            queue.modified = edit.time;
        }
        Ok(Some(queue))
    }

    /// Decides with additional values for condition keys. A repeated request is not decided again, since its first try may have deleted the queue
    /// or changed the policy.
    async fn edit(
        &self,
        values: ValueList,
        decide: impl Fn(&Sqs<'_>, &mut Edit<'_>) -> Result<(), OpError>,
    ) -> Result<(), OpError> {
        let sqs = Sqs { caller: &self.caller.with_values(values), ..*self };
        identities::change(sqs.cell, sqs.caller, |edit| if edit.is_repeated { Ok(()) } else { decide(&sqs, edit) })
            .await
    }
}

fn stated_attributes(queue: &Queue, change: &Change) -> Vec<Subject> {
    let resource = format!("queue {}", queue.name);
    match change {
        Change::Tag(tags) => requests::tags_set(&resource, tags),
        Change::Untag(keys) => requests::tags_removed(&resource, keys),
        Change::SetAttributes(attributes) => {
            let policy = queue.attributes.iter().find(|(name, _)| name == "Policy").map(|(_, text)| text.as_str());
            let dead_letters = queue.dead_letters.as_ref().map(|to| to.queue.as_str());
            let stated = attributes.iter().flat_map(|(name, value)| match name.as_str() {
                "Policy" => requests::queue_policy_set(&resource, policy.unwrap_or_default()),
                "RedrivePolicy" => requests::dead_letters_set(resource.clone(), None, dead_letters),
                "MessageRetentionPeriod" => requests::value_set(&format!("{resource} retention"), value),
                ALLOW_POLICY if !value.is_empty() => requests::value_set(&resource, value),
                _ => Vec::new(),
            });
            stated.collect()
        }
        Change::Delete | Change::Purge | Change::AddPermission { .. } | Change::RemovePermission(_) => Vec::new(),
    }
}

fn tag(queue: &mut Queue, tags: &Tags) -> Result<(), OpError> {
    for (key, value) in tags {
        if key.to_ascii_lowercase().starts_with("aws:")
            || forbidden_character(key).or(forbidden_character(value)).is_some()
        {
            return Err(invalid(format!("The tag {key:?} has a control character or the reserved prefix aws:.")));
        }
    }
    let before = queue.tags.clone();
    merge_tags(&mut queue.tags, tags.clone());
    check_tags(&before, &queue.tags).map_err(|why| invalid(why.to_string()))
}

/// Policies are compared as JSON, so their formatting does not matter.
fn check_same(existing: &Queue, wanted: &Queue) -> Result<(), OpError> {
    let meaning = |text: &String| serde_json::from_str(text).unwrap_or_else(|_| Value::from(text.as_str()));
    let existing = settings(existing);
    let wanted = settings(wanted);
    match existing
        .keys()
        .chain(wanted.keys())
        .find(|name| existing.get(*name).map(meaning) != wanted.get(*name).map(meaning))
    {
        Some(name) => Err(error(
            "QueueNameExists",
            format!("The queue already exists with a different {name}. Use SetQueueAttributes to change it."),
        )),
        None => Ok(()),
    }
}
