//! Finds objects that were overwritten but should have been kept as noncurrent versions. This happens if a recovery
//! loses the change that enabled versioning on a bucket, and the cell then treats the bucket as unversioned.
//!
//! The overwritten objects survive only in the cell's undo log, which is deleted when the cell becomes a standby, so
//! they are saved together with the unsent writes. If the undo log is incomplete, saving the unsent writes fails until
//! an operator abandons these objects.

use super::search::VersionLocation;
use crate::error::TransferError;
use bulkhead_cell_index::{
    format,
    keys::{self, entry_with_prefix},
    record::Object,
    restrictions,
    undo::{
        self, OBJECT_KIND, PreviousValue, UndoItem,
        bucket_history::{self, BucketHistory},
    },
    unsent,
};
use bulkhead_cell_limits::moves::UNSENT_WRITES_PER_CALL;
use bulkhead_model::{AccountId, Timestamp, restrictions::Restriction};
use bulkhead_raft_store::StateReader;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The prefix of the descriptor of an overwritten object. A descriptor identifies an unsent write without its data. The
/// cell that now serves the account needs the object only if versioning was enabled before the object was written.
pub(super) const OVERWRITTEN_OBJECT_PREFIX: &[u8] = b"\0overwritten";

/// The prefix of the descriptor of a version that may have replaced other objects at a time that the undo log does not
/// cover.
pub(super) const UNLOGGED_OVERWRITE_PREFIX: &[u8] = b"\0unlogged";

/// Describes whether the undo log covers the time since each recovery that lost some of the account's changes.
pub(super) struct UndoLogCoverage {
    /// The times at which the account was recovered from outdated data, if the lost changes are still missing.
    recovery_times: Vec<Timestamp>,
    /// The earliest time that the undo log covers, or `None` if the log is disabled.
    logged_since: Option<Timestamp>,
    bucket_histories: BTreeMap<String, BucketHistory>,
}

impl UndoLogCoverage {
    pub fn load(view: &dyn StateReader, account: AccountId) -> Result<Self, TransferError> {
        let mut recovery_times = Vec::new();
        for restriction in restrictions::load(view, account)?.imposed() {
            if let Restriction::LostChanges { .. } = restriction {
                recovery_times.extend(
                    keys::restrictions::entry(account, restriction)
                        .get(view)?
                        .map(|stored_restriction| stored_restriction.applied_at),
                );
            }
        }

        Ok(Self {
            recovery_times,
            logged_since: undo::window(view, account)?.map(|window| window.complete_since),
            bucket_histories: bucket_history::list(view, account)?.into_iter().collect(),
        })
    }

    /// Whether the object may have replaced objects that were written after a recovery and are not in the undo log.
    pub fn may_have_replaced_unlogged_objects(&self, bucket: &str, key: &str, object: &Object) -> bool {
        let known_since = self.bucket_histories.get(bucket).map(|history| history.known_since(key)).unwrap_or_default();
        let last_recovery_time =
            self.recovery_times.iter().filter(|recovery_time| **recovery_time <= object.modified_at).max();
        object.version().is_null()
            && last_recovery_time.is_some_and(|recovery_time| {
                self.logged_since.is_none_or(|since| since.max(known_since) > *recovery_time)
            })
    }
}

/// Finds a version in its bucket, or else in the undo log.
pub(super) fn find_in_bucket_or_undo_log(
    view: &impl StateReader,
    location: &VersionLocation,
) -> Result<Option<Object>, TransferError> {
    let (bucket, key, id) = location;
    unsent::find_version(view, *bucket, key, *id)?
        .map_or_else(|| find_in_undo_log(view, location), |object| Ok(Some(object)))
}

/// Returns the last state of an object that was overwritten or deleted after a recovery lost some of the account's
/// changes.
pub(super) fn find_in_undo_log(
    view: &dyn StateReader,
    (bucket, key, id): &VersionLocation,
) -> Result<Option<Object>, TransferError> {
    let Some(state) = keys::buckets::state(*bucket).get(view)? else { return Ok(None) };
    let Some(since) = restrictions::unrecovered_changes_since(view, state.owner)? else { return Ok(None) };

    let item = UndoItem { bucket: &state.name, kind: OBJECT_KIND, key };
    let prefix = keys::undo::item_prefix(state.owner, item);
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor.seek(&keys::undo::previous_value(state.owner, item, since.max(id.written_at())).key)?;

    let mut last_state = None;
    while let Some((_, record)) = entry_with_prefix(&*cursor, &prefix) {
        match decode_logged_object(record)? {
            Some(object) if object.version().id == *id => last_state = object.version().is_null().then_some(object),
            _ if last_state.is_some() => break,
            Some(object) if object.modified_at > id.written_at() => break,
            Some(_) | None => {}
        }
        cursor.advance()?;
    }

    Ok(last_state)
}

/// Adds the objects in a bucket's next undo log records to `locations`. Returns the position at which to continue, or
/// `None` at the end.
pub(super) fn scan_undo_log(
    view: &dyn StateReader,
    account: AccountId,
    bucket_name: &str,
    from: &[u8],
    locations: &mut impl Extend<VersionLocation>,
) -> Result<Option<Bytes>, TransferError> {
    let Some(bucket) = keys::buckets::by_name(bucket_name).get(view)? else { return Ok(None) };
    let prefix = keys::undo::kind_prefix(account, bucket_name, OBJECT_KIND);
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor.seek(&[&prefix, from].concat())?;

    for _ in 0..UNSENT_WRITES_PER_CALL {
        let Some((key_suffix, record)) = entry_with_prefix(&*cursor, &prefix) else { break };
        if let Some(object) = decode_logged_object(record)? {
            locations.extend([(bucket.id, keys::undo::parse_name(key_suffix)?, object.version().id)]);
        }
        cursor.advance()?;
    }
    Ok(entry_with_prefix(&*cursor, &prefix).map(|(key_suffix, _)| Bytes::copy_from_slice(key_suffix)))
}

fn decode_logged_object(record: &[u8]) -> Result<Option<Object>, TransferError> {
    let PreviousValue(value) = format::decode(record)?;
    Ok(value.as_deref().map(format::decode).transpose()?)
}
