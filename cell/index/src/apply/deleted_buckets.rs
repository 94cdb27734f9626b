//! Deletes the remaining rows of deleted buckets, a few per command. These are the rows of unfinished multipart
//! uploads. If the bucket was discarded from this cell's copy of an account that another cell serves, they also include
//! the rows of its objects. The rows' blobs are released for garbage collection.
//!
//! Usage does not change here, because it was updated when the bucket was deleted.

use super::{blobs, transaction::Transaction};
use crate::{
    account_scan,
    bookkeeping::DeletedBucket,
    format,
    keys::{self, entry_with_prefix},
    record::BucketId,
};
use bulkhead_cell_limits::DELETED_BUCKET_ROWS_PER_COMMAND;
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// Deletes some rows of the oldest deleted bucket that has any left.
pub(super) fn delete_next_row_batch(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    if transaction.cell_state.deleted_bucket_count == 0 {
        return Ok(());
    }

    let mut cursor = transaction.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::DELETED_BUCKET_PREFIX)?;
    // A bucket that this command deletes is not visible to the cursor yet. The next command finds it.
    let Some((key_suffix, value)) = entry_with_prefix(&*cursor, &keys::meta::DELETED_BUCKET_PREFIX) else {
        return Ok(());
    };
    let bucket = BucketId(keys::meta::parse_number(key_suffix)?);
    let mut deleted_bucket: DeletedBucket = format::decode(value)?;
    let mut row_budget = DELETED_BUCKET_ROWS_PER_COMMAND;
    let mut delete_rows = |family, last_deleted_key| {
        delete_rows_in_family(transaction, family, bucket, last_deleted_key, &mut row_budget)
    };

    let are_all_rows_deleted = delete_rows(keys::parts::FAMILY, &mut deleted_bucket.last_deleted_part_key)?
        && delete_rows(keys::uploads::FAMILY, &mut deleted_bucket.last_deleted_upload_key)?
        && (!deleted_bucket.has_objects
            || delete_rows(keys::objects::FAMILY, &mut deleted_bucket.last_deleted_object_key)?
                && delete_rows(keys::versions::FAMILY, &mut deleted_bucket.last_deleted_version_key)?);

    if are_all_rows_deleted {
        transaction.delete(keys::meta::deleted_bucket(bucket));
        transaction.cell_state.deleted_bucket_count -= 1;
    } else {
        transaction.put(keys::meta::deleted_bucket(bucket), &deleted_bucket);
    }

    Ok(())
}

/// Deletes up to `row_budget` of the bucket's rows in one column family, starting after `last_deleted_key`. Returns
/// whether none are left.
fn delete_rows_in_family(
    transaction: &mut Transaction<'_>,
    family: StateColumnFamily,
    bucket: BucketId,
    last_deleted_key: &mut Option<Vec<u8>>,
    row_budget: &mut usize,
) -> Result<bool, StoreError> {
    let bucket_prefix = bucket.0.to_be_bytes();
    let mut cursor = transaction.cursor(family);
    cursor.seek(last_deleted_key.as_deref().unwrap_or(&bucket_prefix))?;
    while let Some((key, value)) = cursor.entry().filter(|(key, _)| key.starts_with(&bucket_prefix)) {
        if *row_budget == 0 {
            return Ok(false);
        }

        *row_budget -= 1;
        if let Some(layout) = account_scan::row_layout(family, key, value)? {
            blobs::drop_references(transaction, &layout)?;
        }

        transaction.delete_raw(family, key.to_vec());
        *last_deleted_key = Some(key.to_vec());
        cursor.advance()?;
    }

    Ok(true)
}
