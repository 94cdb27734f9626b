//! Lists one page of the parts of a multipart upload, in the order of their numbers.

use crate::{
    format,
    keys::{self, entry_with_prefix},
    record::{BucketId, Part, UploadId},
};
use bulkhead_raft_store::{StateReader, StoreError};

/// Which parts to list.
#[derive(Debug, Clone, Copy)]
pub struct PartsQuery<'q> {
    pub key: &'q str,
    pub upload_id: UploadId,
    /// Lists only parts after this number; 0 lists from the first.
    pub after: u16,
    pub max_parts: usize,
}

/// One page of parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartsPage {
    pub parts: Vec<(u16, Part)>,
    /// The last part of the page, when more follow.
    pub next_marker: Option<u16>,
}

/// Returns one page of the parts of an upload. The page is empty if the upload does not exist.
pub fn list_parts<R: StateReader + ?Sized>(
    reader: &R,
    bucket: BucketId,
    query: &PartsQuery<'_>,
) -> Result<PartsPage, StoreError> {
    let mut page = PartsPage::default();
    let Some(first_number) = query.after.checked_add(1) else { return Ok(page) };
    let upload_prefix = keys::parts::upload_prefix(bucket, query.key, query.upload_id);
    let mut cursor = keys::prefix_cursor(reader, keys::parts::FAMILY, &upload_prefix);
    cursor.seek(&keys::parts::row(bucket, query.key, query.upload_id, first_number).key)?;

    while let Some((rest, value)) = entry_with_prefix(&*cursor, &upload_prefix) {
        if page.parts.len() == query.max_parts {
            page.next_marker = page.parts.last().map(|(number, _)| *number);
            break;
        }
        page.parts.push((keys::parts::parse_number(rest)?, format::decode(value)?));
        cursor.advance()?;
    }

    Ok(page)
}
