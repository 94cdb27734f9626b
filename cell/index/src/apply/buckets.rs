//! Creates, changes and deletes buckets. A name is used only under a claim from the control plane, and returned through the outbox.

use super::{Decision, draft::Draft, events, feeds, metering, moves, tombstones, usage};
use crate::{
    access::{BucketAccess, Cors, Ownership},
    bookkeeping::{BucketState, DeletedBucket, Fence, OutboxMessage},
    command::{BucketChange, Done, ModeConflict, Refusal},
    encryption::BucketEncryption,
    keys::{self, tags::BucketTag},
    lifecycle::Lifecycle,
    metering::Meter,
    record::{Bucket, BucketId, Usage},
    sharing::Deduplication,
    version::{BucketMode, BucketTags, ObjectLock, Tags, Versioning},
};
use bulkhead_cell_limits::{BUCKET_TAGS_MAX, BUCKETS_PER_ACCOUNT_MAX};
use bulkhead_model::{AccountId, ClaimId, fence, tombstone::Deleted};
use std::collections::BTreeSet;

/// Creates a bucket under a claim that is not fenced.
pub(super) fn create(
    draft: &mut Draft<'_>,
    name: String,
    owner: AccountId,
    claim: ClaimId,
    location: Option<String>,
    changes: Vec<BucketChange>,
) -> Decision {
    let totals = draft.get(&keys::accounts::totals(owner))?.ok_or(Refusal::NoSuchAccount)?;
    match draft.get(&keys::buckets::by_name(&name))? {
        Some(bucket) if bucket.owner == owner => return Err(Refusal::BucketAlreadyOwnedByYou.into()),
        Some(bucket) => evict(draft, &bucket, claim)?,
        None => {}
    }
    let fence = draft.get(&keys::buckets::fence(&name))?.map(|fence| fence.claim);
    let before_move = draft.get(&keys::meta::residence(owner))?.map(|residence| residence.claims);
    if !fence::admits(fence.max(before_move), claim) {
        return Err(Refusal::ClaimFenced.into());
    }
    let quota = draft.get(&keys::accounts::settings(owner))?.and_then(|settings| settings.buckets);
    let max = quota.unwrap_or(BUCKETS_PER_ACCOUNT_MAX).min(BUCKETS_PER_ACCOUNT_MAX);
    if totals.buckets >= max {
        return Err(Refusal::TooManyBuckets { used: totals.buckets, max }.into());
    }
    let id = BucketId(0);
    let mode = BucketMode::default();
    let encryption = BucketEncryption::default();
    let id = add(draft, name, Bucket { id, owner, created: draft.time(), claim, location, mode, encryption })?;
    for change in changes {
        self::change(draft, id, change)?;
    }
    Ok(Done::BucketCreated { bucket: id })
}

/// Discards another account's bucket for a new one of its name, if it is part of a copy. The newer claim proves that the bucket itself was deleted.
pub(super) fn evict(draft: &mut Draft<'_>, bucket: &Bucket, claim: ClaimId) -> Decision<()> {
    if bucket.claim >= claim || !moves::is_withheld(draft, bucket.owner)? {
        return Err(Refusal::BucketAlreadyExists.into());
    }
    discard(draft, bucket.id)
}

/// Adds a bucket, whatever its id, and returns the one that it got.
pub(super) fn add(draft: &mut Draft<'_>, name: String, bucket: Bucket) -> Decision<BucketId> {
    let owner = bucket.owner;
    let mode = bucket.mode;
    let has_default_key = bucket.encryption.has_default_key();
    let mut totals = draft.get(&keys::accounts::totals(owner))?.ok_or(Refusal::NoSuchAccount)?;
    draft.cell.last_bucket += 1;
    let id = BucketId(draft.cell.last_bucket);
    draft.put(keys::buckets::by_name(&name), &Bucket { id, ..bucket });
    draft.put(keys::buckets::by_owner(owner, &name), &());
    draft.put(
        keys::buckets::state(id),
        &BucketState {
            owner,
            name,
            usage: Usage::default(),
            uploads: 0,
            mode,
            last_version: 0,
            last_lifecycle: 0,
            metered: Meter::default(),
            has_default_key,
            metered_as: None,
        },
    );
    feeds::begin_digest(draft, owner, id)?;
    totals.buckets += 1;
    draft.put(keys::accounts::totals(owner), &totals);
    draft.cell.buckets += u64::from(owner != AccountId::PROBE);
    Ok(id)
}

/// Changes a setting of a bucket.
pub(super) fn change(draft: &mut Draft<'_>, id: BucketId, change: BucketChange) -> Decision {
    let mut state = usage::bucket(draft, id)?;
    let by_name = keys::buckets::by_name(&state.name);
    let mut bucket = draft.get(&by_name)?.ok_or(Refusal::NoSuchBucket)?;
    let mode = &mut state.mode;
    match change {
        BucketChange::Versioning { enabled: true } => mode.versioning = Versioning::Enabled,
        BucketChange::Versioning { enabled: false } if mode.object_lock.is_some() => {
            return Err(Refusal::BucketMode(ModeConflict::SuspendedUnderLock).into());
        }
        BucketChange::Versioning { enabled: false } => mode.versioning = Versioning::Suspended,
        BucketChange::ObjectLock { .. } if mode.versioning != Versioning::Enabled => {
            return Err(Refusal::BucketMode(ModeConflict::LockWithoutVersioning).into());
        }
        BucketChange::ObjectLock { default } => mode.object_lock = Some(ObjectLock { default }),
        BucketChange::Tags(tags) => set_tags(draft, id, tags),
        BucketChange::MergeTags { put, remove } => merge_tags(draft, id, put, &remove)?,
        BucketChange::Lifecycle { rules, minimum } => {
            mode.has_lifecycle = !rules.is_empty();
            state.last_lifecycle += 1;
            draft.delete(keys::buckets::report(id));
            if rules.is_empty() {
                draft.delete(keys::buckets::lifecycle(id));
            } else {
                let lifecycle = Lifecycle { revision: state.last_lifecycle, rules, minimum, paused: BTreeSet::new() };
                draft.put(keys::buckets::lifecycle(id), &lifecycle);
            }
        }
        BucketChange::Policy(policy) => set_access(draft, id, |access| access.policy = policy)?,
        BucketChange::PublicAccessBlock(block) => set_access(draft, id, |access| access.block = block)?,
        BucketChange::OwnershipControls(has) => set_access(draft, id, |access| {
            access.has_ownership_controls = has;
            access.ownership = Ownership::Enforced;
        })?,
        BucketChange::Ownership(ownership) => set_access(draft, id, |access| {
            access.has_ownership_controls = true;
            access.ownership = ownership;
        })?,
        BucketChange::Acl(grants) => set_access(draft, id, |access| access.grants = grants)?,
        BucketChange::SuspendAcceleration => set_access(draft, id, |access| access.is_acceleration_suspended = true)?,
        BucketChange::Cors(rules) if rules.is_empty() => draft.delete(keys::buckets::cors(id)),
        BucketChange::Cors(rules) => draft.put(keys::buckets::cors(id), &Cors(rules)),
        BucketChange::Logging(None) => draft.delete(keys::buckets::logging(id)),
        BucketChange::Logging(Some(logging)) => draft.put(keys::buckets::logging(id), &logging),
        BucketChange::Replication(None) => draft.delete(keys::buckets::replication(id)),
        BucketChange::Replication(Some(rules)) => draft.put(keys::buckets::replication(id), &rules),
        BucketChange::Notifications { rules, sends_test } => {
            events::set_rules(draft, (id, &state), &rules, sends_test)?
        }
        BucketChange::Deduplication { enabled: false } => draft.delete(keys::buckets::deduplication(id)),
        BucketChange::Deduplication { enabled: true } => draft.put(keys::buckets::deduplication(id), &Deduplication),
        BucketChange::Website(None) => draft.delete(keys::buckets::website(id)),
        BucketChange::Website(Some(website)) => draft.put(keys::buckets::website(id), &website),
        BucketChange::Encryption { default, allows_customer_keys } => {
            let before = bucket.encryption;
            bucket.encryption = BucketEncryption {
                default: default.unwrap_or(before.default),
                allows_customer_keys: allows_customer_keys.unwrap_or(before.allows_customer_keys),
            };
            state.has_default_key = bucket.encryption.has_default_key();
        }
    }
    draft.put(by_name, &Bucket { mode: state.mode, ..bucket });
    draft.put(keys::buckets::state(id), &state);
    Ok(Done::Ok)
}

fn merge_tags(draft: &mut Draft<'_>, id: BucketId, put: Tags, remove: &[String]) -> Decision<()> {
    let mut tags = draft.get(&keys::buckets::tags(id))?.unwrap_or_default().0;
    let before = tags.len();
    tags.retain(|(key, _)| !remove.contains(key) && put.iter().all(|(other, _)| other != key));
    if draft.cell_format >= crate::format::V15 {
        let stated = || remove.iter().chain(put.iter().map(|(key, _)| key));
        tags.retain(|(stored, _)| !stated().any(|key| bulkhead_policy::earlier::replaces(key, stored)));
    }
    tags.extend(put);
    let count = tags.len() as u64;
    let max = BUCKET_TAGS_MAX as u64;
    // A recovery can add tags beyond the limit.
    if count > max && tags.len() > before {
        return Err(Refusal::TooManyTags { tags: count, max }.into());
    }
    set_tags(draft, id, tags);
    Ok(())
}

fn set_tags(draft: &mut Draft<'_>, bucket: BucketId, tags: Tags) {
    let row = keys::buckets::tags(bucket);
    if tags.is_empty() { draft.delete(row) } else { draft.put(row, &BucketTags(tags)) }
}

fn set_access(draft: &mut Draft<'_>, bucket: BucketId, change: impl FnOnce(&mut BucketAccess)) -> Decision<()> {
    let row = keys::buckets::access(bucket);
    let mut access = draft.get(&row)?.unwrap_or_default();
    change(&mut access);
    if access == BucketAccess::default() {
        draft.delete(row)
    } else {
        draft.put(row, &access)
    }
    Ok(())
}

/// Deletes a bucket that has no objects. Uploads in progress do not prevent it: their bytes leave the account's usage now, and the commands
/// that follow delete their rows, a few each ([`super::dropped`]).
///
/// Fences the claim, so that a repetition of the old `CreateBucket` cannot create the bucket again after its name was given to another.
pub(super) fn delete(draft: &mut Draft<'_>, id: BucketId, name: &str) -> Decision {
    let bucket = draft.get(&keys::buckets::by_name(name))?.filter(|bucket| bucket.id == id);
    let bucket = bucket.ok_or(Refusal::NoSuchBucket)?;
    let state = usage::bucket(draft, bucket.id)?;
    if state.usage.objects > 0 {
        return Err(Refusal::BucketNotEmpty.into());
    }
    metering::end(draft, bucket.id, &state)?;
    remove(draft, bucket.id, &state)?;
    tombstones::add(draft, bucket.owner, Deleted::Bucket { name: name.to_owned(), claim: bucket.claim })?;
    // This never lowers the fence: the bucket's claim was above it, and no claim is fenced while its bucket exists.
    draft.put(keys::buckets::fence(name), &Fence { claim: bucket.claim });
    draft.cell.last_message += 1;
    let message = OutboxMessage::ReleaseName { name: name.to_owned(), claim: bucket.claim };
    draft.put(keys::outbox::row(draft.cell.last_message), &message);
    Ok(Done::BucketDeleted)
}

/// Deletes a bucket of a copy with all that is in it. Its name stays claimed.
pub(super) fn discard(draft: &mut Draft<'_>, id: BucketId) -> Decision<()> {
    let state = usage::bucket(draft, id)?;
    remove(draft, id, &state)
}

/// Deletes a bucket's own rows, and leaves those in it to the commands that follow.
fn remove(draft: &mut Draft<'_>, id: BucketId, state: &BucketState) -> Decision<()> {
    let has_objects = state.usage.objects > 0;
    // A copy may have parts whose upload is gone already.
    if has_objects || state.uploads > 0 || state.metered_as.is_some() {
        draft.put(keys::meta::dropped(id), &DeletedBucket { has_objects, ..DeletedBucket::default() });
        draft.cell.dropped += 1;
    }
    usage::forget_bucket(draft, state)?;
    for kind in keys::buckets::settings() {
        let key = keys::buckets::setting(kind, id, &state.name);
        // Builds before format 13 do not know the later kinds, and all builds must make the same mutations.
        if (kind as u8) < BucketTag::Replication as u8 || draft.now(keys::buckets::FAMILY, &key)?.is_some() {
            draft.delete_at(keys::buckets::FAMILY, key);
        }
    }
    draft.delete(keys::buckets::by_owner(state.owner, &state.name));
    draft.delete(keys::buckets::state(id));
    draft.delete(keys::buckets::report(id));
    draft.delete(keys::buckets::digest(id));
    Ok(())
}
