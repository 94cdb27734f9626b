//! Reads all rows of an account, in the same form as the entries of its change feed. Another cell builds a copy of the
//! account by importing these rows and then applying the feed: see [`super::feed`].

use super::{
    feed::RowChange,
    format,
    keys::{
        accounts, buckets, credentials, entry_with_prefix, objects,
        owner::{RowOwner, owner_from_key},
        parts, prefix_end,
        row_types::{AccountRowType, RowCategory},
        uploads,
        versions::{self, VersionRowKind},
    },
    record::{Bucket, BucketId, Layout, Object, Part},
};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_raft_store::{StateColumnFamily, StateReader, StoreError};
use bytes::Bytes;

/// Returns up to `max` of an account's rows in the column family `accounts`, starting after the key `after`. Only rows
/// whose [`RowCategory`] is in `categories` are included.
pub fn account_rows(
    view: &dyn StateReader,
    account: AccountId,
    categories: &[RowCategory],
    after: &[u8],
    max: usize,
) -> Result<Vec<RowChange>, StoreError> {
    account_rows_page(view, account, categories, after, (max, usize::MAX))
}

/// Like [`account_rows`], but stops once the values add up to `max_bytes`.
pub fn account_rows_page(
    view: &dyn StateReader,
    account: AccountId,
    categories: &[RowCategory],
    after: &[u8],
    (max, max_bytes): (usize, usize),
) -> Result<Vec<RowChange>, StoreError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for row_type in AccountRowType::ALL.iter().filter(|row_type| categories.contains(&row_type.category())) {
        if rows.len() >= max || bytes >= max_bytes {
            break;
        }

        let prefix = accounts::row_type_prefix(*row_type, account);
        for_each_row(view, accounts::FAMILY, after.max(&prefix), &prefix, |key, value| {
            if key != after {
                rows.push(row_change(accounts::FAMILY, key, value));
                bytes += value.len();
            }
            Ok(rows.len() < max && bytes < max_bytes)
        })?;
    }

    Ok(rows)
}

/// Returns the ids of up to `max` access keys of an account and its users, starting after the id `after`.
pub fn access_key_ids(
    view: &dyn StateReader,
    account: AccountId,
    after: &[u8],
    max: usize,
) -> Result<Vec<AccessKeyId>, StoreError> {
    let prefix = credentials::account_prefix(account);
    let mut keys = Vec::new();
    for_each_row(view, credentials::FAMILY, &[&prefix, after, &[0]].concat(), &prefix, |key, _| {
        keys.push(credentials::parse_access_key(key.get(prefix.len()..).unwrap_or_default())?);
        Ok(keys.len() < max)
    })?;
    Ok(keys)
}

/// The rows of all access keys of an account.
pub fn access_key_rows(view: &dyn StateReader, account: AccountId) -> Result<Vec<RowChange>, StoreError> {
    let mut rows = Vec::new();
    for id in access_key_ids(view, account, &[], usize::MAX)? {
        for key in credentials::row_keys(&id) {
            rows.extend(
                view.get(credentials::FAMILY, &key)?.map(|value| row_change(credentials::FAMILY, &key, &value)),
            );
        }
    }

    Ok(rows)
}

/// Whether a row's value is a message of a queue.
pub fn is_queue_message_row(family: StateColumnFamily, key: &[u8]) -> bool {
    family == accounts::FAMILY && AccountRowType::of(key) == Some(AccountRowType::Message)
}

/// Whether a row's value is an object.
pub fn is_object_row(family: StateColumnFamily, key: &[u8]) -> Result<bool, StoreError> {
    Ok(family == objects::FAMILY
        || family == versions::FAMILY && matches!(versions::parse_key(key)?.1, VersionRowKind::Object(_)))
}

/// Returns the layout of a row that is an object or a part.
pub fn row_layout(family: StateColumnFamily, key: &[u8], value: &[u8]) -> Result<Option<Layout>, StoreError> {
    Ok(match family {
        parts::FAMILY => Some(Layout::Segments(format::decode::<Part>(value)?.segments)),
        _ if is_object_row(family, key)? => Some(format::decode::<Object>(value)?.layout),
        _ => None,
    })
}

/// The buckets of an account, ordered by name.
pub fn buckets(view: &dyn StateReader, account: AccountId) -> Result<Vec<(String, Bucket)>, StoreError> {
    let owner_prefix = buckets::owner_prefix(account);
    let mut cursor = view.cursor(buckets::FAMILY);
    cursor.seek(&owner_prefix)?;

    let mut owned_buckets = Vec::new();
    while let Some((name, _)) = entry_with_prefix(&*cursor, &owner_prefix) {
        let name = buckets::parse_name(name)?;
        if let Some(bucket) = buckets::by_name(&name).get(view)? {
            owned_buckets.push((name, bucket));
        }
        cursor.advance()?;
    }

    Ok(owned_buckets)
}

/// Returns the rows of the bucket itself and of its settings.
pub fn bucket_setting_rows(view: &dyn StateReader, bucket: BucketId, name: &str) -> Result<Vec<RowChange>, StoreError> {
    let mut rows = Vec::new();
    for key in buckets::setting_keys(bucket, name) {
        rows.extend(view.get(buckets::FAMILY, &key)?.map(|value| row_change(buckets::FAMILY, &key, &value)));
    }
    Ok(rows)
}

/// Returns up to `max` rows of objects, versions, uploads and parts in a bucket. `after` is the column family and key
/// of the last row that was already read.
pub fn bucket_content_rows(
    view: &dyn StateReader,
    bucket: BucketId,
    after: Option<(u8, &[u8])>,
    max: usize,
) -> Result<Vec<RowChange>, StoreError> {
    Ok(bucket_content_page(view, bucket, after, (max, usize::MAX))?.0)
}

/// Like [`bucket_content_rows`], but stops once the values add up to `max_bytes`. Also returns whether it has reached
/// the end of the bucket.
pub fn bucket_content_page(
    view: &dyn StateReader,
    bucket: BucketId,
    after: Option<(u8, &[u8])>,
    (max, max_bytes): (usize, usize),
) -> Result<(Vec<RowChange>, bool), StoreError> {
    let bucket_prefix = bucket.0.to_be_bytes();
    let (start_family, start_key) = after.unwrap_or((0, &bucket_prefix));
    let mut rows = Vec::new();
    let mut bytes = 0;
    for family in [objects::FAMILY, versions::FAMILY, uploads::FAMILY, parts::FAMILY] {
        if family.index < start_family {
            continue;
        }

        let from = if family.index == start_family { start_key } else { &bucket_prefix };
        for_each_row(view, family, from, &bucket_prefix, |key, value| {
            let is_after_start = family.index != start_family || key != start_key;
            if is_after_start && owner_from_key(family, key)? != RowOwner::Cell {
                rows.push(row_change(family, key, value));
                bytes += value.len();
            }
            Ok(rows.len() < max && bytes < max_bytes)
        })?;

        if rows.len() >= max || bytes >= max_bytes {
            return Ok((rows, false));
        }
    }

    Ok((rows, true))
}

fn row_change(family: StateColumnFamily, key: &[u8], value: &[u8]) -> RowChange {
    RowChange {
        family_index: family.index,
        key: Bytes::copy_from_slice(key),
        value: Some(Bytes::copy_from_slice(value)),
    }
}

/// Calls `visit` for each row at or after `from` whose key starts with `prefix`, until it returns false.
pub(crate) fn for_each_row(
    view: &dyn StateReader,
    family: StateColumnFamily,
    from: &[u8],
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    // Give the cursor an upper bound. Otherwise it would scan all the storage engine's tombstones after the prefix,
    // such as those of another account's deleted messages.
    let mut cursor = match prefix_end(prefix) {
        Some(end) if from >= end.as_slice() => return Ok(()),
        Some(end) => view.cursor_with_upper_bound(family, &end),
        None => view.cursor(family),
    };

    cursor.seek(from)?;
    while let Some((key, value)) = cursor.entry().filter(|(key, _)| key.starts_with(prefix)) {
        if !visit(key, value)? {
            break;
        }
        cursor.advance()?;
    }

    Ok(())
}
