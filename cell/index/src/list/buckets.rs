//! Lists one page of an account's buckets, in the order of their names.

use crate::{
    keys::{self, entry_with_prefix},
    record::Bucket,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};

/// Which buckets to list.
#[derive(Debug, Clone, Copy, Default)]
pub struct BucketsQuery<'q> {
    pub prefix: &'q str,
    /// Lists only names after this one.
    pub after: Option<&'q str>,
    pub max_buckets: usize,
}

/// One page of buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketsPage {
    pub buckets: Vec<(String, Bucket)>,
    /// The last name of the page, when more follow.
    pub next_marker: Option<String>,
}

/// Returns one page of the buckets of `owner`.
pub fn list_buckets<R: StateReader + ?Sized>(
    reader: &R,
    owner: AccountId,
    query: &BucketsQuery<'_>,
) -> Result<BucketsPage, StoreError> {
    let mut page = BucketsPage::default();
    let owner_prefix = keys::buckets::owner_prefix(owner);
    let mut start = keys::buckets::by_owner(owner, query.prefix).key;
    if let Some(after) = query.after {
        let mut after_key = keys::buckets::by_owner(owner, after).key;
        after_key.push(0);
        start = start.max(after_key);
    }

    let mut cursor = reader.cursor(keys::buckets::FAMILY);
    cursor.seek(&start)?;
    while let Some((rest, _)) = entry_with_prefix(&*cursor, &owner_prefix) {
        if !rest.starts_with(query.prefix.as_bytes()) {
            break;
        }

        if page.buckets.len() == query.max_buckets {
            page.next_marker = page.buckets.last().map(|(name, _)| name.clone());
            break;
        }

        let name = keys::buckets::parse_name(rest)?;
        if let Some(bucket) = keys::buckets::by_name(&name).get(reader)? {
            page.buckets.push((name, bucket));
        }
        cursor.advance()?;
    }

    Ok(page)
}
