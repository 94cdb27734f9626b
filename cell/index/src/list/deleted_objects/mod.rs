//! Lists a page of deleted objects: keys that have no current object, but had one during the period that the [undo
//! log](crate::undo) covers. The undo log stores the previous values of recently changed objects.
//!
//! The log also has records of overwritten objects, which must be skipped. To bound the work per request, a page ends
//! after a fixed number of seeks, even if it is still empty.

use super::{ListQuery, ListedObject, prefix_grouper::PrefixGrouper};
use crate::{
    format,
    keys::{self, entry_with_prefix, objects, prefix_end},
    point_in_time::PointInTimeBucket,
    record::ObjectHead,
    undo::{OBJECT_KIND, PreviousValue, UndoItem, bucket_history::BucketHistory},
};
use bulkhead_cell_limits::undo::{
    DELETED_KEY_RECORDS_SEARCHED_MAX, DELETED_LISTING_SEEKS_MAX, LINEAR_SEEKS_BEFORE_BISECTION,
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{Cursor, StateReader, StoreError};

/// The last object that was stored under a key before the key was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedObject {
    pub object: ListedObject,
    pub deleted_at: Timestamp,
    /// The last moment at which the object existed.
    pub last_readable_at: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeletedObjectsPage {
    pub objects: Vec<DeletedObject>,
    /// The common prefixes that contain a deleted object. A prefix is also listed if it has too many undo records to
    /// check them all.
    pub common_prefixes: Vec<String>,
    /// The last key or common prefix that was examined, if more follow. Never a key within a common prefix.
    pub next_marker: Option<String>,
}

/// Lists the objects that were deleted after `bucket.as_of`. The page is empty if `max_keys` is 0.
pub fn list_deleted(
    view: &dyn StateReader,
    bucket: &PointInTimeBucket,
    query: &ListQuery<'_>,
) -> Result<DeletedObjectsPage, StoreError> {
    let grouper = PrefixGrouper::new(query.prefix, query.delimiter);
    let mut search = DeletedObjectSearch {
        view,
        bucket,
        history: BucketHistory::load(view, bucket.account, &bucket.name)?,
        undo_record_cursor: view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY),
        seek_count: 0,
    };
    let mut page = DeletedObjectsPage::default();
    let mut last_key = query.after.map(str::to_owned);
    while let Some(key) = search.next_key(grouper, last_key.as_deref())? {
        if page.objects.len() + page.common_prefixes.len() >= query.max_keys
            || search.seek_count >= DELETED_LISTING_SEEKS_MAX
        {
            page.next_marker = last_key.filter(|_| query.max_keys > 0);
            break;
        }

        if let Some(common_prefix) = grouper.common_prefix_len(key.as_bytes()).and_then(|len| key.get(..len)) {
            page.common_prefixes.extend(search.may_contain_deleted(common_prefix)?.then(|| common_prefix.to_owned()));
            last_key = Some(common_prefix.to_owned());
        } else {
            page.objects.extend(search.find_deleted(&key)?);
            last_key = Some(key);
        }
    }

    Ok(page)
}

struct DeletedObjectSearch<'s> {
    view: &'s dyn StateReader,
    bucket: &'s PointInTimeBucket,
    history: BucketHistory,
    undo_record_cursor: Box<dyn Cursor + 's>,
    seek_count: u64,
}

impl DeletedObjectSearch<'_> {
    /// Returns the first key under the listing's prefix that has an undo record and sorts after `after`, which is a key
    /// or a common prefix.
    fn next_key(&mut self, grouper: PrefixGrouper<'_>, after: Option<&str>) -> Result<Option<String>, StoreError> {
        let from = match after {
            None => Some(Vec::new()),
            Some(common_prefix) if grouper.is_common_prefix(common_prefix) => prefix_end(common_prefix.as_bytes()),
            Some(key) => Some([key.as_bytes(), &[0]].concat()),
        };

        let Some(from) = from else { return Ok(None) };
        let bucket_prefix = keys::undo::kind_prefix(self.bucket.account, &self.bucket.name, OBJECT_KIND);
        self.seek(&keys::undo::seek_key(&bucket_prefix, from.as_slice().max(grouper.prefix.as_bytes())))?;

        let key = entry_with_prefix(&*self.undo_record_cursor, &bucket_prefix)
            .map(|(rest, _)| keys::undo::parse_name(rest))
            .transpose()?;
        Ok(key.filter(|key| key.starts_with(grouper.prefix)))
    }

    fn may_contain_deleted(&mut self, common_prefix: &str) -> Result<bool, StoreError> {
        let seeks_max = self.seek_count + DELETED_LISTING_SEEKS_MAX;
        let mut last_key: Option<String> = None;
        while let Some(key) = self.next_key(PrefixGrouper::new(common_prefix, None), last_key.as_deref())? {
            if self.seek_count >= seeks_max || self.find_deleted(&key)?.is_some() {
                return Ok(true);
            }
            last_key = Some(key);
        }

        Ok(false)
    }

    fn find_deleted(&mut self, key: &str) -> Result<Option<DeletedObject>, StoreError> {
        if let Some(id) = self.bucket.id
            && self.view.get(objects::FAMILY, &objects::key_prefix(id, key.as_bytes()))?.is_some()
        {
            return Ok(None);
        }

        let mut end_ms = u64::MAX;
        for _ in 0..DELETED_KEY_RECORDS_SEARCHED_MAX {
            let Some((deleted_at, PreviousValue(object))) = self.last_undo_record(key, end_ms)? else { break };
            end_ms = deleted_at.0;
            let Some(object) = object else { continue };
            let head: ObjectHead = format::decode(&object)?;

            // An object that was written and deleted in the same millisecond is not visible at any point in time.
            if head.modified_at < deleted_at {
                let object =
                    ListedObject { key: key.to_owned(), head, storage_class: format::decode_storage_class(&object)? };
                return Ok(Some(DeletedObject { object, deleted_at, last_readable_at: Timestamp(deleted_at.0 - 1) }));
            }
        }

        Ok(None)
    }

    /// Finds the key's last undo record before `end_ms`. A key can have millions of records and cursors only move
    /// forward, so this switches to a binary search over time after the first few records.
    fn last_undo_record(
        &mut self,
        key: &str,
        mut end_ms: u64,
    ) -> Result<Option<(Timestamp, PreviousValue)>, StoreError> {
        let PointInTimeBucket { account, name, as_of, .. } = self.bucket;
        let item = UndoItem { bucket: name, kind: OBJECT_KIND, key };
        let item_prefix = keys::undo::item_prefix(*account, item);
        let mut start_ms = self.history.known_since(key).max(*as_of).0.saturating_add(1);
        let mut attempt_count = 0;
        let mut latest_record = None;

        while start_ms < end_ms {
            let seek_time_ms =
                if attempt_count < LINEAR_SEEKS_BEFORE_BISECTION { start_ms } else { start_ms.midpoint(end_ms) };
            attempt_count += 1;
            self.seek(&keys::undo::previous_value(*account, item, Timestamp(seek_time_ms)).key)?;
            if let Some((rest, record)) = entry_with_prefix(&*self.undo_record_cursor, &item_prefix)
                && let time = keys::undo::parse_record_time(rest)?
                && time.0 < end_ms
            {
                (start_ms, latest_record) = (time.0 + 1, Some((time, format::decode(record)?)));
            } else {
                end_ms = seek_time_ms;
            }
        }

        Ok(latest_record)
    }

    fn seek(&mut self, row_key: &[u8]) -> Result<(), StoreError> {
        self.seek_count += 1;
        self.undo_record_cursor.seek(row_key)
    }
}

#[cfg(test)]
mod tests;
