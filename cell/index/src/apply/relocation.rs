//! Points object versions at new blobs, after packs (blobs of deduplicated data) have been rewritten without their
//! unused ranges.
//!
//! Such a *relocation* does not change the bytes that clients read. It therefore ignores object locks, and causes no
//! event, replication or undo record. Existing undo records keep their references to the old blobs.

use super::{
    ApplyResult, blobs, sharing,
    transaction::Transaction,
    write::{ObjectRef, row_and_object},
};
use crate::{
    command::{CommandResponse, Rejection},
    format::V15,
    keys,
    record::BlobId,
    relocation::{self, BlobReplacement, PackCommand, ReferencingVersion},
    sharing::SharedBlob,
    version_lookup::{self, StoredVersion},
};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeMap;

pub(super) fn run(transaction: &mut Transaction<'_>, command: PackCommand) -> ApplyResult {
    match command {
        PackCommand::Relocate { replacements, referencing_versions } => {
            if replacements
                .values()
                .any(|replacement| replacement.kept_ranges.total_bytes() != replacement.new_blob.segment.len)
            {
                return Err(Rejection::BadDigest.into());
            }

            transaction.is_storage_maintenance = true;
            referencing_versions
                .into_iter()
                .try_for_each(|version_ref| relocate(transaction, version_ref, &replacements))?;
        }
        PackCommand::AddToFingerprintIndex(packs) => {
            for (blob, fingerprints) in packs {
                if transaction
                    .get(&keys::sharing::shared_blob(blob))?
                    .is_some_and(|shared_blob| !shared_blob.ref_counts_by_bucket.is_empty())
                {
                    sharing::add_to_fingerprint_index(transaction, blob, &fingerprints)?;
                }
            }
        }
    }

    Ok(CommandResponse::Ok)
}

fn relocate(
    transaction: &mut Transaction<'_>,
    (bucket, key, id): ReferencingVersion,
    replacements: &BTreeMap<BlobId, BlobReplacement>,
) -> ApplyResult<()> {
    let Some(state) = transaction.get(&keys::buckets::state(bucket))? else { return Ok(()) };
    let stored_version = match transaction.get(&keys::objects::row(bucket, &key))? {
        Some(current) if current.version().id == id => Some(StoredVersion::Current(current)),
        Some(_) | None => version_lookup::find_noncurrent(&*transaction, bucket, &key, id)?,
    };

    let Some((row, mut object)) =
        stored_version.and_then(|stored_version| row_and_object(ObjectRef { bucket, key: &key }, stored_version))
    else {
        return Ok(());
    };

    let replaced_segments = relocation::relocate(&mut object, replacements);
    for old_segment in &replaced_segments {
        let BlobReplacement { new_blob, fingerprint_prefixes: fingerprints, .. } = &replacements[&old_segment.blob];
        if transaction.get(&keys::sharing::shared_blob(new_blob.segment.blob))?.is_some() {
            sharing::add_shared_reference(transaction, state.owner, *new_blob, None)?;
        } else {
            blobs::add_references(transaction, bucket, &key, &[new_blob.segment], true)?;
            sharing::create_shared_blob_row(transaction, state.owner, *new_blob, BTreeMap::new())?;
            record_replaced_blobs(transaction, old_segment.blob, &replacements[&old_segment.blob])?;
            remove_from_fingerprint_index(transaction, old_segment.blob)?;
            sharing::add_to_fingerprint_index(transaction, new_blob.segment.blob, fingerprints)?;
        }
    }

    if !replaced_segments.is_empty() {
        blobs::drop_segment_references(transaction, &replaced_segments)?;
        transaction.put(row, &object);
    }
    Ok(())
}

fn record_replaced_blobs(
    transaction: &mut Transaction<'_>,
    old_blob: BlobId,
    replacement: &BlobReplacement,
) -> Result<(), StoreError> {
    if let Some(shared_blob) =
        transaction.get(&keys::sharing::shared_blob(old_blob))?.filter(|_| transaction.cell_format >= V15)
    {
        let mut ancestry = transaction.get(&keys::sharing::ancestry(old_blob))?.unwrap_or_default();
        ancestry.0.insert(0, (shared_blob.to_source_blob(old_blob), replacement.kept_ranges.clone()));
        transaction.put(keys::sharing::ancestry(replacement.new_blob.segment.blob), &ancestry);
    }
    Ok(())
}

/// Removes a replaced pack from the fingerprint index, in which deduplication looks up existing data, so that new
/// uploads do not reference it. Undo records can keep the pack alive for days.
fn remove_from_fingerprint_index(transaction: &mut Transaction<'_>, blob: BlobId) -> Result<(), StoreError> {
    let Some(shared_blob) = transaction.get(&keys::sharing::shared_blob(blob))? else { return Ok(()) };
    for row in shared_blob
        .fingerprint_prefixes
        .iter()
        .map(|fingerprint| keys::sharing::pack_by_fingerprint(shared_blob.account, *fingerprint))
    {
        if transaction.get(&row)? == Some(blob) {
            transaction.delete(row);
        }
    }

    transaction.put(keys::sharing::shared_blob(blob), &SharedBlob { fingerprint_prefixes: Vec::new(), ..shared_blob });
    Ok(())
}
