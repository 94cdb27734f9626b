//! Reads a bucket's objects as they were at an earlier time, by overlaying the [undo log](super::undo) on the current
//! objects. The undo log stores the previous values of recently changed objects.
//!
//! A key whose history at that time was [erased or not kept](super::undo::bucket_history) appears as it is now.

use super::{
    format,
    keys::{self, entry_with_prefix, objects},
    record::{Bucket, BucketId, Object},
    restrictions,
    undo::{self, OBJECT_KIND, PreviousValue, UndoItem, bucket_history::BucketHistory},
    version::{Tags, Versioning},
    version_lookup::{self, StoredVersion},
};
use bulkhead_cell_limits::undo::TAG_LOOKUP_UNDO_RECORDS_MAX;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{Cursor, StateColumnFamily, StateReader, StoreError};
use bytes::Bytes;

/// A bucket at a point in time that its account's undo log covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PointInTimeBucket {
    pub account: AccountId,
    pub name: String,
    /// The id of the account's current bucket of this name.
    pub id: Option<BucketId>,
    pub as_of: Timestamp,
}

impl PointInTimeBucket {
    /// Returns the most recent tags of `past_object`: those that it has now, or those that it had when it was deleted.
    /// Returns `None` if they cannot be determined.
    pub fn latest_tags(
        &self,
        view: &impl StateReader,
        bucket: &Bucket,
        key: &str,
        past_object: &Object,
    ) -> Result<Option<Tags>, StoreError> {
        let is_same_object =
            |other: &Object| (other.version(), other.etag) == (past_object.version(), past_object.etag);
        let current_object =
            version_lookup::find_version(view, bucket.id, key, past_object.version().client_version_id())?
                .and_then(StoredVersion::into_object);
        if let Some(current_object) = current_object.filter(is_same_object) {
            return Ok(Some(current_object.attributes.tags));
        }

        // The undo log does not record changes to noncurrent versions, so it cannot provide the tags in a versioned
        // bucket. If the bucket was created after `as_of`, its predecessor of the same name may have been versioned.
        if bucket.mode.versioning != Versioning::Never || bucket.created_at > self.as_of {
            return Ok(None);
        }

        // A recovery may have lost changes to tags. The tenant could repeat those changes only for objects that still
        // existed, so the tags that the undo log has for a deleted object may be outdated.
        if restrictions::had_outdated_tags(view, self.account, &self.name, self.as_of)? {
            return Ok(None);
        }

        let item = UndoItem { bucket: &self.name, kind: OBJECT_KIND, key };
        let mut undo_records = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
        let item_prefix = keys::undo::item_prefix(self.account, item);
        undo_records
            .seek(&keys::undo::previous_value(self.account, item, Timestamp(self.as_of.0.saturating_add(1))).key)?;

        let mut tags = None;
        for _ in 0..TAG_LOOKUP_UNDO_RECORDS_MAX {
            let Some((_, record)) = entry_with_prefix(&*undo_records, &item_prefix) else { return Ok(tags) };
            let object =
                format::decode::<PreviousValue>(record)?.0.as_deref().map(format::decode::<Object>).transpose()?;
            let Some(object) = object.filter(is_same_object) else { return Ok(tags) };
            tags = Some(object.attributes.tags);
            undo_records.advance()?;
        }

        Ok(None)
    }
}

/// An object key, with the encoded object that it had at the earlier time and the one that it has now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyComparison {
    pub key: String,
    pub past_value: Option<Bytes>,
    pub current_value: Option<Bytes>,
}

/// Iterates in key order over all keys that have a current object or an undo record.
pub struct ComparisonCursor<'w> {
    view: &'w dyn StateReader,
    bucket: &'w PointInTimeBucket,
    /// Loaded by the first seek.
    history: Option<BucketHistory>,
    current_objects: Box<dyn Cursor + 'w>,
    undo_records: Box<dyn Cursor + 'w>,
    /// The key prefixes of the bucket's rows for `current_objects` and for `undo_records`.
    objects_prefix: Option<Vec<u8>>,
    undo_records_prefix: Vec<u8>,
    /// The object key of the undo record at the `undo_records` cursor.
    undo_record_key: Option<String>,
}

impl<'w> ComparisonCursor<'w> {
    /// Creates a cursor that yields nothing until [`ComparisonCursor::seek`] is called.
    pub fn new(view: &'w dyn StateReader, bucket: &'w PointInTimeBucket) -> Self {
        Self {
            view,
            bucket,
            history: None,
            current_objects: view.cursor(objects::FAMILY),
            undo_records: view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY),
            objects_prefix: bucket.id.map(|id| objects::key_prefix(id, &[])),
            undo_records_prefix: keys::undo::kind_prefix(bucket.account, &bucket.name, OBJECT_KIND),
            undo_record_key: None,
        }
    }

    /// Continues at the first key that is not before `from`.
    pub fn seek(&mut self, from: &[u8]) -> Result<(), StoreError> {
        if self.history.is_none() {
            self.history = Some(BucketHistory::load(self.view, self.bucket.account, &self.bucket.name)?);
        }
        if let Some(id) = self.bucket.id {
            self.current_objects.seek(&objects::key_prefix(id, from))?;
        }
        self.seek_undo_records(from)
    }

    fn seek_undo_records(&mut self, from: &[u8]) -> Result<(), StoreError> {
        self.undo_records.seek(&keys::undo::seek_key(&self.undo_records_prefix, from))?;
        self.undo_record_key = entry_with_prefix(&*self.undo_records, &self.undo_records_prefix)
            .map(|(rest, _)| keys::undo::parse_name(rest))
            .transpose()?;
        Ok(())
    }

    /// Returns the comparison for the next key, or `None` after the last key.
    pub fn next_comparison(&mut self) -> Result<Option<KeyComparison>, StoreError> {
        let current_entry =
            self.objects_prefix.as_ref().and_then(|prefix| entry_with_prefix(&*self.current_objects, prefix));
        let current_entry = current_entry.filter(|(key, _)| {
            self.undo_record_key.as_ref().is_none_or(|undo_record_key| *key <= undo_record_key.as_bytes())
        });
        let (key, current_value) = match (current_entry, &self.undo_record_key) {
            (Some((key, value)), _) => (objects::parse_key(key)?, Some(Bytes::copy_from_slice(value))),
            (None, Some(key)) => (key.clone(), None),
            (None, None) => return Ok(None),
        };

        let PointInTimeBucket { account, name, as_of, .. } = self.bucket;
        let past_value = match &current_value {
            Some(current_value) if self.undo_record_key.as_ref() != Some(&key) => {
                undo::existed_at(current_value, *as_of)?.then(|| current_value.clone())
            }
            Some(_) | None => {
                let item = UndoItem { bucket: name, kind: OBJECT_KIND, key: &key };
                let past_value =
                    undo::value_at(&mut *self.undo_records, (*account, item), *as_of, current_value.as_deref())?;
                self.seek_undo_records(&[key.as_bytes(), &[0]].concat())?;
                past_value
            }
        };

        if current_value.is_some() {
            self.current_objects.advance()?;
        }

        let is_unknown = self.history.as_ref().is_some_and(|history| *as_of < history.known_since(&key));
        let past_value = if is_unknown { current_value.clone() } else { past_value };
        Ok(Some(KeyComparison { key, past_value, current_value }))
    }
}

/// A view of the index in which one bucket has the objects that it had at an earlier time. Cursors over objects see no
/// other bucket. They stop with an empty value at each key that had no object then, so that no step is long.
pub struct PointInTimeView<'p> {
    pub view: &'p dyn StateReader,
    pub bucket: &'p PointInTimeBucket,
}

impl PointInTimeView<'_> {
    /// Extracts the object key from a row key, if the row is an object of this bucket.
    fn object_key<'k>(&self, family: StateColumnFamily, row_key: &'k [u8]) -> Option<&'k [u8]> {
        row_key.strip_prefix(&self.bucket.id.filter(|_| family == objects::FAMILY)?.0.to_be_bytes())
    }
}

impl StateReader for PointInTimeView<'_> {
    fn get(&self, family: StateColumnFamily, row_key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let current_value = self.view.get(family, row_key)?;
        let Some(key) = self.object_key(family, row_key) else { return Ok(current_value) };
        let PointInTimeBucket { account, name, as_of, .. } = self.bucket;
        let key = objects::parse_key(key)?;
        if *as_of < BucketHistory::load(self.view, *account, name)?.known_since(&key) {
            return Ok(current_value);
        }

        let item = UndoItem { bucket: name, kind: OBJECT_KIND, key: &key };
        undo::value_at(
            &mut *self.view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY),
            (*account, item),
            *as_of,
            current_value.as_deref(),
        )
    }

    fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + '_> {
        if family != objects::FAMILY {
            return self.view.cursor(family);
        }
        Box::new(PastObjectCursor {
            past_view: self,
            comparisons: ComparisonCursor::new(self.view, self.bucket),
            entry: None,
        })
    }
}

struct PastObjectCursor<'p> {
    past_view: &'p PointInTimeView<'p>,
    comparisons: ComparisonCursor<'p>,
    entry: Option<(Vec<u8>, Bytes)>,
}

impl Cursor for PastObjectCursor<'_> {
    fn seek(&mut self, row_key: &[u8]) -> Result<(), StoreError> {
        self.entry = None;
        let Some(key) = self.past_view.object_key(objects::FAMILY, row_key) else { return Ok(()) };
        self.comparisons.seek(key)?;
        self.advance()
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.entry.as_ref().map(|(key, value)| (&key[..], &value[..]))
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.entry = None;
        if let Some(KeyComparison { key, past_value, .. }) = self.comparisons.next_comparison()? {
            let row_key = self.past_view.bucket.id.map(|id| objects::key_prefix(id, key.as_bytes()));
            self.entry = row_key.map(|row_key| (row_key, past_value.unwrap_or_default()));
        }
        Ok(())
    }
}
