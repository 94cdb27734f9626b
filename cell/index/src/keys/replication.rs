//! Row keys for the queues of versions that await replication, in the shared column family (stored under the name
//! `replays`). These rows are derived from the versions' own records.
//!
//! | key | value |
//! |---|---|
//! | `0b`, bucket id, 0 for pending or 1 for failed, escaped object key, version id | – |

use super::{Row, escaped, key_too_short, mixed_records::MIXED_RECORDS_FAMILY, take_u64};
use crate::{record::BucketId, version::VersionId};
use bulkhead_raft_store::StoreError;

const NAME_IN_ERRORS: &str = "a queued version";

/// Prefix of the keys of all queues.
pub const PREFIX: [u8; 1] = [0x0b];

/// Prefix of the keys of one queue: a bucket's pending versions, or those whose replication has failed.
pub fn queue_prefix(bucket: BucketId, has_failed: bool) -> Vec<u8> {
    [&PREFIX[..], &bucket.0.to_be_bytes(), &[has_failed.into()]].concat()
}

pub fn row(bucket: BucketId, has_failed: bool, key: &str, version: VersionId) -> Row<()> {
    let mut bytes = queue_prefix(bucket, has_failed);
    escaped::push(&mut bytes, key);
    bytes.extend_from_slice(&version.0.to_be_bytes());
    Row::new(MIXED_RECORDS_FAMILY, bytes)
}

/// Returns the bucket of a queue and whether it holds failed versions, given the bytes after [`PREFIX`].
///
/// # Errors
/// Fails if the bytes are not such a key.
pub fn parse_queue(rest: &[u8]) -> Result<(BucketId, bool), StoreError> {
    let (bucket, rest) = take_u64(NAME_IN_ERRORS, rest)?;
    Ok((BucketId(bucket), *rest.first().ok_or_else(|| key_too_short(NAME_IN_ERRORS))? == 1))
}

/// Returns the object key and version id that follow [`queue_prefix`]. Fails if the bytes are not such a key.
pub fn parse_version(rest: &[u8]) -> Result<(String, VersionId), StoreError> {
    let (key, rest) = escaped::take(NAME_IN_ERRORS, rest)?;
    Ok((key, VersionId(u128::from_be_bytes(rest.try_into().map_err(|_| key_too_short(NAME_IN_ERRORS))?))))
}
