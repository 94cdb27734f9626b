//! The changes of one command while it is being executed. Lookups include these changes, but cursors read the state
//! before the command.

use crate::{
    bookkeeping::CellState,
    bucket_import::VersionOrigin,
    format::{self, Record},
    keys::{self, Row},
    notification::{ObjectEvent, RequestDetails},
    record::{BlobId, BucketId},
    version_lookup::RowReader,
};
use bulkhead_model::{Timestamp, blueprint::Capacity, erasure::ErasureConfig};
use bulkhead_raft_store::{Cursor, Mutation, StateColumnFamily, StateReader, StoreError};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The changes of one command. They are sorted by column family and key, so that the same changes always produce the
/// same list of mutations on every replica.
pub(crate) struct Transaction<'a> {
    view: &'a dyn StateReader,
    /// The changed rows. A value of `None` deletes the row.
    writes: BTreeMap<(StateColumnFamily, Vec<u8>), Option<Vec<u8>>>,
    range_deletions: Vec<Mutation>,
    pending_events: BTreeMap<BucketId, Vec<ObjectEvent>>,
    /// The cell's format version when this command is applied.
    pub cell_format: u8,
    pub request_details: Option<RequestDetails>,
    /// Set if the object that the command writes is imported from another service.
    pub version_origin: Option<VersionOrigin>,
    /// Whether the node that proposed the command did not know the time, in which case [`Self::time`] may be that of a
    /// much earlier command.
    pub may_have_stale_time: bool,
    /// The expiry time of the node that proposed the command, if it is known and the cell's format honours it.
    pub proposer_expiry_time: Option<Timestamp>,
    /// Whether the command has only moved bytes to other blobs or changed storage classes, so that losing it in a
    /// failover loses no tenant write. See
    /// [`FeedEntry::is_storage_maintenance`](crate::feed::FeedEntry::is_storage_maintenance).
    pub is_storage_maintenance: bool,
    pub cell_state: CellState,
    pub capacity: &'a Capacity,
    pub erasure: Option<ErasureConfig>,
}

impl RowReader for Transaction<'_> {
    fn get_row<T: Record>(&self, row: &Row<T>) -> Result<Option<T>, StoreError> {
        self.get(row)
    }
}

impl<'a> Transaction<'a> {
    pub fn new(view: &'a dyn StateReader, cell_state: CellState, capacity: &'a Capacity) -> Self {
        Self {
            view,
            writes: BTreeMap::new(),
            range_deletions: Vec::new(),
            pending_events: BTreeMap::new(),
            cell_format: 0,
            request_details: None,
            version_origin: None,
            may_have_stale_time: false,
            proposer_expiry_time: None,
            is_storage_maintenance: false,
            cell_state,
            capacity,
            erasure: None,
        }
    }

    /// Returns the time of this command, which is not before that of an earlier one unless it was [set
    /// back](crate::dates).
    pub fn time(&self) -> Timestamp {
        self.cell_state.last_applied_at
    }

    /// Returns the time for decisions that cannot be undone. It is [`Self::time`], unless that is far ahead of the
    /// proposer's expiry time. A wrong date that another command has left in the index therefore ends no lock.
    pub fn expiry_time(&self) -> Timestamp {
        let limit = |expiry_time| bulkhead_model::clock::limit_stored_time(self.time(), expiry_time);
        self.proposer_expiry_time.map_or(self.time(), limit)
    }

    pub fn get<T: Record>(&self, row: &Row<T>) -> Result<Option<T>, StoreError> {
        match self.writes.get(&(row.family, row.key.clone())) {
            Some(Some(value)) => Ok(Some(format::decode(value)?)),
            Some(None) => Ok(None),
            None => row.get(self.view),
        }
    }

    pub fn put<T: Record>(&mut self, row: Row<T>, value: &T) {
        self.writes.insert((row.family, row.key), Some(format::encode(value)));
    }

    pub fn delete<T: Record>(&mut self, row: Row<T>) {
        self.writes.insert((row.family, row.key), None);
    }

    /// Records an object event, which [`super::events`] later turns into notifications. A batch command that skips
    /// rejected items must call this only after the item has passed all checks, so that skipped items produce no event.
    pub fn record_event(&mut self, bucket: BucketId, make_event: impl FnOnce() -> ObjectEvent) {
        if self.cell_state.queues.has_ever_been_used {
            self.pending_events.entry(bucket).or_default().push(make_event());
        }
    }

    pub fn take_events(&mut self) -> BTreeMap<BucketId, Vec<ObjectEvent>> {
        std::mem::take(&mut self.pending_events)
    }

    /// Deletes a row by its raw key, such as a key that a cursor returned.
    pub fn delete_raw(&mut self, family: StateColumnFamily, key: Vec<u8>) {
        self.writes.insert((family, key), None);
    }

    /// Deletes all stored rows whose keys begin with `prefix`. The rest of this command still sees them, and change
    /// feeds do not record the deletion.
    pub fn delete_prefix(&mut self, family: StateColumnFamily, prefix: Vec<u8>) {
        let end = keys::prefix_end(&prefix).expect("the prefix starts with a row type below 0xff");
        self.range_deletions.push(Mutation::DeleteRange { family, keys: prefix..end });
    }

    /// Stores an encoded value, or deletes the row.
    pub fn put_or_delete(&mut self, family: StateColumnFamily, key: &[u8], value: Option<Bytes>) {
        self.writes.insert((family, key.to_vec()), value.map(Into::into));
    }

    pub fn put_inline_body(&mut self, blob: BlobId, body: &[u8]) {
        self.writes.insert((keys::inline::FAMILY, keys::inline::key(blob)), Some(format::encode_inline_body(body)));
    }

    pub fn delete_inline_body(&mut self, blob: BlobId) {
        self.delete_raw(keys::inline::FAMILY, keys::inline::key(blob));
    }

    /// Reverts this command's change to a row. Returns whether there was such a change.
    pub fn revert(&mut self, family: StateColumnFamily, key: Vec<u8>) -> bool {
        self.writes.remove(&(family, key)).is_some()
    }

    /// Returns the state before this command. The result does not borrow the transaction, so it can be used while the
    /// transaction is modified.
    pub fn view_before_command(&self) -> &'a dyn StateReader {
        self.view
    }

    /// The rows that this command changes, with their new values.
    pub fn pending_writes(&self) -> impl Iterator<Item = (&(StateColumnFamily, Vec<u8>), &Option<Vec<u8>>)> {
        self.writes.iter()
    }

    /// Returns a row's encoded value as it was before this command.
    pub fn get_raw_before_transaction(
        &self,
        family: StateColumnFamily,
        key: &[u8],
    ) -> Result<Option<Bytes>, StoreError> {
        self.view.get(family, key)
    }

    /// Returns a row's encoded value, including the changes of this command.
    pub fn get_raw(&self, family: StateColumnFamily, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.writes.get(&(family, key.to_vec())) {
            Some(pending_value) => Ok(pending_value.as_deref().map(Bytes::copy_from_slice)),
            None => self.get_raw_before_transaction(family, key),
        }
    }

    /// Returns a row, or its previous value if this command deletes it.
    pub fn get_or_previous<T: Record>(&self, row: &Row<T>) -> Result<Option<T>, StoreError> {
        match self.get(row)? {
            Some(value) => Ok(Some(value)),
            None => row.get(self.view),
        }
    }

    /// Returns a cursor over the state before this command. The cursor does not borrow the transaction, so it can be
    /// used while the transaction is modified.
    pub fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + 'a> {
        self.view.cursor(family)
    }

    /// Returns the first key at or after `from` that begins with `prefix`, taking the changes of this command into
    /// account.
    pub fn first_key(
        &self,
        family: StateColumnFamily,
        from: &[u8],
        prefix: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let is_match = |((row_family, key), value): &(&(StateColumnFamily, Vec<u8>), &Option<Vec<u8>>)| {
            *row_family == family && key.starts_with(prefix) && value.is_some()
        };
        let family_writes =
            self.writes.range((family, from.to_vec())..).take_while(|((row_family, _), _)| *row_family == family);
        let first_written_key = family_writes.filter(is_match).map(|((_, key), _)| key).next();
        let mut cursor = self.view.cursor(family);
        cursor.seek(from)?;

        while let Some((key, _)) = cursor.entry().filter(|(key, _)| key.starts_with(prefix)) {
            if !self.writes.contains_key(&(family, key.to_vec())) {
                return Ok(Some(
                    first_written_key
                        .filter(|written_key| written_key.as_slice() < key)
                        .map_or_else(|| key.to_vec(), Clone::clone),
                ));
            }
            cursor.advance()?;
        }

        Ok(first_written_key.cloned())
    }

    pub fn into_mutations(mut self) -> Vec<Mutation> {
        let cell_state = std::mem::take(&mut self.cell_state);
        self.put(keys::meta::cell_state(), &cell_state);
        let to_mutation = |((family, key), value)| match value {
            Some(value) => Mutation::Put { family, key, value },
            None => Mutation::Delete { family, key },
        };
        self.range_deletions.into_iter().chain(self.writes.into_iter().map(to_mutation)).collect()
    }
}
