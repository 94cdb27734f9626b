//! Imports a page (one batch of a transfer from another cell) into this cell's copy of an account. A page can contain
//! object versions with their ids, times, locks and positions in the version history, unfinished uploads with their
//! parts, buckets with their claims, users, access keys and usage.
//!
//! The rows are those of the other cell, but with this cell's blob ids, with secrets encrypted by this cell's key, and
//! with the account's key wrapped by this cell's root key. Totals, blob references and secondary indexes are derived
//! from them. Pages are numbered in the order in which they were read from the source, and are applied only in that
//! order. [`MoveState::import_step`] is the number of the last imported page. An import can therefore be retried, and
//! never overwrites newer data with older data.

use super::{
    ApplyResult, accounts, blobs, buckets as bucket_commands, encryption, feeds, identities, moves, ref_counts,
    sharing,
    transaction::Transaction,
    usage,
    write::{self, ObjectRef, UsageLimit, decode_error_to_rejection},
};
use crate::{
    bookkeeping::BucketState,
    command::Rejection,
    encryption::{AccountKey, encrypted_size},
    feed::RowChange,
    format::{self, Record},
    keys::{
        self, buckets, credentials,
        owner::{RowOwner, owner_from_key},
    },
    manifest::{self, Manifest, OriginBlobIds, SourceBlob},
    metering::StorageMeter,
    move_state::{BucketMetadata, BucketPage, ImportPage, MoveState, UNSERVED_EPOCH},
    record::{Account, BlobId, Bucket, BucketId, Credential, Layout, Segment},
};
use bulkhead_model::{AccessKeyId, AccountId, Epoch};
use bulkhead_raft_store::StateColumnFamily;
use bulkhead_transfer::AccountPresence;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The state of blobs and inline bodies that is carried from one bucket to the next while a page is imported.
pub(super) struct PageBlobs {
    /// Whether rows may share blobs. False for commands from before data format 14, which must still be applied as they
    /// were then.
    pub may_share_blobs: bool,
    /// The inline bodies that have not been assigned to a row yet.
    pub inline_bodies: BTreeMap<BlobId, Bytes>,
    /// The blob references of the rows that the page has replaced. They are dropped only after all buckets are
    /// imported, because a later bucket of the page may share the same blobs.
    pub replaced_blobs: Vec<ref_counts::BlobRef>,
}

pub(crate) fn run(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    (copy_start_epoch, page_number): (Epoch, u64),
    page: ImportPage,
    may_share_blobs: bool,
) -> ApplyResult<()> {
    let move_state = moves::move_state(transaction, account)?;
    if move_state.presence != (AccountPresence::Copy { start_epoch: copy_start_epoch }) {
        return Err(Rejection::UnexpectedAccountState(move_state.presence).into());
    }
    if page_number <= move_state.import_step {
        return Ok(());
    }
    if page_number > move_state.import_step + 1 {
        return Err(Rejection::ImportOutOfOrder { expected_step: move_state.import_step + 1 }.into());
    }

    let ImportPage { position, source_time, metered_since, last_bucket_id, rows, buckets, inline_bodies } = page;
    // Reject the page until this cell's time has reached the source's, so that later versions get later timestamps.
    // Advancing this cell's time instead would let another cell's clock end the object locks of all tenants early.
    // A time from a wrong clock is not waited for. The dates are corrected once the account is served here.
    if transaction.time() < source_time && !super::dates::is_from_wrong_clock(transaction, source_time) {
        return Err(Rejection::ClockBehind.into());
    }
    super::dates::track_date(transaction, account, source_time)?;

    for RowChange { family_index: family, key, value } in rows {
        let family = keys::family_by_index(family).map_err(decode_error_to_rejection)?;
        match owner_from_key(family, &key).map_err(decode_error_to_rejection)? {
            RowOwner::Account(owner) if owner == account => put_account_row(transaction, account, family, &key, value)?,
            RowOwner::AccessKey(id) => put_access_key_row(transaction, account, &id, &key, value)?,
            RowOwner::Account(_) | RowOwner::BucketByName(_) | RowOwner::Bucket(_) | RowOwner::Cell => {
                return Err(Rejection::InvalidImport.into());
            }
        }
    }

    let mut page_blobs =
        PageBlobs { may_share_blobs, inline_bodies: inline_bodies.into_iter().collect(), replaced_blobs: Vec::new() };
    for BucketPage { name, bucket_metadata, rows } in buckets {
        if let Some(bucket) = put_bucket(transaction, account, name, bucket_metadata)? {
            // Check only the cell's capacity and not the account's quota, because an account may exceed a quota that
            // was lowered.
            write::run_batch(transaction, bucket, UsageLimit::CapacityOnly, |writer| {
                writer.import_rows(rows, &mut page_blobs)
            })?;
        }
    }

    page_blobs.replaced_blobs.into_iter().try_for_each(|blob| ref_counts::drop_row_reference(transaction, blob))?;
    transaction.cell_state.last_bucket_id = transaction.cell_state.last_bucket_id.max(last_bucket_id);
    feeds::reset_consumer_idle_times(transaction, account)?;

    let metered_since = Some(metered_since);
    transaction.put(
        keys::meta::move_state(account),
        &MoveState { import_step: page_number, position, metered_since, ..move_state },
    );
    Ok(())
}

/// Returns the blobs that an imported object or part references, in the order of its layout. The command is rejected if
/// its manifest is invalid. `origin_blob_ids` maps each blob to the id under which it was encrypted, and is `None` for
/// unencrypted data.
pub(super) fn source_blobs(
    (layout, len): (&Layout, u64),
    manifest: Option<&Manifest>,
    origin_blob_ids: Option<&OriginBlobIds>,
) -> Result<Vec<SourceBlob>, Rejection> {
    let segments = match (layout, manifest) {
        (&Layout::Inline(blob), None) => vec![Segment { blob, len, chunk_bytes: 0 }],
        (Layout::Segments(segments), None) => segments.clone(),
        (Layout::Segments(segments), Some(_))
            if origin_blob_ids.is_some() && manifest::is_valid(segments, manifest, len) =>
        {
            segments.clone()
        }
        (Layout::Inline(_) | Layout::Segments(_), Some(_)) => return Err(Rejection::InvalidImport),
    };

    let to_source_blob = |(index, segment): (usize, Segment)| SourceBlob {
        segment,
        origin_blob_id: origin_blob_ids
            .and_then(|origin_blob_ids| origin_blob_ids.get(&segment.blob))
            .copied()
            .unwrap_or(segment.blob),
        piece_count: manifest.map_or(0, |manifest| manifest.piece_counts[index]),
    };

    Ok(segments.into_iter().enumerate().map(to_source_blob).collect())
}

/// Adds a row's reference to an encrypted blob, which is either new or already referenced by another row. `body` holds
/// the bytes of a new inline blob.
pub(super) fn add_reference(
    transaction: &mut Transaction<'_>,
    (account, target): (AccountId, ObjectRef<'_>),
    source: SourceBlob,
    body: Option<Bytes>,
) -> ApplyResult<()> {
    let Segment { blob, len, chunk_bytes } = source.segment;
    match body {
        Some(body) if u32::try_from(len).is_ok_and(|len| encrypted_size(len) as usize == body.len()) => {
            transaction.put_inline_body(blob, &body)
        }
        Some(_) => return Err(Rejection::InvalidImport.into()),
        // A blob that has no row in the index is treated as new. A blob that was garbage collected has no row either,
        // but `add_references` rejects it because its upload epoch is closed.
        None if chunk_bytes > 0 && transaction.get(&keys::blobs::row(blob))?.is_none() => {
            blobs::add_references(transaction, target.bucket, target.key, &[source.segment], true)?;
        }
        None => return sharing::add_shared_reference(transaction, account, source, None),
    }

    Ok(sharing::create_shared_blob_row(transaction, account, source, BTreeMap::new())?)
}

fn decode<T: Record>(value: Option<&Bytes>) -> Result<Option<T>, Rejection> {
    value.map(|value| format::decode(value)).transpose().map_err(decode_error_to_rejection)
}

fn put_account_row(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    family: StateColumnFamily,
    row_key: &[u8],
    value: Option<Bytes>,
) -> ApplyResult<()> {
    let account_key_row = keys::encryption::account_key(account);
    if account_key_row.key == row_key
        && let Some(new) = decode::<AccountKey>(value.as_ref())?
    {
        if transaction.get(&account_key_row)?.is_some_and(|old| old.id != new.id) {
            return Err(Rejection::InvalidImport.into());
        }
        return encryption::put_account_key(transaction, account, &new);
    }

    let record_row = keys::accounts::record(account);
    if record_row.key == row_key {
        let new: Account = decode(value.as_ref())?.ok_or(Rejection::InvalidImport)?;
        transaction.put(record_row, &Account { epoch: UNSERVED_EPOCH, ..new });
    } else {
        transaction.put_or_delete(family, row_key, value);
    }

    Ok(())
}

fn put_access_key_row(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    id: &AccessKeyId,
    row_key: &[u8],
    value: Option<Bytes>,
) -> ApplyResult<()> {
    if transaction.get(&credentials::by_access_key(id))?.is_some_and(|existing| existing.account != account) {
        return Err(Rejection::KeyOfAnotherAccount.into());
    }

    if keys::identities::user_access_key(id).key == row_key {
        return Ok(identities::put_or_delete_user_key(transaction, id, decode(value.as_ref())?)?);
    }

    if credentials::by_access_key(id).key != row_key {
        transaction.put_or_delete(credentials::FAMILY, row_key, value);
        return Ok(());
    }

    match decode::<Credential>(value.as_ref())? {
        Some(credential) if credential.account != account => return Err(Rejection::KeyOfAnotherAccount.into()),
        // Only the root user's keys count towards the account's limit on keys, so only they go through
        // `put_credential`. Unlike the ids of other access keys, theirs do not contain an account id.
        Some(credential) if id.embedded_account_id().is_none() => {
            accounts::put_credential(transaction, id, &credential)?;
        }
        Some(credential) => {
            transaction.put(credentials::by_access_key(id), &credential);
            transaction.put(credentials::by_account(account, id), &());
        }
        None if id.embedded_account_id().is_none() => {
            accounts::delete_credential(transaction, id, account)?;
        }
        None => {
            transaction.delete(credentials::by_access_key(id));
            transaction.delete(credentials::by_account(account, id));
        }
    }

    Ok(())
}

/// Creates, updates or discards the bucket of this name in this cell's copy of the account, so that it matches the
/// source. Returns its id and state if the page's rows should be imported into it.
fn put_bucket(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    name: String,
    bucket_metadata: Option<BucketMetadata>,
) -> ApplyResult<Option<(BucketId, BucketState)>> {
    let existing = transaction.get(&buckets::by_name(&name))?;
    let Some(BucketMetadata {
        bucket,
        version_counter,
        last_lifecycle_revision,
        metering_bucket_id,
        metered_byte_ms: (byte_ms, metered_until),
    }) = bucket_metadata
    else {
        if let Some(existing) = existing.filter(|existing| existing.owner == account) {
            bucket_commands::discard(transaction, existing.id)?;
        }
        return Ok(None);
    };

    let bucket = Bucket { owner: account, ..bucket };
    let id = match existing {
        Some(existing) if (existing.owner, existing.claim_id) == (account, bucket.claim_id) => existing.id,
        // The existing bucket has a newer claim on the name, so the source's bucket was deleted after this page was
        // read. Skip it. A later page reports the deletion.
        Some(existing) if existing.claim_id > bucket.claim_id => return Ok(None),
        existing => {
            if let Some(existing) = existing {
                bucket_commands::discard_to_free_name(transaction, &existing, bucket.claim_id)?;
            }
            bucket_commands::insert_with_new_id(transaction, name.clone(), bucket.clone())?
        }
    };

    let state = usage::load_bucket_state(transaction, id)?;
    let state = BucketState {
        mode: bucket.mode,
        has_default_kms_key: bucket.encryption.has_default_kms_key(),
        version_counter,
        last_lifecycle_revision,
        storage_meter: StorageMeter { byte_ms, last_changed_at: metered_until, ..state.storage_meter },
        metering_bucket_id: Some(metering_bucket_id),
        ..state
    };

    transaction.put(buckets::by_name(&name), &Bucket { id, ..bucket });
    Ok(Some((id, state)))
}
