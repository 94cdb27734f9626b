//! A bucket's objects as they were at a moment: the present ones, with the [undo log](super::undo) laid over them.

use super::{
    format,
    history::{self, Found},
    keys::{self, objects, within},
    record::{Bucket, BucketId, Object},
    restrictions,
    undo::{self, Before, Item, OBJECT},
    version::{Tags, Versioning},
};
use bulkhead_cell_limits::undo::TAG_RECORDS_MAX;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::{Cursor, Family, Reader, StoreError};
use bytes::Bytes;

/// A bucket at a moment within its account's window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastBucket {
    pub account: AccountId,
    pub name: String,
    /// The account's bucket of this name today.
    pub id: Option<BucketId>,
    pub at: Timestamp,
}

impl PastBucket {
    /// The tags that an object of this moment has today, or had when it was deleted. `None` if they cannot be determined.
    pub fn latest_tags(
        &self,
        view: &impl Reader,
        bucket: &Bucket,
        key: &str,
        then: &Object,
    ) -> Result<Option<Tags>, StoreError> {
        let is_same = |other: &Object| (other.version(), other.etag) == (then.version(), then.etag);
        let today = history::find(view, bucket.id, key, then.version().name())?.and_then(Found::object);
        if let Some(today) = today.filter(is_same) {
            return Ok(Some(today.marks.tags));
        }
        // The log does not record changes to noncurrent versions, which an earlier bucket of this name may have had too.
        if bucket.mode.versioning != Versioning::Never || bucket.created > self.at {
            return Ok(None);
        }
        // After a recovery, the tenant could repeat a lost change of tags only for the objects that still existed.
        if restrictions::had_outdated_tags(view, self.account, &self.name, self.at)? {
            return Ok(None);
        }

        let item = Item { bucket: &self.name, kind: OBJECT, key };
        let mut records = view.cursor(keys::replays::FAMILY);
        let of_item = keys::undo::of_item(self.account, item);
        records.seek(&keys::undo::before(self.account, item, Timestamp(self.at.0.saturating_add(1))).key)?;
        let mut tags = None;
        for _ in 0..TAG_RECORDS_MAX {
            let Some((_, record)) = within(&*records, &of_item) else { return Ok(tags) };
            let object = format::decode::<Before>(record)?.0.as_deref().map(format::decode::<Object>).transpose()?;
            let Some(object) = object.filter(is_same) else { return Ok(tags) };
            tags = Some(object.marks.tags);
            records.advance()?;
        }
        Ok(None)
    }
}

/// A key with its encoded objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compared {
    pub key: String,
    pub then: Option<Bytes>,
    pub now: Option<Bytes>,
}

/// Walks over all keys that have an object or a record, in their order.
pub struct Walk<'w> {
    bucket: &'w PastBucket,
    present: Box<dyn Cursor + 'w>,
    records: Box<dyn Cursor + 'w>,
    /// The prefixes of the bucket's rows under these two cursors.
    of_present: Option<Vec<u8>>,
    of_records: Vec<u8>,
    /// The key of the record under the cursor.
    recorded: Option<String>,
}

impl<'w> Walk<'w> {
    /// Yields nothing until [`Walk::seek`].
    pub fn new(view: &'w dyn Reader, bucket: &'w PastBucket) -> Self {
        Self {
            bucket,
            present: view.cursor(objects::FAMILY),
            records: view.cursor(keys::replays::FAMILY),
            of_present: bucket.id.map(|id| objects::at(id, &[])),
            of_records: keys::undo::of_kind(bucket.account, &bucket.name, OBJECT),
            recorded: None,
        }
    }

    /// Goes on with the first key that is not before `from`.
    pub fn seek(&mut self, from: &[u8]) -> Result<(), StoreError> {
        if let Some(id) = self.bucket.id {
            self.present.seek(&objects::at(id, from))?;
        }
        self.seek_records(from)
    }

    fn seek_records(&mut self, from: &[u8]) -> Result<(), StoreError> {
        self.records.seek(&keys::undo::from(&self.of_records, from))?;
        self.recorded = within(&*self.records, &self.of_records).map(|(rest, _)| keys::undo::name(rest)).transpose()?;
        Ok(())
    }

    /// The next key; `None` after the last.
    pub fn step(&mut self) -> Result<Option<Compared>, StoreError> {
        let present = self.of_present.as_ref().and_then(|prefix| within(&*self.present, prefix));
        let present = present.filter(|(key, _)| self.recorded.as_ref().is_none_or(|other| *key <= other.as_bytes()));
        let (key, now) = match (present, &self.recorded) {
            (Some((key, value)), _) => (objects::key(key)?, Some(Bytes::copy_from_slice(value))),
            (None, Some(key)) => (key.clone(), None),
            (None, None) => return Ok(None),
        };
        let PastBucket { account, name, at, .. } = self.bucket;
        let then = match &now {
            Some(now) if self.recorded.as_ref() != Some(&key) => undo::existed_at(now, *at)?.then(|| now.clone()),
            Some(_) | None => {
                let item = Item { bucket: name, kind: OBJECT, key: &key };
                let then = undo::value_at(&mut *self.records, (*account, item), *at, now.as_deref())?;
                self.seek_records(&[key.as_bytes(), &[0]].concat())?;
                then
            }
        };
        if now.is_some() {
            self.present.advance()?;
        }
        Ok(Some(Compared { key, then, now }))
    }
}

/// A state of the index in which one bucket has the objects that it had at a moment. Cursors of objects see no other bucket.
pub struct Past<'p> {
    pub view: &'p dyn Reader,
    pub bucket: &'p PastBucket,
}

impl Past<'_> {
    /// The object's key in the key of a row, if that is an object of the bucket.
    fn key<'k>(&self, family: Family, row: &'k [u8]) -> Option<&'k [u8]> {
        row.strip_prefix(&self.bucket.id.filter(|_| family == objects::FAMILY)?.0.to_be_bytes())
    }
}

impl Reader for Past<'_> {
    fn get(&self, family: Family, row: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let now = self.view.get(family, row)?;
        let Some(key) = self.key(family, row) else { return Ok(now) };
        let PastBucket { account, name, at, .. } = self.bucket;
        let key = objects::key(key)?;
        let item = Item { bucket: name, kind: OBJECT, key: &key };
        undo::value_at(&mut *self.view.cursor(keys::replays::FAMILY), (*account, item), *at, now.as_deref())
    }

    fn cursor(&self, family: Family) -> Box<dyn Cursor + '_> {
        if family != objects::FAMILY {
            return self.view.cursor(family);
        }
        Box::new(PastObjects { past: self, walk: Walk::new(self.view, self.bucket), entry: None })
    }
}

struct PastObjects<'p> {
    past: &'p Past<'p>,
    walk: Walk<'p>,
    entry: Option<(Vec<u8>, Bytes)>,
}

impl Cursor for PastObjects<'_> {
    fn seek(&mut self, row: &[u8]) -> Result<(), StoreError> {
        self.entry = None;
        let Some(key) = self.past.key(objects::FAMILY, row) else { return Ok(()) };
        self.walk.seek(key)?;
        self.advance()
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.entry.as_ref().map(|(key, value)| (&key[..], &value[..]))
    }

    /// Passes over the keys that had no object then.
    fn advance(&mut self) -> Result<(), StoreError> {
        self.entry = None;
        while self.entry.is_none()
            && let Some(Compared { key, then, .. }) = self.walk.step()?
        {
            self.entry = self.past.bucket.id.map(|id| objects::at(id, key.as_bytes())).zip(then);
        }
        Ok(())
    }
}
