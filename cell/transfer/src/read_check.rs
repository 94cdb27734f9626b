//! Performs a read check of an account: reads every chunk of its objects and undo log to confirm that the data is
//! readable. This runs before another copy of the account is deleted, and at the end of a restore drill. Comparing
//! digests is not enough, because they cover only index rows and not object data.
//!
//! A shared blob can have thousands of references, and should be read only once. As soon as the check finds a blob with
//! several references, it defers all blobs that have a [`SharedBlob`] record, and reads them in a final phase.

use super::{TransferService, damage::chunk_names, error::TransferError, export::first_bucket_from};
use bulkhead_cell_index::{
    account_scan,
    bookkeeping::BlobState,
    command::Rejection,
    format,
    keys::{self, blobs},
    move_state,
    record::{BlobId, BucketId, Layout, Object},
    sharing::{self, SharedBlob},
    undo::{self, PreviousValue},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{
    PAGE_BYTES_MAX, VERIFY_BYTES_PER_CALL, VERIFY_ROWS_PER_CALL, VERIFY_SHARED_BLOBS_PER_CALL,
};
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader as _, StoreError};
use bulkhead_transfer::{
    AccountPresence,
    call::{self, Blob},
    damage::ReadCheckResult,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The value of [`ReadCheckPosition::bucket`] while the undo log is being read. It sorts after every bucket name.
const UNDO_LOG_PHASE: &str = "\u{10ffff}";
/// The value of [`ReadCheckPosition::bucket`] while the shared blobs are being read, which is the last phase.
const SHARED_BLOBS_PHASE: &str = "\u{10ffff}shared";

/// A row's column family and key.
type RowKey = (u8, Bytes);
/// A page of rows, each with the layout of its object if it has one, and whether this is the last page.
type RowPage = (Vec<(RowKey, Option<Layout>)>, bool);

/// The progress of a read check.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct ReadCheckPosition {
    /// The name of the bucket to read. If it does not exist, the check continues with the next bucket.
    bucket: String,
    /// The last row that was read completely.
    after: Option<RowKey>,
    /// Set if the next row was partly read. Holds the id of the row's first blob, which is compared to detect a change
    /// to the row, and the number of the row's chunks that were read.
    partial_row: Option<(BlobId, u64)>,
}

/// The next chunks to read, each as its blob, chunk index and length, and the position after them.
type ReadPlan = (Vec<(BlobId, u32, u32)>, Option<ReadCheckPosition>);

impl TransferService {
    pub(super) async fn check_readable(
        &self,
        account: AccountId,
        from: Option<Bytes>,
    ) -> Result<ReadCheckResult, TransferError> {
        let decode = |from: Bytes| call::decode::<(ReadCheckPosition, bool)>(&from);
        let (from, mut has_deferred_blobs) = from.map(decode).transpose()?.unwrap_or_default();
        let plan_reads = move |view: &IndexView| {
            Ok((plan_next_reads(view, account, from, &mut has_deferred_blobs)?, has_deferred_blobs))
        };
        let (((chunks, next), has_deferred_blobs), _) = self.run_linearizable_read(plan_reads).await?;

        let next = next.map(|next| call::encode(&(next, has_deferred_blobs)));
        let mut check_result = ReadCheckResult { next, bytes: 0, unrecoverable_chunks: Vec::new() };
        for (blob, index, len) in chunks {
            let chunk = self.read_chunk(blob.into(), index, len).await?;
            check_result.bytes += chunk.bytes.len() as u64;
            if chunk.remains(len).is_some() {
                let (owner, _) = self
                    .run_linearizable_read(move |view| {
                        Ok(chunk_names::find_owner(view.reader(), chunk_id(blob, index))?)
                    })
                    .await?;
                check_result.unrecoverable_chunks.extend(owner.map(|owner| ((blob.into(), index), owner.chunk_name)));
            }
        }

        Ok(check_result)
    }
}

fn plan_next_reads(
    view: &IndexView,
    account: AccountId,
    from: ReadCheckPosition,
    has_deferred_blobs: &mut bool,
) -> Result<ReadPlan, TransferError> {
    let presence = move_state::load(view.reader(), account)?.presence;
    if !matches!(presence, AccountPresence::Serving { .. } | AccountPresence::Copy { .. }) {
        return Err(Rejection::UnexpectedAccountState(presence).into());
    }

    let bucket = first_bucket_from(view.reader(), account, &from.bucket)?;
    let (bucket_or_phase, mut after, (rows, is_end)) = match bucket {
        Some((name, bucket)) => {
            let after = from.after.filter(|(_, key)| key.starts_with(&bucket.id.0.to_be_bytes()));
            let rows = bucket_rows(view, bucket.id, after.as_ref())?;
            (name, after, rows)
        }
        None if from.bucket == SHARED_BLOBS_PHASE => {
            let rows = shared_blob_rows(view, account, from.after.as_ref())?;
            (from.bucket, from.after, rows)
        }
        None => {
            let after = from.after.filter(|_| from.bucket == UNDO_LOG_PHASE);
            let rows = undo_log_rows(view, account, after.as_ref())?;
            (UNDO_LOG_PHASE.to_owned(), after, rows)
        }
    };

    let mut chunks = Vec::new();
    let mut bytes = 0;
    for (key, layout) in rows {
        let blobs = stored_blobs(view, layout)?;
        let first_blob = blobs.first().map(|blob| BlobId::from(blob.id));
        let chunks_done =
            from.partial_row.filter(|(blob, _)| Some(*blob) == first_blob).map_or(0, |(_, chunks_done)| chunks_done);
        let deferred_blobs = if bucket_or_phase == SHARED_BLOBS_PHASE {
            BTreeSet::new()
        } else {
            defer_shared_blobs(view, &blobs, has_deferred_blobs)?
        };
        let row_chunks =
            blobs.iter().flat_map(|blob| blob.chunks().map(|(index, len)| (BlobId::from(blob.id), index, len)));

        for (chunk_number, chunk) in (0..)
            .zip(row_chunks)
            .filter(|(chunk_number, chunk)| *chunk_number >= chunks_done && !deferred_blobs.contains(&chunk.0))
        {
            if bytes >= VERIFY_BYTES_PER_CALL {
                return Ok((
                    chunks,
                    Some(ReadCheckPosition {
                        bucket: bucket_or_phase,
                        after,
                        partial_row: first_blob.map(|blob| (blob, chunk_number)),
                    }),
                ));
            }

            bytes += u64::from(chunk.2);
            chunks.push(chunk);
        }

        after = Some(key);
    }

    let (bucket, after) = match bucket_or_phase.as_str() {
        _ if !is_end => (bucket_or_phase, after),
        UNDO_LOG_PHASE if *has_deferred_blobs => (SHARED_BLOBS_PHASE.to_owned(), None),
        UNDO_LOG_PHASE | SHARED_BLOBS_PHASE => return Ok((chunks, None)),
        // Append a zero byte to get a position after this bucket and before the next one. Bucket names contain no zero
        // byte.
        _ => (format!("{bucket_or_phase}\0"), None),
    };

    Ok((chunks, Some(ReadCheckPosition { bucket, after, partial_row: None })))
}

/// Returns the blobs of a row that are deferred to the final phase of the check. If an account shares no blobs, none is
/// deferred. The check then skips that phase, which scans the shared blobs of the whole cell.
fn defer_shared_blobs(
    view: &IndexView,
    blobs: &[Blob],
    has_deferred_blobs: &mut bool,
) -> Result<BTreeSet<BlobId>, StoreError> {
    let mut deferred_blobs = BTreeSet::new();
    for blob in blobs.iter().map(|blob| BlobId::from(blob.id)) {
        if keys::sharing::shared_blob(blob).get(view.reader())?.is_some()
            && (*has_deferred_blobs
                || keys::undo::ref_counts(blob)
                    .get(view.reader())?
                    .is_some_and(|ref_counts| ref_counts.live_refs > 1 || ref_counts.undo_refs > 1))
        {
            *has_deferred_blobs = true;
            deferred_blobs.insert(blob);
        }
    }

    Ok(deferred_blobs)
}

/// Returns the next page of the cell's shared blobs. A row gets a layout, and is therefore read, only if the blob
/// belongs to the account, is still referenced, and is not an inline body.
fn shared_blob_rows(view: &IndexView, account: AccountId, after: Option<&RowKey>) -> Result<RowPage, StoreError> {
    let family = keys::mixed_records::MIXED_RECORDS_FAMILY;
    let prefix = keys::sharing::BLOB_PREFIX;
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut cursor = view.reader().cursor(family);
    cursor.seek(&after.map_or_else(|| prefix.to_vec(), |(_, key)| [&prefix[..], key, &[0]].concat()))?;

    while let Some((key_suffix, value)) = keys::entry_with_prefix(&*cursor, &prefix) {
        if rows.len() == VERIFY_SHARED_BLOBS_PER_CALL || bytes >= VERIFY_BYTES_PER_CALL {
            return Ok((rows, false));
        }

        let blob = blobs::parse_id(key_suffix)?;
        let shared_blob = format::decode::<SharedBlob>(value)?;
        let should_read = shared_blob.account == account
            && shared_blob.chunk_bytes > 0
            && sharing::live_shared_blob(view.reader(), account, blob)?.is_some();

        // Each blob is counted with at least a minimum size, which limits the number of blobs per call.
        bytes += if should_read { shared_blob.len.max(VERIFY_BYTES_PER_CALL / VERIFY_ROWS_PER_CALL as u64) } else { 0 };
        let layout = should_read.then(|| Layout::Segments(vec![shared_blob.to_source_blob(blob).segment]));
        rows.push(((family.index, Bytes::copy_from_slice(key_suffix)), layout));
        cursor.advance()?;
    }

    Ok((rows, true))
}

fn bucket_rows(view: &IndexView, bucket: BucketId, after: Option<&RowKey>) -> Result<RowPage, StoreError> {
    let after = after.map(|(family, key)| (*family, &key[..]));
    let (rows, is_end) =
        account_scan::bucket_content_page(view.reader(), bucket, after, (VERIFY_ROWS_PER_CALL, PAGE_BYTES_MAX))?;
    let mut row_layouts = Vec::new();
    for row in rows {
        let layout = account_scan::row_layout(
            keys::family_by_index(row.family_index)?,
            &row.key,
            &row.value.unwrap_or_default(),
        )?;
        row_layouts.push(((row.family_index, row.key), layout));
    }
    Ok((row_layouts, is_end))
}

/// Returns the next records of the undo log in time order, so that records added during the check are read too.
fn undo_log_rows(view: &IndexView, account: AccountId, after: Option<&RowKey>) -> Result<RowPage, StoreError> {
    let family = keys::mixed_records::MIXED_RECORDS_FAMILY;
    let time_prefix = keys::undo::time_prefix(account);
    let mut rows = Vec::new();
    let mut cursor = view.reader().cursor(family);
    cursor.seek(&after.map_or_else(|| time_prefix.clone(), |(_, key)| [&time_prefix[..], key, &[0]].concat()))?;

    let mut bytes = 0;
    while let Some((key_suffix, _)) = keys::entry_with_prefix(&*cursor, &time_prefix) {
        if rows.len() == VERIFY_ROWS_PER_CALL || bytes >= PAGE_BYTES_MAX {
            return Ok((rows, false));
        }

        let (_, kind, row) = keys::undo::record_for_time_key(account, key_suffix)?;
        let previous_value =
            row.get(view.reader())?.and_then(|PreviousValue(value)| value).filter(|_| kind == undo::OBJECT_KIND);
        bytes += previous_value.as_ref().map_or(0, Bytes::len);

        let object = previous_value.map(|value| format::decode::<Object>(&value)).transpose()?;
        rows.push(((family.index, Bytes::copy_from_slice(key_suffix)), object.map(|object| object.layout)));
        cursor.advance()?;
    }

    Ok((rows, true))
}

/// Returns those blobs of an object's layout that are in the chunk store. For an inline body, checks that it can be
/// read from the index and returns no blobs.
fn stored_blobs(view: &IndexView, layout: Option<Layout>) -> Result<Vec<Blob>, StoreError> {
    let segments = match layout {
        Some(Layout::Segments(segments)) => segments,
        Some(Layout::Inline(blob)) => return view.inline_body(blob).map(|_| Vec::new()),
        None => Vec::new(),
    };

    let blob = |id: BlobId| match blobs::row(id).get(view.reader())? {
        Some(BlobState::Referenced { len, chunk_bytes, .. }) => Ok(Blob { id: id.into(), len, chunk_bytes }),
        Some(BlobState::Released { .. }) | None => {
            Err(StoreError::Corrupt { subject: "a blob", reason: format!("{id:?} is referenced but missing") })
        }
    };

    segments.iter().map(|segment| blob(segment.blob)).collect()
}
