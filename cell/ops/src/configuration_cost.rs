//! Charges an account for the work that its policies and rules cause in the index, which cannot charge anybody itself.

use super::{Caller, NodeContext, OpError, identities::aws_managed, queues::access::POLICY_ATTRIBUTE};
use bulkhead_cell_index::{
    command::{BucketChange, Command},
    format::{self, Record},
    identity::{AccountConfigChange, Identity, ManagedPolicy},
    keys::{self, Row},
    record::Bucket,
    version::{Tags, Versioning},
    view::IndexView,
};
use bulkhead_cell_limits::STEPS_PER_DOCUMENT_BYTE;
use bulkhead_raft_store::StateReader;

/// Charges for comparing new notification or replication rules with the previous ones, or for decoding the bucket's
/// rules and testing them against each key that the command writes.
pub(super) fn charge_bucket_command(
    node: &NodeContext,
    caller: &Caller,
    bucket: &Bucket,
    command: &Command,
) -> Result<(), OpError> {
    if !command.can_produce_events() && !matches!(command, Command::ChangeBucket { .. }) {
        return Ok(());
    }

    let view = node.index.local_view();
    let notification_bytes = stored_bytes(&view, &keys::buckets::notifications(bucket.id))?;
    let replication_bytes = match bucket.mode.versioning {
        Versioning::Enabled => stored_bytes(&view, &keys::buckets::replication(bucket.id))?,
        Versioning::Never | Versioning::Suspended => 0,
    };

    if let Command::ChangeBucket { change: BucketChange::Notifications { rules, .. }, .. } = command {
        caller.charge_comparison(format::encode(rules).len(), notification_bytes);
    } else if let Command::ChangeBucket { change: BucketChange::Replication(Some(rules)), .. } = command {
        caller.charge_comparison(format::encode(rules).len(), replication_bytes);
    }

    let key_count = if let Command::DeleteObjects { objects, .. } = command { objects.len() as u64 } else { 1 };
    caller.charge_steps((notification_bytes + replication_bytes) as u64 * (STEPS_PER_DOCUMENT_BYTE + key_count));
    Ok(())
}

fn stored_bytes<T: Record>(view: &IndexView, row: &Row<T>) -> Result<usize, OpError> {
    Ok(view.reader().get(row.family, &row.key)?.map_or(0, |value| value.len()))
}

/// Charges for comparing the changed policies of identities, KMS keys, queues and topics with the previous ones.
pub(super) fn charge_account_changes(
    view: &IndexView,
    caller: &Caller,
    changes: &[AccountConfigChange],
) -> Result<(), OpError> {
    let account = caller.account;
    for change in changes {
        match change {
            AccountConfigChange::Identity { kind, name, identity } => {
                let previous = view.identity(account, *kind, name)?;
                charge_changed(caller, identity.as_ref(), previous.as_ref(), inline_policies);
            }
            AccountConfigChange::Policy { name, policy } => {
                let previous = aws_managed::find_managed_policy(view, account, name)?;
                charge_changed(caller, policy.as_ref(), previous.as_ref(), default_version);
            }
            AccountConfigChange::NamedKey { id, key } => {
                let previous = keys::named_keys::key(account, *id).get(view.reader())?;
                charge_changed(caller, key.as_ref(), previous.as_ref(), |key| vec![key.policy.as_str()]);
            }
            AccountConfigChange::Queue { name, queue } => {
                let previous = keys::queues::queue(account, name).get(view.reader())?;
                charge_changed(caller, queue.as_ref(), previous.as_ref(), |queue| policy_attribute(&queue.attributes));
            }
            AccountConfigChange::Topic { name, topic } => {
                let previous = keys::queues::topic(account, name).get(view.reader())?;
                charge_changed(caller, topic.as_ref(), previous.as_ref(), |topic| policy_attribute(&topic.attributes));
            }
            AccountConfigChange::AccessKey { .. }
            | AccountConfigChange::Provider { .. }
            | AccountConfigChange::Alias { .. }
            | AccountConfigChange::RevokeSession(_)
            | AccountConfigChange::RevokeSessionAndShareLinks(_)
            | AccountConfigChange::AddRestrictions(_) => {}
        }
    }
    Ok(())
}

fn charge_changed<T>(caller: &Caller, new: Option<&T>, previous: Option<&T>, policies_of: fn(&T) -> Vec<&str>) {
    let [new, previous] = [new, previous].map(|row| row.map(policies_of).unwrap_or_default());
    if new != previous {
        let [new_bytes, previous_bytes] = [new, previous].map(|policies| policies.into_iter().map(str::len).sum());
        caller.charge_comparison(new_bytes, previous_bytes);
    }
}

fn inline_policies(identity: &Identity) -> Vec<&str> {
    identity.inline_policies.iter().map(|policy| policy.document.as_str()).collect()
}

fn default_version(policy: &ManagedPolicy) -> Vec<&str> {
    let versions = policy.versions.iter().filter(|version| version.number == policy.default_version);
    versions.map(|version| version.document.as_str()).collect()
}

fn policy_attribute(attributes: &Tags) -> Vec<&str> {
    attributes.iter().filter(|(name, _)| name == POLICY_ATTRIBUTE).map(|(_, policy)| policy.as_str()).collect()
}
