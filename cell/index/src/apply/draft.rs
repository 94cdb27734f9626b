//! The changes of one command while it is decided. Lookups include them; cursors read the state before the command.

use crate::{
    bookkeeping::CellState,
    format::{self, Record},
    history::Rows,
    keys::{self, Row},
    notification::{Cause, ObjectEvent},
    record::{BlobId, BucketId},
};
use bulkhead_model::{Timestamp, blueprint::Capacity, erasure::Erasure};
use bulkhead_replica::{Cursor, Family, Mutation, Reader, StoreError};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The changes of one command, sorted by family and key, so that equal decisions give equal mutations.
pub(super) struct Draft<'a> {
    view: &'a dyn Reader,
    /// `None` deletes.
    writes: BTreeMap<(Family, Vec<u8>), Option<Vec<u8>>>,
    ranges: Vec<Mutation>,
    noted: BTreeMap<BucketId, Vec<ObjectEvent>>,
    /// The cell's format version when this command is applied.
    pub cell_format: u8,
    pub cause: Option<Cause>,
    /// The proposer did not know the time, so [`Self::time`] may be that of a much earlier command.
    pub is_time_stale: bool,
    /// See [`FeedEntry::is_relocation`](crate::feed::FeedEntry::is_relocation).
    pub is_relocation: bool,
    pub cell: CellState,
    pub capacity: &'a Capacity,
    pub erasure: Option<Erasure>,
}

impl Rows for Draft<'_> {
    fn row<T: Record>(&self, row: &Row<T>) -> Result<Option<T>, StoreError> {
        self.get(row)
    }
}

impl<'a> Draft<'a> {
    pub fn new(view: &'a dyn Reader, cell: CellState, capacity: &'a Capacity) -> Self {
        Self {
            view,
            writes: BTreeMap::new(),
            ranges: Vec::new(),
            noted: BTreeMap::new(),
            cell_format: 0,
            cause: None,
            is_time_stale: false,
            is_relocation: false,
            cell,
            capacity,
            erasure: None,
        }
    }

    /// Time of this command, never before that of an earlier one.
    pub fn time(&self) -> Timestamp {
        self.cell.time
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

    /// Notes a change for [`super::events`]. If the command can skip a refused item, call this after the item's last check.
    pub fn note(&mut self, bucket: BucketId, change: impl FnOnce() -> ObjectEvent) {
        if self.cell.queues.is_used {
            self.noted.entry(bucket).or_default().push(change());
        }
    }

    pub fn take_noted(&mut self) -> BTreeMap<BucketId, Vec<ObjectEvent>> {
        std::mem::take(&mut self.noted)
    }

    /// Deletes a row whose key came from a cursor.
    pub fn delete_at(&mut self, family: Family, key: Vec<u8>) {
        self.writes.insert((family, key), None);
    }

    /// Deletes all stored rows whose keys begin with `prefix`. The rest of this command still sees them, and feeds do not learn of the deletion.
    pub fn delete_prefix(&mut self, family: Family, prefix: Vec<u8>) {
        let end = keys::after_prefix(&prefix).expect("a tag is below 0xff");
        self.ranges.push(Mutation::DeleteRange { family, keys: prefix..end });
    }

    /// Stores an encoded value, or deletes the row.
    pub fn put_or_delete(&mut self, family: Family, key: &[u8], value: Option<Bytes>) {
        self.writes.insert((family, key.to_vec()), value.map(Into::into));
    }

    pub fn put_body(&mut self, blob: BlobId, body: &[u8]) {
        self.writes.insert((keys::inline::FAMILY, keys::inline::key(blob)), Some(format::encode_body(body)));
    }

    pub fn delete_body(&mut self, blob: BlobId) {
        self.delete_at(keys::inline::FAMILY, keys::inline::key(blob));
    }

    /// Takes back this command's change of a row. Returns whether it had one.
    pub fn take_back(&mut self, family: Family, key: Vec<u8>) -> bool {
        self.writes.remove(&(family, key)).is_some()
    }

    /// The state before this command. It outlives borrows of the draft.
    pub fn view(&self) -> &'a dyn Reader {
        self.view
    }

    /// The rows that this command changes, with their new values.
    pub fn writes(&self) -> impl Iterator<Item = (&(Family, Vec<u8>), &Option<Vec<u8>>)> {
        self.writes.iter()
    }

    /// An encoded value as it was before this command.
    pub fn stored(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.view.get(family, key)
    }

    /// An encoded value with the changes of this command.
    pub fn now(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.writes.get(&(family, key.to_vec())) {
            Some(written) => Ok(written.as_deref().map(Bytes::copy_from_slice)),
            None => self.stored(family, key),
        }
    }

    /// A row, even if this command deletes it.
    pub fn now_or_before<T: Record>(&self, row: &Row<T>) -> Result<Option<T>, StoreError> {
        match self.get(row)? {
            Some(value) => Ok(Some(value)),
            None => row.get(self.view),
        }
    }

    /// A cursor over the state before this command. It outlives borrows of the draft.
    pub fn cursor(&self, family: Family) -> Box<dyn Cursor + 'a> {
        self.view.cursor(family)
    }

    /// The key of the first row from `from` on whose key begins with `prefix`, with the changes of this command.
    pub fn first(&self, family: Family, from: &[u8], prefix: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let is_there = |((of, key), value): &(&(Family, Vec<u8>), &Option<Vec<u8>>)| {
            *of == family && key.starts_with(prefix) && value.is_some()
        };
        let changed = self.writes.range((family, from.to_vec())..).take_while(|((of, _), _)| *of == family);
        let written = changed.filter(is_there).map(|((_, key), _)| key).next();
        let mut cursor = self.view.cursor(family);
        cursor.seek(from)?;
        while let Some((key, _)) = cursor.entry().filter(|(key, _)| key.starts_with(prefix)) {
            if !self.writes.contains_key(&(family, key.to_vec())) {
                return Ok(Some(
                    written.filter(|written| written.as_slice() < key).map_or_else(|| key.to_vec(), Clone::clone),
                ));
            }
            cursor.advance()?;
        }
        Ok(written.cloned())
    }

    pub fn into_mutations(mut self) -> Vec<Mutation> {
        let cell = std::mem::take(&mut self.cell);
        self.put(keys::meta::cell(), &cell);
        let change = |((family, key), value)| match value {
            Some(value) => Mutation::Put { family, key, value },
            None => Mutation::Delete { family, key },
        };
        self.ranges.into_iter().chain(self.writes.into_iter().map(change)).collect()
    }
}
