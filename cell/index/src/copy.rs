//! Reads an account as a whole: every row that it has, in the form of its change feed. Together they make a copy of the account: see [`super::feed`].

use super::{
    feed::RowChange,
    format,
    keys::{
        accounts, after_prefix, buckets, credentials, objects, parts,
        subject::{Subject, subject},
        tags::{AccountTag, Belongs},
        uploads,
        versions::{self, Kind},
        within,
    },
    record::{Bucket, BucketId, Layout, Object, Part},
};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_replica::{Family, Reader, StoreError};
use bytes::Bytes;

/// Up to `max` of an account's rows of these kinds in the family `accounts`, after the key `after`.
pub fn account(
    view: &dyn Reader,
    account: AccountId,
    kinds: &[Belongs],
    after: &[u8],
    max: usize,
) -> Result<Vec<RowChange>, StoreError> {
    account_page(view, account, kinds, after, (max, usize::MAX))
}

/// Like [`account`], but takes no further row once the values have `max_bytes`.
pub fn account_page(
    view: &dyn Reader,
    account: AccountId,
    kinds: &[Belongs],
    after: &[u8],
    (max, max_bytes): (usize, usize),
) -> Result<Vec<RowChange>, StoreError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for kind in AccountTag::ALL.iter().filter(|kind| kinds.contains(&kind.belongs())) {
        if rows.len() >= max || bytes >= max_bytes {
            break;
        }
        let prefix = accounts::of_kind(*kind, account);
        each(view, accounts::FAMILY, after.max(&prefix), &prefix, |key, value| {
            if key != after {
                rows.push(row(accounts::FAMILY, key, value));
                bytes += value.len();
            }
            Ok(rows.len() < max && bytes < max_bytes)
        })?;
    }
    Ok(rows)
}

/// Up to `max` access keys of an account and its users, after the id `after`.
pub fn access_keys(
    view: &dyn Reader,
    account: AccountId,
    after: &[u8],
    max: usize,
) -> Result<Vec<AccessKeyId>, StoreError> {
    let prefix = credentials::of_account(account);
    let mut keys = Vec::new();
    each(view, credentials::FAMILY, &[&prefix, after, &[0]].concat(), &prefix, |key, _| {
        keys.push(credentials::access_key(key.get(prefix.len()..).unwrap_or_default())?);
        Ok(keys.len() < max)
    })?;
    Ok(keys)
}

/// The rows of all access keys of an account.
pub fn credentials(view: &dyn Reader, account: AccountId) -> Result<Vec<RowChange>, StoreError> {
    let mut rows = Vec::new();
    for id in access_keys(view, account, &[], usize::MAX)? {
        for key in credentials::rows_of(&id) {
            rows.extend(view.get(credentials::FAMILY, &key)?.map(|value| row(credentials::FAMILY, &key, &value)));
        }
    }
    Ok(rows)
}

/// Whether a row's value is a message of a queue.
pub fn is_message(family: Family, key: &[u8]) -> bool {
    family == accounts::FAMILY && AccountTag::of(key) == Some(AccountTag::Message)
}

/// Whether a row's value is an object.
pub fn is_object(family: Family, key: &[u8]) -> Result<bool, StoreError> {
    Ok(family == objects::FAMILY || family == versions::FAMILY && matches!(versions::parse(key)?.1, Kind::Object(_)))
}

/// Where the bytes of a row are, if it is an object or a part.
pub fn layout(family: Family, key: &[u8], value: &[u8]) -> Result<Option<Layout>, StoreError> {
    Ok(match family {
        parts::FAMILY => Some(Layout::Segments(format::decode::<Part>(value)?.segments)),
        _ if is_object(family, key)? => Some(format::decode::<Object>(value)?.layout),
        _ => None,
    })
}

/// The buckets of an account, by name.
pub fn buckets(view: &dyn Reader, account: AccountId) -> Result<Vec<(String, Bucket)>, StoreError> {
    let of_owner = buckets::of_owner(account);
    let mut cursor = view.cursor(buckets::FAMILY);
    cursor.seek(&of_owner)?;
    let mut found = Vec::new();
    while let Some((name, _)) = within(&*cursor, &of_owner) {
        let name = buckets::name(name)?;
        if let Some(bucket) = buckets::by_name(&name).get(view)? {
            found.push((name, bucket));
        }
        cursor.advance()?;
    }
    Ok(found)
}

/// The bucket itself and its settings.
pub fn settings(view: &dyn Reader, bucket: BucketId, name: &str) -> Result<Vec<RowChange>, StoreError> {
    let mut rows = Vec::new();
    for key in buckets::settings_of(bucket, name) {
        rows.extend(view.get(buckets::FAMILY, &key)?.map(|value| row(buckets::FAMILY, &key, &value)));
    }
    Ok(rows)
}

/// Up to `max` rows of objects, versions, uploads and parts in a bucket that come after this family and key.
pub fn contents(
    view: &dyn Reader,
    bucket: BucketId,
    after: Option<(u8, &[u8])>,
    max: usize,
) -> Result<Vec<RowChange>, StoreError> {
    Ok(contents_page(view, bucket, after, (max, usize::MAX))?.0)
}

/// Like [`contents`], but takes no further row once the values have `max_bytes`. Also returns whether it has reached the end of the bucket.
pub fn contents_page(
    view: &dyn Reader,
    bucket: BucketId,
    after: Option<(u8, &[u8])>,
    (max, max_bytes): (usize, usize),
) -> Result<(Vec<RowChange>, bool), StoreError> {
    let of_bucket = bucket.0.to_be_bytes();
    let (first, last) = after.unwrap_or((0, &of_bucket));
    let mut rows = Vec::new();
    let mut bytes = 0;
    for family in [objects::FAMILY, versions::FAMILY, uploads::FAMILY, parts::FAMILY] {
        if family.index < first {
            continue;
        }
        let from = if family.index == first { last } else { &of_bucket };
        each(view, family, from, &of_bucket, |key, value| {
            let is_new = family.index != first || key != last;
            if is_new && subject(family, key)? != Subject::Cell {
                rows.push(row(family, key, value));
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

fn row(family: Family, key: &[u8], value: &[u8]) -> RowChange {
    RowChange { family: family.index, key: Bytes::copy_from_slice(key), value: Some(Bytes::copy_from_slice(value)) }
}

/// Calls `see` for each row from `from` on whose key begins with `prefix`, until it returns false.
fn each(
    view: &dyn Reader,
    family: Family,
    from: &[u8],
    prefix: &[u8],
    mut see: impl FnMut(&[u8], &[u8]) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    // Without a bound, the cursor would step over all tombstones after the prefix, such as those of another account's messages.
    let mut cursor = match after_prefix(prefix) {
        Some(end) if from >= end.as_slice() => return Ok(()),
        Some(end) => view.cursor_before(family, &end),
        None => view.cursor(family),
    };
    cursor.seek(from)?;
    while let Some((key, value)) = cursor.entry().filter(|(key, _)| key.starts_with(prefix)) {
        if !see(key, value)? {
            break;
        }
        cursor.advance()?;
    }
    Ok(())
}
