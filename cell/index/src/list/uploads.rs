//! Lists one page of a bucket's multipart uploads in progress, ordered by key and then by the time at which they were
//! initiated.

use super::prefix_grouper::PrefixGrouper;
use crate::{
    format,
    keys::{self, prefix_end},
    record::{BucketId, Upload, UploadId},
};
use bulkhead_raft_store::{StateReader, StoreError};

/// Which uploads to list.
#[derive(Debug, Clone, Copy, Default)]
pub struct UploadsQuery<'q> {
    pub prefix: &'q str,
    /// Groups keys into common prefixes. An empty delimiter is ignored.
    pub delimiter: Option<&'q str>,
    /// Lists only the entries after all uploads of this key or, if it is a common prefix, after all keys below it.
    pub key_marker: Option<&'q str>,
    /// Together with a key marker, lists only the entries after this upload of that key.
    pub upload_id_marker: Option<UploadId>,
    /// The maximum total number of uploads and common prefixes.
    pub max_uploads: usize,
}

/// An upload as a listing shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedUpload {
    pub key: String,
    pub upload_id: UploadId,
    pub record: Upload,
}

/// Where the next page begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadPageMarker {
    pub key: String,
    /// `None` if `key` is a common prefix.
    pub upload_id: Option<UploadId>,
}

/// One page of uploads. Uploads and common prefixes are each in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UploadsPage {
    pub uploads: Vec<ListedUpload>,
    pub common_prefixes: Vec<String>,
    /// The last upload or common prefix of the page, when more follow.
    pub next_marker: Option<UploadPageMarker>,
    /// The number of index entries that were visited to produce the page.
    pub visited_entries: u64,
}

/// Returns one page of the uploads of `bucket`.
pub fn list_uploads<R: StateReader + ?Sized>(
    reader: &R,
    bucket: BucketId,
    query: &UploadsQuery<'_>,
) -> Result<UploadsPage, StoreError> {
    let mut page = UploadsPage::default();
    let grouper = PrefixGrouper::new(query.prefix, query.delimiter);
    let Some(start) = start_key(bucket, query, &grouper) else { return Ok(page) };
    if query.max_uploads == 0 {
        return Ok(page);
    }

    let row_prefix = keys::escaped_partial_key_prefix(bucket, query.prefix);
    let mut cursor = keys::prefix_cursor(reader, keys::uploads::FAMILY, &row_prefix);
    cursor.seek(&start)?;
    page.visited_entries += 1;

    let mut last_marker = None;
    while let Some((bytes, value)) = cursor.entry() {
        if !bytes.starts_with(&row_prefix) {
            break;
        }

        if page.uploads.len() + page.common_prefixes.len() == query.max_uploads {
            page.next_marker = last_marker;
            break;
        }

        let (key, upload_id) = keys::uploads::parse_key(bytes)?;
        if let Some(common_prefix) = grouper.common_prefix_len(key.as_bytes()).and_then(|len| key.get(..len)) {
            let next_key = prefix_end(&keys::escaped_partial_key_prefix(bucket, common_prefix));
            last_marker = Some(UploadPageMarker { key: common_prefix.to_owned(), upload_id: None });
            page.common_prefixes.push(common_prefix.to_owned());
            let Some(next_key) = next_key else { break };
            cursor.seek(&next_key)?;
        } else {
            last_marker = Some(UploadPageMarker { key: key.clone(), upload_id: Some(upload_id) });
            page.uploads.push(ListedUpload { key, upload_id, record: format::decode(value)? });
            cursor.advance()?;
        }

        page.visited_entries += 1;
    }

    Ok(page)
}

/// Returns the row key at which the page starts, or `None` if no key can match.
fn start_key(bucket: BucketId, query: &UploadsQuery<'_>, grouper: &PrefixGrouper<'_>) -> Option<Vec<u8>> {
    let prefix_start = keys::escaped_partial_key_prefix(bucket, query.prefix);
    let next_key = match (query.key_marker, query.upload_id_marker) {
        (None, _) => return Some(prefix_start),
        (Some(marker), None) if grouper.is_common_prefix(marker) => {
            prefix_end(&keys::escaped_partial_key_prefix(bucket, marker))?
        }
        (Some(marker), None) => prefix_end(&keys::escaped_key_prefix(bucket, marker))?,
        (Some(marker), Some(upload_id)) => prefix_end(&keys::uploads::row(bucket, marker, upload_id).key)?,
    };

    Some(next_key.max(prefix_start))
}
