//! Pauses lifecycle rules and scheduled deletions of KMS keys when an account returns to an earlier state, because they
//! destroy data.
//!
//! The earlier state may have a lifecycle rule that the tenant has since removed, or a key deletion that the tenant has
//! since cancelled.

use super::{ApplyResult, buckets, identities, queues, transaction::Transaction, usage};
use crate::{
    account_scan,
    command::{BucketChange, Rejection},
    encryption::NamedKeyId,
    format::V15,
    keys,
    lifecycle::{Lifecycle, LifecycleRule},
    named_key::KeyState,
    record::{BucketId, Object},
    restrictions::{ConfigItem, ConfigItemKind, PausedItem},
    unsent,
    version::Versioning,
};
use bulkhead_model::AccountId;
use std::{collections::BTreeSet, time::Duration};

/// Pauses the lifecycle rules and key deletions of an account that may be missing its latest changes. Also restarts the
/// retention of queued messages and the waiting periods of key deletions, and cancels SQS redrives, which move messages
/// out of dead-letter queues.
pub(super) fn pause_deletions_and_reset_timers(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    day_length_ms: u64,
) -> ApplyResult<()> {
    queues::restart_retention(transaction, account)?;
    if transaction.cell_format >= V15 {
        queues::redrive::cancel_all(transaction, account)?;
    }
    pause_all_deletions(transaction, account)?;
    restart_key_deletion_timers(transaction, account, day_length_ms)
}

/// Pauses the lifecycle rules and the key deletions of an account.
pub(super) fn pause_all_deletions(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    pause_lifecycle_rules(transaction, account)?;
    pause_key_deletions(transaction, account)
}

pub(super) fn pause_key_deletions(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    keys::named_keys::ids(transaction.view_before_command(), account)?
        .into_iter()
        .try_for_each(|id| pause_key_deletion(transaction, account, id))
}

/// Pauses the deletion of the object's KMS key. The tenant may have considered the key unused while this object was
/// missing.
pub(super) fn pause_key_deletion_for_object(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    object: &Object,
) -> ApplyResult<()> {
    object.named_key_id().map_or(Ok(()), |id| pause_key_deletion(transaction, account, id))
}

fn pause_key_deletion(transaction: &mut Transaction<'_>, account: AccountId, id: NamedKeyId) -> ApplyResult<()> {
    let state = transaction.get(&keys::named_keys::key(account, id))?.map(|key| key.state);
    if transaction.cell_format >= V15 && matches!(state, Some(KeyState::PendingDeletion(_))) {
        let item = ConfigItem::new(ConfigItemKind::KeyDeletion, id.0);
        transaction.put(keys::restrictions::paused_item(account, &item), &PausedItem(item));
    }
    Ok(())
}

/// Restarts the waiting period of each KMS key that is pending deletion. No deletion is moved to an earlier time.
pub(super) fn restart_key_deletion_timers(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    day_length_ms: u64,
) -> ApplyResult<()> {
    let mut has_changed = false;
    for id in keys::named_keys::ids(transaction.view_before_command(), account)? {
        let row = keys::named_keys::key(account, id);
        let Some(mut key) = transaction.get(&row)? else { continue };
        let KeyState::PendingDeletion(deletion) = &mut key.state else { continue };
        let period = Duration::from_millis(day_length_ms.saturating_mul(deletion.waiting_period_days.into()));
        deletion.waiting_period_ends_at = deletion.waiting_period_ends_at.max(transaction.time().plus(period));
        transaction.put(row, &key);
        has_changed = true;
    }

    if has_changed {
        identities::increment_config_revision(transaction, account)?;
    }
    Ok(())
}

/// Pauses every enabled lifecycle rule of an account.
pub(super) fn pause_lifecycle_rules(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    account_scan::buckets(transaction.view_before_command(), account)?
        .into_iter()
        .try_for_each(|(_, bucket)| pause_bucket_lifecycle_rules(transaction, bucket.id))
}

pub(super) fn pause_bucket_lifecycle_rules(transaction: &mut Transaction<'_>, bucket: BucketId) -> ApplyResult<()> {
    let Some(lifecycle) = transaction.get(&keys::buckets::lifecycle(bucket))? else { return Ok(()) };
    let paused_rule_ids = lifecycle.newly_active_rules(None);
    set_lifecycle_rules(transaction, bucket, Lifecycle { paused_rule_ids, ..lifecycle })
}

/// Pauses the rules that expire noncurrent versions. Called when a rewind or restore makes a version noncurrent.
pub(super) fn pause_noncurrent_expiry(transaction: &mut Transaction<'_>, bucket: BucketId) -> ApplyResult<()> {
    if usage::load_bucket_state(transaction, bucket)?.mode.versioning == Versioning::Never {
        return Ok(());
    }
    pause_selected_lifecycle_rules(transaction, bucket, |rule| rule.noncurrent_expiration.is_some())
}

/// Pauses the selected rules. Writes nothing if they are already paused, so it can be called for each restored object.
pub(super) fn pause_selected_lifecycle_rules(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    is_selected: fn(&LifecycleRule) -> bool,
) -> ApplyResult<()> {
    let Some(lifecycle) = transaction.get(&keys::buckets::lifecycle(bucket))? else { return Ok(()) };
    let selected_rules = lifecycle.rules.iter().filter(|rule| rule.is_enabled && is_selected(rule));
    let paused_rule_ids =
        BTreeSet::from_iter(selected_rules.map(|rule| rule.id.clone()).chain(lifecycle.paused_rule_ids.clone()));
    if transaction.cell_format < V15 || paused_rule_ids == lifecycle.paused_rule_ids {
        return Ok(());
    }
    set_lifecycle_rules(transaction, bucket, Lifecycle { paused_rule_ids, ..lifecycle })
}

/// Resumes the paused rules of an account, or of one of its buckets.
pub(crate) fn resume_lifecycle_rules(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    only_bucket: Option<&str>,
) -> ApplyResult<()> {
    let mut selected_buckets = account_scan::buckets(transaction.view_before_command(), account)?;
    // Skip the hidden bucket that stores unsent writes from a failover, unless it is specified explicitly. Its
    // lifecycle rule would expire those writes.
    selected_buckets.retain(|(name, _)| {
        only_bucket
            .map_or(transaction.cell_format < V15 || !unsent::is_hidden_bucket(name), |only_bucket| only_bucket == name)
    });
    if only_bucket.is_some() && selected_buckets.is_empty() {
        return Err(Rejection::NoSuchBucket.into());
    }

    for (_, bucket) in selected_buckets {
        let lifecycle = transaction.get(&keys::buckets::lifecycle(bucket.id))?;
        if let Some(lifecycle) = lifecycle.filter(|lifecycle| !lifecycle.paused_rule_ids.is_empty()) {
            set_lifecycle_rules(transaction, bucket.id, Lifecycle { paused_rule_ids: BTreeSet::new(), ..lifecycle })?;
        }
    }

    Ok(())
}

/// Stores a lifecycle configuration under a new revision, so that deletions which were planned under the previous
/// revision are ignored.
pub(super) fn set_lifecycle_rules(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    lifecycle: Lifecycle,
) -> ApplyResult<()> {
    let Lifecycle { rules, transition_min_size, paused_rule_ids, .. } = lifecycle;
    buckets::change(transaction, bucket, BucketChange::Lifecycle { rules, transition_min_size })?;
    let row = keys::buckets::lifecycle(bucket);
    if let Some(stored_lifecycle) = transaction.get(&row)? {
        transaction.put(row, &Lifecycle { paused_rule_ids, ..stored_lifecycle });
    }
    Ok(())
}
