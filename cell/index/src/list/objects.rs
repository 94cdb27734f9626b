//! Lists one page of a bucket's current objects.

use super::prefix_grouper::PrefixGrouper;
use crate::{
    format,
    keys::{self, entry_with_prefix, prefix_end},
    record::{BucketId, ObjectHead},
    storage_class::StorageClass,
};
use bulkhead_cell_limits::undo::SKIPPED_KEYS_PER_STAGE_MAX;
use bulkhead_raft_store::{StateReader, StoreError};

/// Which objects to list.
#[derive(Debug, Clone, Copy, Default)]
pub struct ListQuery<'q> {
    pub prefix: &'q str,
    /// Groups keys into common prefixes. An empty delimiter is ignored.
    pub delimiter: Option<&'q str>,
    /// Lists only the entries after this key: the `marker` of ListObjects, the `start-after` of ListObjectsV2, or
    /// [`ListPage::next_marker`] of the previous page. If it is a common prefix, all keys below it are skipped.
    pub after: Option<&'q str>,
    /// The maximum total number of objects and common prefixes.
    pub max_keys: usize,
}

/// An object as a listing shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    pub key: String,
    pub head: ObjectHead,
    pub storage_class: StorageClass,
}

/// One page of objects. Objects and common prefixes are each in byte order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListPage {
    pub objects: Vec<ListedObject>,
    pub common_prefixes: Vec<String>,
    /// The last key or common prefix of the page, when more follow.
    pub next_marker: Option<String>,
    /// Whether a listing of the past has stopped at `next_marker` before the page was full, after skipping many keys.
    pub is_interrupted: bool,
    /// The number of index entries that were visited to produce the page.
    pub visited_entries: u64,
}

/// Lists one page of the objects of `bucket`. If `max_keys` is 0, the page is empty and has no successor.
pub fn list_objects<R: StateReader + ?Sized>(
    reader: &R,
    bucket: BucketId,
    query: &ListQuery<'_>,
) -> Result<ListPage, StoreError> {
    let mut page = ListPage::default();
    let grouper = PrefixGrouper::new(query.prefix, query.delimiter);
    let Some(start) = start_key(bucket, query, &grouper) else { return Ok(page) };
    if query.max_keys == 0 {
        return Ok(page);
    }

    let bucket_prefix = keys::objects::key_prefix(bucket, &[]);
    let row_prefix = keys::objects::key_prefix(bucket, query.prefix.as_bytes());
    let mut cursor = keys::prefix_cursor(reader, keys::objects::FAMILY, &row_prefix);
    cursor.seek(&start)?;
    page.visited_entries += 1;

    let mut next_marker = None;
    let mut skipped_count = 0;
    while let Some((key, value)) = entry_with_prefix(&*cursor, &bucket_prefix) {
        if !key.starts_with(query.prefix.as_bytes()) {
            break;
        }

        let is_full = page.objects.len() + page.common_prefixes.len() == query.max_keys;

        // In a view of the past, this key had no object.
        if value.is_empty() {
            skipped_count += 1;
            page.visited_entries += 1;
            if skipped_count >= SKIPPED_KEYS_PER_STAGE_MAX {
                // The next page would skip the keys below a marker that is a common prefix.
                let key = keys::objects::parse_key(key)?;
                if !grouper.is_common_prefix(&key) {
                    page.is_interrupted = !is_full;
                    page.next_marker = next_marker.or(Some(key));
                    break;
                }
            }

            cursor.advance()?;
            continue;
        }

        if is_full {
            page.next_marker = next_marker;
            break;
        }

        let fills_page = page.objects.len() + page.common_prefixes.len() + 1 == query.max_keys;
        if let Some(len) = grouper.common_prefix_len(key) {
            let common_prefix = keys::objects::parse_key(&key[..len])?;
            let next_key = prefix_end(&keys::objects::key_prefix(bucket, common_prefix.as_bytes()));
            next_marker = fills_page.then(|| common_prefix.clone());
            page.common_prefixes.push(common_prefix);
            let Some(next_key) = next_key else { break };
            cursor.seek(&next_key)?;
        } else {
            let key = keys::objects::parse_key(key)?;
            next_marker = fills_page.then(|| key.clone());
            page.objects.push(ListedObject {
                key,
                head: format::decode(value)?,
                storage_class: format::decode_storage_class(value)?,
            });
            cursor.advance()?;
        }

        page.visited_entries += 1;
    }

    Ok(page)
}

/// Returns the row key at which the page starts, or `None` if no key can match.
fn start_key(bucket: BucketId, query: &ListQuery<'_>, grouper: &PrefixGrouper<'_>) -> Option<Vec<u8>> {
    let prefix_start = keys::objects::key_prefix(bucket, query.prefix.as_bytes());
    let Some(after) = query.after else { return Some(prefix_start) };
    let mut next_key = keys::objects::key_prefix(bucket, after.as_bytes());
    if grouper.is_common_prefix(after) {
        next_key = prefix_end(&next_key)?;
    } else {
        next_key.push(0);
    }

    Some(next_key.max(prefix_start))
}
