//! A page of the keys that have no current object, but had one within the [undo log](crate::undo).
//!
//! The log also has records of overwritten objects. A page ends after a fixed amount of work, even if it is empty.

use super::{ListQuery, ListedObject, fold::Fold};
use crate::{
    format,
    keys::{self, after_prefix, objects, within},
    past::PastBucket,
    record::ObjectHead,
    undo::{Before, Item, OBJECT},
};
use bulkhead_cell_limits::undo::{DELETED_LINEAR_SEEKS, DELETED_RECORDS_MAX, DELETED_SEEKS_MAX};
use bulkhead_model::Timestamp;
use bulkhead_replica::{Cursor, Reader, StoreError};

/// The last object that a key had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedObject {
    pub object: ListedObject,
    pub deleted: Timestamp,
    /// The last moment at which the object existed.
    pub readable: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeletedPage {
    pub objects: Vec<DeletedObject>,
    /// Folders that contain a deleted object, or too many records to rule that out.
    pub common_prefixes: Vec<String>,
    /// The last key or common prefix that was examined, if more follow. Never a key within a common prefix.
    pub next: Option<String>,
}

/// Lists the objects that were deleted after the moment of `bucket`. The page is empty if `max_keys` is 0.
pub fn list_deleted(view: &dyn Reader, bucket: &PastBucket, query: &ListQuery<'_>) -> Result<DeletedPage, StoreError> {
    let fold = Fold::new(query.prefix, query.delimiter);
    let mut search = Search { view, bucket, records: view.cursor(keys::replays::FAMILY), seeks: 0 };
    let mut page = DeletedPage::default();
    let mut last = query.after.map(str::to_owned);
    while let Some(key) = search.next_key(fold, last.as_deref())? {
        if page.objects.len() + page.common_prefixes.len() >= query.max_keys || search.seeks >= DELETED_SEEKS_MAX {
            page.next = last.filter(|_| query.max_keys > 0);
            break;
        }
        if let Some(folder) = fold.common(key.as_bytes()).and_then(|len| key.get(..len)) {
            page.common_prefixes.extend(search.may_have_deleted(folder)?.then(|| folder.to_owned()));
            last = Some(folder.to_owned());
        } else {
            page.objects.extend(search.deleted(&key)?);
            last = Some(key);
        }
    }
    Ok(page)
}

struct Search<'s> {
    view: &'s dyn Reader,
    bucket: &'s PastBucket,
    records: Box<dyn Cursor + 's>,
    seeks: u64,
}

impl Search<'_> {
    /// The first key below the prefix that has a record and follows `after`, which is a key or a common prefix.
    fn next_key(&mut self, fold: Fold<'_>, after: Option<&str>) -> Result<Option<String>, StoreError> {
        let from = match after {
            None => Some(Vec::new()),
            Some(folder) if fold.is_common(folder) => after_prefix(folder.as_bytes()),
            Some(key) => Some([key.as_bytes(), &[0]].concat()),
        };
        let Some(from) = from else { return Ok(None) };
        let of_bucket = keys::undo::of_kind(self.bucket.account, &self.bucket.name, OBJECT);
        self.seek(&keys::undo::from(&of_bucket, from.as_slice().max(fold.prefix.as_bytes())))?;
        let key = within(&*self.records, &of_bucket).map(|(rest, _)| keys::undo::name(rest)).transpose()?;
        Ok(key.filter(|key| key.starts_with(fold.prefix)))
    }

    fn may_have_deleted(&mut self, folder: &str) -> Result<bool, StoreError> {
        let seeks_max = self.seeks + DELETED_SEEKS_MAX;
        let mut last: Option<String> = None;
        while let Some(key) = self.next_key(Fold::new(folder, None), last.as_deref())? {
            if self.seeks >= seeks_max || self.deleted(&key)?.is_some() {
                return Ok(true);
            }
            last = Some(key);
        }
        Ok(false)
    }

    fn deleted(&mut self, key: &str) -> Result<Option<DeletedObject>, StoreError> {
        if let Some(id) = self.bucket.id
            && self.view.get(objects::FAMILY, &objects::at(id, key.as_bytes()))?.is_some()
        {
            return Ok(None);
        }
        let mut end = u64::MAX;
        for _ in 0..DELETED_RECORDS_MAX {
            let Some((deleted, Before(object))) = self.last_record(key, end)? else { break };
            end = deleted.0;
            let Some(object) = object else { continue };
            let head: ObjectHead = format::decode(&object)?;
            // An object that was written and deleted in the same millisecond existed at no moment.
            if head.modified < deleted {
                let object = ListedObject { key: key.to_owned(), head, class: format::class_of(&object)? };
                return Ok(Some(DeletedObject { object, deleted, readable: Timestamp(deleted.0 - 1) }));
            }
        }
        Ok(None)
    }

    /// The key's last record before `end`. A key can have millions of records, and cursors only move forward.
    fn last_record(&mut self, key: &str, mut end: u64) -> Result<Option<(Timestamp, Before)>, StoreError> {
        let PastBucket { account, name, at, .. } = self.bucket;
        let item = Item { bucket: name, kind: OBJECT, key };
        let of_item = keys::undo::of_item(*account, item);
        let mut start = at.0.saturating_add(1);
        let mut probes = 0;
        let mut last = None;
        while start < end {
            let probe = if probes < DELETED_LINEAR_SEEKS { start } else { start.midpoint(end) };
            probes += 1;
            self.seek(&keys::undo::before(*account, item, Timestamp(probe)).key)?;
            if let Some((rest, record)) = within(&*self.records, &of_item)
                && let time = keys::undo::time(rest)?
                && time.0 < end
            {
                (start, last) = (time.0 + 1, Some((time, format::decode(record)?)));
            } else {
                end = probe;
            }
        }
        Ok(last)
    }

    fn seek(&mut self, row: &[u8]) -> Result<(), StoreError> {
        self.seeks += 1;
        self.records.seek(row)
    }
}

#[cfg(test)]
mod tests;
