//! Creates, changes, lists and deletes queues. Queues are changed through the same mechanism as the account's IAM
//! identities, an `IdentityEdit`.

use super::{
    SqsOps, attributes::settable_attributes, fifo_unsupported, redrive::REDRIVE_ALLOW_POLICY_ATTRIBUTE, sqs_error,
};
use crate::{
    OpError,
    identities::{self, IdentityEdit, check_tags, merge_tags, remove_tags},
    queues::{
        access::{self, AddPermissionParams, MessagingResource, MessagingService},
        message_validation::{first_forbidden_character, invalid_parameter, is_valid_queue_name_or_entry_id},
    },
};
use bulkhead_cell_index::{
    identity::AccountConfigChange,
    queue::{Queue, QueueId, read},
    restrictions::request_restrictions,
    version::Tags,
};
use bulkhead_cell_limits::{
    queues::QUEUES_PER_ACCOUNT_MAX,
    sqs::{MESSAGE_BYTES_RANGE, NAME_BYTES_MAX},
};
use bulkhead_model::restrictions::Restriction;
use bulkhead_policy::{ConditionValueList, Key, TagOwner};
use serde_json::Value;

/// A change to an existing queue.
pub enum QueueChange {
    Delete,
    Purge,
    SetAttributes(Tags),
    Tag(Tags),
    Untag(Vec<String>),
    AddPermission { label: String, accounts: Vec<String>, actions: Vec<String> },
    RemovePermission(String),
}

impl SqsOps<'_> {
    /// Creates a queue. Succeeds without a change if the queue exists and has the given attributes.
    pub async fn create_queue(&self, name: &str, attributes: &Tags, tags: &Tags) -> Result<(), OpError> {
        if name.ends_with(".fifo") {
            return Err(fifo_unsupported("A name that ends with .fifo"));
        }

        if !is_valid_queue_name_or_entry_id(name) {
            return Err(invalid_parameter(format!(
                "The queue name must be 1 to {NAME_BYTES_MAX} letters, digits, hyphens or underscores."
            )));
        }

        self.commit_edit(ConditionValueList::default().with_tags(TagOwner::Request, tags), |sqs, edit| {
            let existing = sqs.find_queue(edit.view, name)?;
            let mut queue = existing.clone().unwrap_or_else(|| Queue {
                message_bytes_max: *MESSAGE_BYTES_RANGE.end(),
                ..Queue::new(name.to_owned(), QueueId(edit.rng.u64()), edit.now)
            });
            sqs.authorise(sqs.action, &queue)?;
            if !tags.is_empty() {
                sqs.authorise("sqs:TagQueue", &queue)?;
                add_tags(&mut queue, tags)?;
            }

            sqs.set_attributes(edit.view, &mut queue, attributes)?;
            if let Some(existing) = existing {
                return check_same_settings(&existing, &queue);
            }

            sqs.check_dead_letter_queue(edit.view, &queue)?;
            if read::queues(edit.view.reader(), edit.account)?.len() >= QUEUES_PER_ACCOUNT_MAX {
                return Err(sqs_error(
                    "OverLimit",
                    format!(
                        "The account has reached its limit of {QUEUES_PER_ACCOUNT_MAX} queues. Delete a queue first."
                    ),
                ));
            }

            edit.changes.push(AccountConfigChange::Queue { name: name.to_owned(), queue: Some(queue) });
            Ok(())
        })
        .await
    }

    pub async fn change(&self, name: &str, change: &QueueChange) -> Result<(), OpError> {
        let mut condition_values = ConditionValueList::default();
        if let QueueChange::Tag(tags) = change {
            condition_values = condition_values.with_tags(TagOwner::Request, tags);
        } else if let QueueChange::Untag(keys) = change {
            condition_values = condition_values.with(&Key::TagKeys, keys);
        }

        self.commit_edit(condition_values, |sqs, edit| {
            let queue = sqs.apply_change(edit, &sqs.require_authorised_queue(edit.view, name)?, change)?;
            let restrictions = queue.as_ref().map(|queue| restrictions_for_change(queue, change)).unwrap_or_default();
            edit.changes.push(AccountConfigChange::Queue { name: name.to_owned(), queue });
            edit.record_restrictions_if_needed(restrictions)
        })
        .await
    }

    /// Returns the names of the queues with this prefix, in order.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, OpError> {
        access::authorise(
            self.node,
            self.caller,
            self.action,
            MessagingResource::from_name(MessagingService::Sqs, "*"),
        )?;
        let queues = self.client_visible_queues(&self.node.linearizable_view(self.caller).await?)?;
        Ok(queues.into_iter().map(|queue| queue.name).filter(|name| name.starts_with(prefix)).collect())
    }

    fn apply_change(
        &self,
        edit: &IdentityEdit<'_>,
        old_queue: &Queue,
        change: &QueueChange,
    ) -> Result<Option<Queue>, OpError> {
        let mut queue = old_queue.clone();
        match change {
            QueueChange::Delete => return Ok(None),
            QueueChange::Purge => queue.id = QueueId(edit.rng.u64()),
            QueueChange::SetAttributes(attributes) => self.set_attributes(edit.view, &mut queue, attributes)?,
            QueueChange::Tag(tags) => add_tags(&mut queue, tags)?,
            QueueChange::Untag(keys) => remove_tags(&mut queue.tags, keys),
            QueueChange::AddPermission { label, accounts, actions } => {
                access::add_permission(
                    MessagingService::Sqs,
                    &self.arn(&queue.name),
                    &mut queue.attributes,
                    AddPermissionParams { label, accounts, actions },
                )?;
            }
            QueueChange::RemovePermission(label) => {
                access::remove_permission(MessagingService::Sqs, &mut queue.attributes, label)?
            }
        }

        if queue.redrive_policy != old_queue.redrive_policy {
            self.check_dead_letter_queue(edit.view, &queue)?;
        }
        if settable_attributes(&queue) != settable_attributes(old_queue) {
            queue.modified_at = edit.now;
        }
        Ok(Some(queue))
    }

    /// Commits the changes that `add_changes` adds to the edit. `condition_values` are additional values for the
    /// condition keys of policies. `add_changes` is skipped for a retry whose outcome is already recorded, because the
    /// first attempt may have deleted the queue or changed its policy.
    async fn commit_edit(
        &self,
        condition_values: ConditionValueList,
        add_changes: impl Fn(&SqsOps<'_>, &mut IdentityEdit<'_>) -> Result<(), OpError>,
    ) -> Result<(), OpError> {
        let sqs = SqsOps { caller: &self.caller.with_condition_values(condition_values), ..*self };
        identities::commit_edit(sqs.node, sqs.caller, |edit| {
            if edit.was_already_executed { Ok(()) } else { add_changes(&sqs, edit) }
        })
        .await
    }
}

fn restrictions_for_change(queue: &Queue, change: &QueueChange) -> Vec<Restriction> {
    let resource = format!("queue {}", queue.name);
    match change {
        QueueChange::Tag(tags) => request_restrictions::for_tags_set(&resource, tags),
        QueueChange::Untag(keys) => request_restrictions::for_tags_removed(&resource, keys),
        QueueChange::SetAttributes(attributes) => {
            let policy = queue.attributes.iter().find(|(name, _)| name == "Policy").map(|(_, text)| text.as_str());
            let dead_letter_queue = queue.redrive_policy.as_ref().map(|policy| policy.dead_letter_queue.as_str());
            let restrictions = attributes.iter().flat_map(|(name, value)| match name.as_str() {
                "Policy" => request_restrictions::for_queue_policy_set(&resource, policy.unwrap_or_default()),
                "RedrivePolicy" => {
                    request_restrictions::for_dead_letter_queue_set(resource.clone(), None, dead_letter_queue)
                }
                "MessageRetentionPeriod" => {
                    request_restrictions::for_value_set(&format!("{resource} retention"), value)
                }
                REDRIVE_ALLOW_POLICY_ATTRIBUTE if !value.is_empty() => {
                    request_restrictions::for_value_set(&resource, value)
                }
                _ => Vec::new(),
            });

            restrictions.collect()
        }
        QueueChange::Delete
        | QueueChange::Purge
        | QueueChange::AddPermission { .. }
        | QueueChange::RemovePermission(_) => Vec::new(),
    }
}

fn add_tags(queue: &mut Queue, tags: &Tags) -> Result<(), OpError> {
    for (key, value) in tags {
        if key.to_ascii_lowercase().starts_with("aws:")
            || first_forbidden_character(key).or(first_forbidden_character(value)).is_some()
        {
            return Err(invalid_parameter(format!(
                "The tag {key:?} has a control character or the reserved prefix aws:."
            )));
        }
    }

    let old_tags = queue.tags.clone();
    merge_tags(&mut queue.tags, tags.clone());
    check_tags(&old_tags, &queue.tags).map_err(|error| invalid_parameter(error.to_string()))
}

/// Checks that an existing queue has the requested settings. Policies are compared as JSON, so their formatting does
/// not matter.
fn check_same_settings(existing: &Queue, requested: &Queue) -> Result<(), OpError> {
    let parse_json = |text: &String| serde_json::from_str(text).unwrap_or_else(|_| Value::from(text.as_str()));
    let existing = settable_attributes(existing);
    let requested = settable_attributes(requested);
    match existing
        .keys()
        .chain(requested.keys())
        .find(|name| existing.get(*name).map(parse_json) != requested.get(*name).map(parse_json))
    {
        Some(name) => Err(sqs_error(
            "QueueNameExists",
            format!("The queue already exists with a different {name}. Use SetQueueAttributes to change it."),
        )),
        None => Ok(()),
    }
}
