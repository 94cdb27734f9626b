//! Lets new objects and parts reference existing blobs of their account, for copies and deduplication, and maintains
//! the rows that are used to find such blobs. A *pack* is a blob of deduplicated pieces. The *fingerprint index* maps
//! the fingerprints (hashes) of pieces to their packs.
//!
//! The node that proposes a command takes no locks, so a blob may be released before the command is applied. A released
//! blob is never referenced again: the command is rejected, and the node stores the bytes anew.

use super::{
    ApplyResult, blobs, dedup_savings, object_copies, objects, ref_counts, transaction::Transaction, uploads,
    write::ObjectRef,
};
use crate::{
    bookkeeping::BlobState,
    command::Rejection,
    keys::{self, inline},
    manifest::{self, Manifest, OriginBlobIds, SourceBlob},
    record::{BlobId, BucketId, Layout, Object, Segment},
    sharing::{BlobReferences, SharedBlob, SharedWriteCommand},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;
use std::collections::BTreeMap;

pub(super) fn run(transaction: &mut Transaction<'_>, command: SharedWriteCommand) -> ApplyResult {
    match command {
        SharedWriteCommand::PutObject { put, manifest, references } => {
            objects::put(transaction, *put, manifest, Some(&references))
        }
        SharedWriteCommand::CopyObjects { bucket, condition, copies } => {
            object_copies::run(transaction, bucket, &condition, &copies)
        }
        SharedWriteCommand::PutPart { bucket, key, upload, number, part, references } => uploads::put_part(
            transaction,
            uploads::UploadRef { bucket, key: &key, upload_id: upload },
            number,
            *part,
            Some(&references),
        ),
    }
}

/// Adds the references of a new version. Call this before releasing the version that it replaces, which may have the
/// same blobs.
pub(super) fn add_object_references(
    transaction: &mut Transaction<'_>,
    (account, object_ref): (AccountId, ObjectRef<'_>),
    object: &Object,
    references: &BlobReferences,
) -> ApplyResult<()> {
    // Only encrypted blobs can be shared, because only they have an id that stays the same when the account moves to
    // another cell: the origin blob id, under which they were encrypted.
    let encryption = object.encryption.as_ref().ok_or(Rejection::BlobNotShareable)?;
    match (&object.layout, object.manifest.as_deref()) {
        (&Layout::Inline(blob), None) => {
            let segment = Segment { blob, len: object.len, chunk_bytes: 0 };
            add_shared_reference(
                transaction,
                account,
                SourceBlob { segment, origin_blob_id: encryption.origin_blob_id(blob), piece_count: 0 },
                references.source_bucket,
            )
        }
        (Layout::Segments(segments), manifest) if manifest::is_valid(segments, manifest, object.len) => {
            add_segment_references(
                transaction,
                (account, object_ref),
                (segments, manifest, &encryption.origin_blob_ids),
                references,
            )
        }
        (Layout::Inline(_) | Layout::Segments(_), _) => Err(Rejection::BadDigest.into()),
    }
}

/// Adds one reference to each segment of an encrypted object or part. Its manifest must be [valid](manifest::is_valid).
pub(super) fn add_segment_references(
    transaction: &mut Transaction<'_>,
    (account, object_ref): (AccountId, ObjectRef<'_>),
    (segments, manifest, origin_blob_ids): (&[Segment], Option<&Manifest>, &OriginBlobIds),
    references: &BlobReferences,
) -> ApplyResult<()> {
    let mut new_blobs: BTreeMap<_, _> = references.new_blobs.iter().collect();
    for (position, &segment) in segments.iter().enumerate() {
        let origin_blob_id = origin_blob_ids.get(&segment.blob).copied().unwrap_or(segment.blob);
        let source_blob = SourceBlob {
            segment,
            origin_blob_id,
            piece_count: manifest.map_or(0, |manifest| manifest.piece_counts[position]),
        };
        match new_blobs.remove(&segment.blob) {
            Some(fingerprints) => {
                blobs::add_references(transaction, object_ref.bucket, object_ref.key, &[segment], true)?;
                create_shared_blob_row(transaction, account, source_blob, BTreeMap::new())?;
                add_to_fingerprint_index(transaction, segment.blob, fingerprints)?;
            }
            None => add_shared_reference(transaction, account, source_blob, references.source_bucket)?,
        }
    }

    Ok(())
}

/// Adds a row's reference to an existing blob of the account. If the blob is an inline body, `referencing_bucket` must
/// be the bucket that contains it.
pub(super) fn add_shared_reference(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    source_blob: SourceBlob,
    referencing_bucket: Option<BucketId>,
) -> ApplyResult<()> {
    let Segment { blob, len, chunk_bytes } = source_blob.segment;
    let referencing_bucket = match transaction.get(&keys::blobs::row(blob))? {
        Some(BlobState::Referenced { bucket, len, chunk_bytes, .. })
            if source_blob.segment.with_encrypted_sizes() == (Segment { blob, len, chunk_bytes }) =>
        {
            Some(bucket)
        }
        None if chunk_bytes == 0 && transaction.get_raw(inline::FAMILY, &inline::key(blob))?.is_some() => {
            referencing_bucket
        }
        Some(BlobState::Referenced { .. } | BlobState::Released { .. }) | None => {
            return Err(Rejection::BlobNotShareable.into());
        }
    };

    match transaction.get(&keys::sharing::shared_blob(blob))? {
        Some(existing) if (existing.account, existing.origin_blob_id) == (account, source_blob.origin_blob_id) => {}
        Some(_) => return Err(Rejection::BlobNotShareable.into()),
        None => {
            start_sharing(transaction, account, source_blob, referencing_bucket.ok_or(Rejection::BlobNotShareable)?)?
        }
    }

    Ok(ref_counts::add_shared_row_reference(
        transaction,
        account,
        (blob, (chunk_bytes > 0).then_some(source_blob.segment)),
        len,
    )?)
}

/// Creates the [`SharedBlob`] of a blob when it is first shared. Until then, all rows that reference the blob are in
/// one bucket.
fn start_sharing(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    source_blob: SourceBlob,
    referencing_bucket: BucketId,
) -> ApplyResult<()> {
    // Use the reference counts from before this command. The command's own changes are counted when it finishes.
    let old_ref_counts = keys::undo::ref_counts(source_blob.segment.blob).get(transaction.view_before_command())?;
    let live_ref_count = old_ref_counts.map_or(1, |blob_ref_counts| blob_ref_counts.live_refs);
    let owner = match old_ref_counts {
        Some(blob_ref_counts) if live_ref_count == 0 => Some(blob_ref_counts.account),
        Some(_) | None => {
            transaction.get_or_previous(&keys::buckets::state(referencing_bucket))?.map(|state| state.owner)
        }
    };

    if owner != Some(account) {
        return Err(Rejection::BlobNotShareable.into());
    }

    Ok(create_shared_blob_row(
        transaction,
        account,
        source_blob,
        (live_ref_count > 0).then_some((referencing_bucket, live_ref_count)).into_iter().collect(),
    )?)
}

/// Creates the [`SharedBlob`] row of a blob. `references_by_bucket` contains the reference counts from before this
/// command.
pub(super) fn create_shared_blob_row(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    SourceBlob { segment: Segment { blob, len, chunk_bytes }, origin_blob_id, piece_count }: SourceBlob,
    references_by_bucket: BTreeMap<BucketId, u64>,
) -> Result<(), StoreError> {
    let mut shared_blob = SharedBlob {
        account,
        origin_blob_id,
        len,
        chunk_bytes,
        piece_count,
        fingerprint_prefixes: Vec::new(),
        ref_counts_by_bucket: BTreeMap::new(),
    };

    for (bucket, ref_count) in references_by_bucket {
        dedup_savings::change_reference_count(transaction, &mut shared_blob, bucket, ref_count.cast_signed())?;
    }

    transaction.cell_state.blob_sharing.has_ever_shared_blobs = true;
    transaction.put(keys::sharing::shared_blob(blob), &shared_blob);
    if origin_blob_id != blob {
        transaction.put(keys::sharing::blob_by_origin(account, origin_blob_id), &blob);
    }
    Ok(())
}

/// Adds a pack to the fingerprint index, unless it is already indexed. Its entries replace those of older packs, which
/// may be fragmented or damaged.
pub(super) fn add_to_fingerprint_index(
    transaction: &mut Transaction<'_>,
    blob: BlobId,
    fingerprints: &[u64],
) -> Result<(), StoreError> {
    if let Some(shared_blob) = transaction
        .get(&keys::sharing::shared_blob(blob))?
        .filter(|shared_blob| shared_blob.fingerprint_prefixes.is_empty())
    {
        fingerprints.iter().for_each(|fingerprint| {
            transaction.put(keys::sharing::pack_by_fingerprint(shared_blob.account, *fingerprint), &blob)
        });
        transaction.put(
            keys::sharing::shared_blob(blob),
            &SharedBlob { fingerprint_prefixes: fingerprints.to_vec(), ..shared_blob },
        );
    }

    Ok(())
}

/// Deletes the [`SharedBlob`] rows and fingerprint index entries of the blobs that this command removes from the cell's
/// index. The work is bounded, because the garbage collector removes packs in batches of limited size.
pub(super) fn remove_deleted_blob_rows(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    if !transaction.cell_state.blob_sharing.has_ever_shared_blobs {
        return Ok(());
    }

    let deleted_blobs = transaction
        .pending_writes()
        .filter(|((family, _), value)| value.is_none() && [keys::blobs::FAMILY, inline::FAMILY].contains(family))
        .map(|((_, key), _)| keys::blobs::parse_id(key));

    for blob in deleted_blobs.collect::<Result<Vec<_>, _>>()? {
        let Some(SharedBlob { account, origin_blob_id, fingerprint_prefixes: fingerprints, .. }) =
            transaction.get(&keys::sharing::shared_blob(blob))?
        else {
            continue;
        };

        let fingerprint_rows =
            fingerprints.into_iter().map(|fingerprint| keys::sharing::pack_by_fingerprint(account, fingerprint));
        for row in fingerprint_rows.chain([keys::sharing::blob_by_origin(account, origin_blob_id)]) {
            if transaction.get(&row)? == Some(blob) {
                transaction.delete(row);
            }
        }

        transaction.delete(keys::sharing::shared_blob(blob));
        if transaction.get(&keys::sharing::ancestry(blob))?.is_some() {
            transaction.delete(keys::sharing::ancestry(blob));
        }
    }

    Ok(())
}
