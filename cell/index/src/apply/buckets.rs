//! Creates, changes and deletes buckets. A bucket name can be used only with a claim, a numbered reservation from the
//! control plane. When a bucket is deleted, a message that releases its name is queued in the outbox, the cell's table
//! of messages for the control plane.

use super::{ApplyResult, events, feeds, metering, moves, tombstones, transaction::Transaction, usage};
use crate::{
    access::{BucketAccess, CorsConfig, ObjectOwnership},
    bookkeeping::{BucketState, ClaimFence, DeletedBucket, OutboxMessage},
    bucket_options::SetOption,
    command::{BucketChange, BucketModeConflict, CommandResponse, Rejection},
    encryption::BucketEncryption,
    keys::{self, row_types::BucketRowType},
    lifecycle::Lifecycle,
    record::{Bucket, BucketId, BucketQuotaRecord},
    sharing::DeduplicationEnabled,
    version::{BucketMode, BucketTags, ObjectLockConfig, Tags, Versioning},
};
use bulkhead_cell_limits::{BUCKET_TAGS_MAX, BUCKETS_PER_ACCOUNT_MAX};
use bulkhead_model::{AccountId, ClaimId, api::usage::BucketQuota, fence, tagged::Tagged, tombstone::DeletedResource};
use std::collections::BTreeSet;

/// Creates a bucket, unless its claim has been fenced (invalidated).
pub(super) fn create(
    transaction: &mut Transaction<'_>,
    name: String,
    owner: AccountId,
    claim: ClaimId,
    location: Option<String>,
    changes: Vec<BucketChange>,
) -> ApplyResult {
    let totals = transaction.get(&keys::accounts::totals(owner))?.ok_or(Rejection::NoSuchAccount)?;
    match transaction.get(&keys::buckets::by_name(&name))? {
        Some(bucket) if bucket.owner == owner => return Err(Rejection::BucketAlreadyOwnedByYou.into()),
        Some(bucket) => discard_to_free_name(transaction, &bucket, claim)?,
        None => {}
    }

    let fenced_claim = transaction.get(&keys::buckets::claim_fence(&name))?.map(|claim_fence| claim_fence.claim);
    let last_claim_fenced_by_move =
        transaction.get(&keys::meta::move_state(owner))?.map(|move_state| move_state.last_fenced_claim);
    if !fence::allows_claim(fenced_claim.max(last_claim_fenced_by_move), claim) {
        return Err(Rejection::ClaimFenced.into());
    }

    let quota = transaction.get(&keys::accounts::settings(owner))?.and_then(|settings| settings.buckets_max);
    let max = quota.unwrap_or(BUCKETS_PER_ACCOUNT_MAX).min(BUCKETS_PER_ACCOUNT_MAX);
    if totals.bucket_count >= max {
        return Err(Rejection::TooManyBuckets { used: totals.bucket_count, max }.into());
    }

    let placeholder_id = BucketId(0);
    let mode = BucketMode::default();
    let encryption = BucketEncryption::default();
    let id = insert_with_new_id(
        transaction,
        name,
        Bucket {
            id: placeholder_id,
            owner,
            created_at: transaction.time(),
            claim_id: claim,
            location,
            mode,
            encryption,
        },
    )?;
    for change in changes {
        self::change(transaction, id, change)?;
    }
    Ok(CommandResponse::BucketCreated { bucket: id })
}

/// Discards another account's bucket so that a new bucket can take its name. This is allowed only if the cell does not
/// serve that account but merely holds a copy of it, and `claim` is newer than the old bucket's claim. The newer claim
/// proves that the original bucket was deleted.
pub(super) fn discard_to_free_name(
    transaction: &mut Transaction<'_>,
    bucket: &Bucket,
    claim: ClaimId,
) -> ApplyResult<()> {
    if bucket.claim_id >= claim || !moves::is_fenced_or_copy(transaction, bucket.owner)? {
        return Err(Rejection::BucketAlreadyExists.into());
    }
    discard(transaction, bucket.id)
}

/// Adds a bucket under a newly assigned id, ignoring `bucket.id`, and returns the new id.
pub(super) fn insert_with_new_id(
    transaction: &mut Transaction<'_>,
    name: String,
    bucket: Bucket,
) -> ApplyResult<BucketId> {
    let owner = bucket.owner;
    let mode = bucket.mode;
    let has_default_kms_key = bucket.encryption.has_default_kms_key();
    let mut totals = transaction.get(&keys::accounts::totals(owner))?.ok_or(Rejection::NoSuchAccount)?;
    transaction.cell_state.last_bucket_id += 1;

    let id = BucketId(transaction.cell_state.last_bucket_id);
    transaction.put(keys::buckets::by_name(&name), &Bucket { id, ..bucket });
    transaction.put(keys::buckets::by_owner(owner, &name), &());
    transaction
        .put(keys::buckets::state(id), &BucketState { mode, has_default_kms_key, ..BucketState::new(owner, name) });

    feeds::start_digest(transaction, owner, id)?;
    totals.bucket_count += 1;
    transaction.put(keys::accounts::totals(owner), &totals);
    transaction.cell_state.bucket_count += u64::from(owner != AccountId::PROBE);
    Ok(id)
}

/// Changes a setting of a bucket.
pub(super) fn change(transaction: &mut Transaction<'_>, id: BucketId, change: BucketChange) -> ApplyResult {
    let mut state = usage::load_bucket_state(transaction, id)?;
    let name_row = keys::buckets::by_name(&state.name);
    let mut bucket = transaction.get(&name_row)?.ok_or(Rejection::NoSuchBucket)?;
    let mode = &mut state.mode;
    match change {
        BucketChange::Versioning { enabled: true } => mode.versioning = Versioning::Enabled,
        BucketChange::Versioning { enabled: false } if mode.object_lock.is_some() => {
            return Err(Rejection::BucketModeConflict(BucketModeConflict::SuspendVersioningWithObjectLock).into());
        }
        BucketChange::Versioning { enabled: false } => mode.versioning = Versioning::Suspended,
        BucketChange::ObjectLock { .. } if mode.versioning != Versioning::Enabled => {
            return Err(Rejection::BucketModeConflict(BucketModeConflict::LockWithoutVersioning).into());
        }
        BucketChange::ObjectLock { default_retention } => {
            mode.object_lock = Some(ObjectLockConfig { default_retention })
        }
        BucketChange::Tags(tags) => set_tags(transaction, id, tags),
        BucketChange::MergeTags { put, remove } => merge_tags(transaction, id, put, &remove)?,
        BucketChange::Lifecycle { rules, transition_min_size } => {
            mode.has_lifecycle = !rules.is_empty();
            state.last_lifecycle_revision += 1;
            transaction.delete(keys::buckets::lifecycle_report(id));
            if rules.is_empty() {
                transaction.delete(keys::buckets::lifecycle(id));
            } else {
                let lifecycle = Lifecycle {
                    revision: state.last_lifecycle_revision,
                    rules,
                    transition_min_size,
                    paused_rule_ids: BTreeSet::new(),
                };
                transaction.put(keys::buckets::lifecycle(id), &lifecycle);
            }
        }
        BucketChange::Policy(policy) => set_access(transaction, id, |access| access.policy = policy)?,
        BucketChange::PublicAccessBlock(block) => {
            set_access(transaction, id, |access| access.public_access_block = block)?
        }
        BucketChange::OwnershipControls(has_controls) => set_access(transaction, id, |access| {
            access.has_ownership_controls = has_controls;
            access.ownership = ObjectOwnership::BucketOwnerEnforced;
        })?,
        BucketChange::Ownership(ownership) => set_access(transaction, id, |access| {
            access.has_ownership_controls = true;
            access.ownership = ownership;
        })?,
        BucketChange::Acl(grants) => set_access(transaction, id, |access| access.acl_grants = grants)?,
        BucketChange::SuspendAcceleration => {
            set_access(transaction, id, |access| access.is_acceleration_suspended = true)?
        }
        BucketChange::Cors(rules) if rules.is_empty() => transaction.delete(keys::buckets::cors(id)),
        BucketChange::Cors(rules) => transaction.put(keys::buckets::cors(id), &CorsConfig(rules)),
        BucketChange::Logging(None) => transaction.delete(keys::buckets::logging(id)),
        BucketChange::Logging(Some(logging)) => transaction.put(keys::buckets::logging(id), &logging),
        BucketChange::Replication(None) => transaction.delete(keys::buckets::replication(id)),
        BucketChange::Replication(Some(rules)) => transaction.put(keys::buckets::replication(id), &rules),
        BucketChange::Notifications { rules, sends_test_event } => {
            events::set_rules(transaction, (id, &state), &rules, sends_test_event)?
        }
        BucketChange::Deduplication { enabled: false } => transaction.delete(keys::buckets::deduplication(id)),
        BucketChange::Deduplication { enabled: true } => {
            transaction.put(keys::buckets::deduplication(id), &DeduplicationEnabled)
        }
        BucketChange::Quota(quota) => set_quota(transaction, id, quota)?,
        BucketChange::SetOption(Tagged(option)) => set_option(transaction, id, option)?,
        BucketChange::Website(None) => transaction.delete(keys::buckets::website(id)),
        BucketChange::Website(Some(website)) => transaction.put(keys::buckets::website(id), &website),
        BucketChange::Encryption { default, allows_customer_keys } => {
            let old_encryption = bucket.encryption;
            bucket.encryption = BucketEncryption {
                default_encryption: default.unwrap_or(old_encryption.default_encryption),
                allows_customer_keys: allows_customer_keys.unwrap_or(old_encryption.allows_customer_keys),
            };
            state.has_default_kms_key = bucket.encryption.has_default_kms_key();
        }
    }

    transaction.put(name_row, &Bucket { mode: state.mode, ..bucket });
    transaction.put(keys::buckets::state(id), &state);
    Ok(CommandResponse::Ok)
}

fn merge_tags(
    transaction: &mut Transaction<'_>,
    id: BucketId,
    new_tags: Tags,
    removed_keys: &[String],
) -> ApplyResult<()> {
    let mut tags = transaction.get(&keys::buckets::tags(id))?.unwrap_or_default().0;
    let previous_count = tags.len();
    tags.retain(|(key, _)| !removed_keys.contains(key) && new_tags.iter().all(|(new_key, _)| new_key != key));
    if transaction.cell_format >= crate::format::V15 {
        let changed_keys = || removed_keys.iter().chain(new_tags.iter().map(|(key, _)| key));
        tags.retain(|(stored_key, _)| {
            !changed_keys().any(|key| bulkhead_policy::restore_point_tags::replaces_tag(key, stored_key))
        });
    }

    tags.extend(new_tags);
    let count = tags.len() as u64;
    let max = BUCKET_TAGS_MAX as u64;

    // Reject only changes that increase the number of tags. A restore of the account adds tags that save earlier
    // values, so the bucket may already have more tags than the limit.
    if count > max && tags.len() > previous_count {
        return Err(Rejection::TooManyTags { tags: count, max }.into());
    }

    set_tags(transaction, id, tags);
    Ok(())
}

fn set_tags(transaction: &mut Transaction<'_>, bucket: BucketId, tags: Tags) {
    let row = keys::buckets::tags(bucket);
    if tags.is_empty() { transaction.delete(row) } else { transaction.put(row, &BucketTags(tags)) }
}

fn set_quota(transaction: &mut Transaction<'_>, bucket: BucketId, quota: BucketQuota) -> ApplyResult<()> {
    let row = keys::buckets::quota(bucket);
    if quota != BucketQuota::NONE {
        transaction.put(row, &BucketQuotaRecord(quota));
    } else if transaction.get(&row)?.is_some() {
        // Even the deletion of a missing row would stall a standby in a cell with an older format.
        transaction.delete(row);
    }

    Ok(())
}

fn set_option(transaction: &mut Transaction<'_>, bucket: BucketId, option: SetOption) -> ApplyResult<()> {
    let row = keys::buckets::options(bucket);
    let mut options = transaction.get(&row)?.unwrap_or_default();
    let previous_value = options.values.remove(&option.name);
    options.values.extend(option.value.map(|value| (option.name, value)));

    if !options.values.is_empty() {
        transaction.put(row, &options);
    } else if previous_value.is_some() {
        transaction.delete(row);
    }
    Ok(())
}

fn set_access(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    change: impl FnOnce(&mut BucketAccess),
) -> ApplyResult<()> {
    let row = keys::buckets::access(bucket);
    let mut access = transaction.get(&row)?.unwrap_or_default();
    change(&mut access);
    if access == BucketAccess::default() {
        transaction.delete(row)
    } else {
        transaction.put(row, &access)
    }

    Ok(())
}

/// Deletes a bucket that has no objects. Multipart uploads in progress do not prevent this. Their bytes are removed
/// from the account's usage now, and later commands each delete a few of their rows ([`super::deleted_buckets`]).
///
/// Fences (invalidates) the claim, so that a retry of the old `CreateBucket` cannot create the bucket again after its
/// name has been given to another bucket.
pub(super) fn delete(transaction: &mut Transaction<'_>, id: BucketId, name: &str) -> ApplyResult {
    let bucket = transaction.get(&keys::buckets::by_name(name))?.filter(|bucket| bucket.id == id);
    let bucket = bucket.ok_or(Rejection::NoSuchBucket)?;
    let state = usage::load_bucket_state(transaction, bucket.id)?;
    if state.usage.objects > 0 {
        return Err(Rejection::BucketNotEmpty.into());
    }

    metering::record_final_usage(transaction, bucket.id, &state)?;
    delete_metadata_rows(transaction, bucket.id, &state)?;
    tombstones::record_deletion(
        transaction,
        bucket.owner,
        DeletedResource::Bucket { name: name.to_owned(), claim: bucket.claim_id },
    )?;

    // The fence is the highest invalidated claim for this name. This write cannot lower it: the bucket's claim was
    // above the fence when the bucket was created, and the fence is not raised above that claim while the bucket
    // exists.
    transaction.put(keys::buckets::claim_fence(name), &ClaimFence { claim: bucket.claim_id });
    transaction.cell_state.last_outbox_sequence += 1;

    let message = OutboxMessage::ReleaseName { name: name.to_owned(), claim: bucket.claim_id };
    transaction.put(keys::outbox::row(transaction.cell_state.last_outbox_sequence), &message);
    Ok(CommandResponse::BucketDeleted)
}

/// Deletes a bucket and all its contents from this cell's copy of an account. The name is not released, because another
/// cell may still serve the bucket.
pub(super) fn discard(transaction: &mut Transaction<'_>, id: BucketId) -> ApplyResult<()> {
    let state = usage::load_bucket_state(transaction, id)?;
    delete_metadata_rows(transaction, id, &state)
}

/// Deletes the rows that describe a bucket and its settings. Later commands delete the rows of its objects and uploads.
fn delete_metadata_rows(transaction: &mut Transaction<'_>, id: BucketId, state: &BucketState) -> ApplyResult<()> {
    let has_objects = state.usage.objects > 0;
    // Always schedule the cleanup for a bucket that was imported from another cell (`metering_bucket_id` is set). It
    // may have parts whose multipart upload has already been deleted, and `upload_count` does not include those.
    if has_objects || state.upload_count > 0 || state.metering_bucket_id.is_some() {
        transaction.put(keys::meta::deleted_bucket(id), &DeletedBucket { has_objects, ..DeletedBucket::default() });
        transaction.cell_state.deleted_bucket_count += 1;
    }

    usage::subtract_bucket(transaction, state)?;
    for kind in keys::buckets::setting_row_types() {
        let key = keys::buckets::setting_key(kind, id, &state.name);
        // Delete the rows of the newer kinds of settings (row type `BucketRowType::Replication` and later) only if they
        // exist. Builds before data format 13 do not know these kinds, and all builds must produce the same mutations
        // for a command.
        if (kind as u8) < BucketRowType::Replication as u8
            || transaction.get_raw(keys::buckets::FAMILY, &key)?.is_some()
        {
            transaction.delete_raw(keys::buckets::FAMILY, key);
        }
    }

    transaction.delete(keys::buckets::by_owner(state.owner, &state.name));
    transaction.delete(keys::buckets::state(id));
    transaction.delete(keys::buckets::lifecycle_report(id));
    transaction.delete(keys::buckets::digest(id));
    Ok(())
}
