//! Stops the timers that destroy data when an account returns to an earlier state.
//!
//! That state may have a lifecycle rule which its tenant has since removed, or a key deletion which the tenant has since cancelled.

use super::{Decision, buckets, draft::Draft, identities, queues, usage};
use crate::{
    command::{BucketChange, Refusal},
    copy,
    encryption::NamedKeyId,
    format::V15,
    keys,
    lifecycle::{Lifecycle, Rule},
    named_key::KeyState,
    record::{BucketId, Object},
    restrictions::{Item, ItemKind, Paused},
    unsent,
    version::Versioning,
};
use bulkhead_model::AccountId;
use std::{collections::BTreeSet, time::Duration};

/// Pauses or restarts all timers of an account that may lack its last changes.
pub(super) fn hold_all(draft: &mut Draft<'_>, account: AccountId, day_ms: u64) -> Decision<()> {
    queues::restart_retention(draft, account)?;
    if draft.cell_format >= V15 {
        queues::redrive::cancel_all(draft, account)?;
    }
    pause_all(draft, account)?;
    restart_key_deletions(draft, account, day_ms)
}

/// Pauses the lifecycle rules and the key deletions of an account.
pub(super) fn pause_all(draft: &mut Draft<'_>, account: AccountId) -> Decision<()> {
    pause_rules(draft, account)?;
    pause_key_deletions(draft, account)
}

pub(super) fn pause_key_deletions(draft: &mut Draft<'_>, account: AccountId) -> Decision<()> {
    keys::named_keys::ids(draft.view(), account)?.into_iter().try_for_each(|id| pause_key_deletion(draft, account, id))
}

/// The tenant may have thought that the key was unused while this object was missing.
pub(super) fn pause_deletion_of_key(draft: &mut Draft<'_>, account: AccountId, object: &Object) -> Decision<()> {
    object.named_key().map_or(Ok(()), |id| pause_key_deletion(draft, account, id))
}

fn pause_key_deletion(draft: &mut Draft<'_>, account: AccountId, id: NamedKeyId) -> Decision<()> {
    let state = draft.get(&keys::named_keys::key(account, id))?.map(|key| key.state);
    if draft.cell_format >= V15 && matches!(state, Some(KeyState::PendingDeletion(_))) {
        let item = Item::new(ItemKind::KeyDeletion, id.0);
        draft.put(keys::restrictions::paused(account, &item), &Paused(item));
    }
    Ok(())
}

/// Starts the waiting period again for each named key that is pending deletion. No deletion becomes earlier.
pub(super) fn restart_key_deletions(draft: &mut Draft<'_>, account: AccountId, day_ms: u64) -> Decision<()> {
    let mut has_changed = false;
    for id in keys::named_keys::ids(draft.view(), account)? {
        let row = keys::named_keys::key(account, id);
        let Some(mut key) = draft.get(&row)? else { continue };
        let KeyState::PendingDeletion(deletion) = &mut key.state else { continue };
        let period = Duration::from_millis(day_ms.saturating_mul(deletion.days.into()));
        deletion.at = deletion.at.max(draft.time().plus(period));
        draft.put(row, &key);
        has_changed = true;
    }
    if has_changed {
        identities::next_revision(draft, account)?;
    }
    Ok(())
}

/// Pauses every enabled lifecycle rule of an account.
pub(super) fn pause_rules(draft: &mut Draft<'_>, account: AccountId) -> Decision<()> {
    copy::buckets(draft.view(), account)?.into_iter().try_for_each(|(_, bucket)| pause_rules_of(draft, bucket.id))
}

pub(super) fn pause_rules_of(draft: &mut Draft<'_>, bucket: BucketId) -> Decision<()> {
    let Some(lifecycle) = draft.get(&keys::buckets::lifecycle(bucket))? else { return Ok(()) };
    let paused = lifecycle.revived(None);
    set_rules(draft, bucket, Lifecycle { paused, ..lifecycle })
}

/// Accompanies a write of a rewind or a restore, which makes a version noncurrent.
pub(super) fn pause_expiry_of_history(draft: &mut Draft<'_>, bucket: BucketId) -> Decision<()> {
    if usage::bucket(draft, bucket)?.mode.versioning == Versioning::Never {
        return Ok(());
    }
    pause_selected_rules(draft, bucket, |rule| rule.noncurrent.is_some())
}

/// Writes nothing if the rules are already paused, so it can be called for each object that comes back.
pub(super) fn pause_selected_rules(
    draft: &mut Draft<'_>,
    bucket: BucketId,
    is_selected: fn(&Rule) -> bool,
) -> Decision<()> {
    let Some(lifecycle) = draft.get(&keys::buckets::lifecycle(bucket))? else { return Ok(()) };
    let selected = lifecycle.rules.iter().filter(|rule| rule.is_enabled && is_selected(rule));
    let paused = BTreeSet::from_iter(selected.map(|rule| rule.id.clone()).chain(lifecycle.paused.clone()));
    if draft.cell_format < V15 || paused == lifecycle.paused {
        return Ok(());
    }
    set_rules(draft, bucket, Lifecycle { paused, ..lifecycle })
}

/// Resumes the paused rules of an account, or of one of its buckets.
pub(super) fn confirm_rules(draft: &mut Draft<'_>, account: AccountId, only: Option<&str>) -> Decision<()> {
    let mut all = copy::buckets(draft.view(), account)?;
    // Unsent writes expire only if their bucket is named.
    all.retain(|(name, _)| only.map_or(draft.cell_format < V15 || !unsent::is_hidden(name), |only| only == name));
    if only.is_some() && all.is_empty() {
        return Err(Refusal::NoSuchBucket.into());
    }
    for (_, bucket) in all {
        let lifecycle = draft.get(&keys::buckets::lifecycle(bucket.id))?;
        if let Some(lifecycle) = lifecycle.filter(|lifecycle| !lifecycle.paused.is_empty()) {
            set_rules(draft, bucket.id, Lifecycle { paused: BTreeSet::new(), ..lifecycle })?;
        }
    }
    Ok(())
}

/// Stores a configuration under a new revision, so that deletions which were planned under the previous one are ignored.
pub(super) fn set_rules(draft: &mut Draft<'_>, bucket: BucketId, lifecycle: Lifecycle) -> Decision<()> {
    let Lifecycle { rules, minimum, paused, .. } = lifecycle;
    buckets::change(draft, bucket, BucketChange::Lifecycle { rules, minimum })?;
    let row = keys::buckets::lifecycle(bucket);
    if let Some(stored) = draft.get(&row)? {
        draft.put(row, &Lifecycle { paused, ..stored });
    }
    Ok(())
}
