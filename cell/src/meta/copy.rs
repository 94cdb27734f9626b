//! Reads an account as a whole: every row that it has, in the form of its change feed. Together they make a copy of the account: see [`super::feed`].

use super::{
    feed::RowChange,
    keys::{
        accounts, buckets, credentials, identities, objects, parts,
        subject::{Subject, subject},
        uploads, versions, within,
    },
    record::{Bucket, BucketId},
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Family, Reader, StoreError};
use bytes::Bytes;

/// Everything of an account but what is in its buckets: at most some thousand rows.
///
/// # Errors
/// When the store cannot be read. The same holds for all functions below.
pub fn account(view: &dyn Reader, account: AccountId) -> Result<Vec<RowChange>, StoreError> {
    let mut rows = Vec::new();
    for tag in accounts::tags() {
        let prefix = [&[tag][..], &account.value().to_be_bytes()].concat();
        each(view, accounts::FAMILY, &prefix, &prefix, |key, value| {
            if subject(accounts::FAMILY, key)? != Subject::Cell {
                rows.push(row(accounts::FAMILY, key, value));
            }
            Ok(true)
        })?;
    }
    let of_account = credentials::of_account(account);
    each(view, credentials::FAMILY, &of_account, &of_account, |key, _| {
        let id = credentials::access_key(key.get(of_account.len()..).unwrap_or_default())?;
        for key in [credentials::by_key(&id).key, identities::user_key(&id).key, identities::key_use(&id).key] {
            let value = view.get(credentials::FAMILY, &key)?;
            rows.extend(value.map(|value| row(credentials::FAMILY, &key, &value)));
        }
        Ok(true)
    })?;
    Ok(rows)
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

/// Up to `max` rows of objects, versions, uploads and parts in a bucket that come after `after`.
pub fn contents(
    view: &dyn Reader,
    bucket: BucketId,
    after: Option<&RowChange>,
    max: usize,
) -> Result<Vec<RowChange>, StoreError> {
    let of_bucket = bucket.0.to_be_bytes();
    let (first, last) = after.map_or((0, &of_bucket[..]), |row| (row.family, &row.key));
    let mut rows = Vec::new();
    for family in [objects::FAMILY, versions::FAMILY, uploads::FAMILY, parts::FAMILY] {
        if family.index < first {
            continue;
        }
        let from = if family.index == first { last } else { &of_bucket };
        each(view, family, from, &of_bucket, |key, value| {
            let is_new = family.index != first || key != last;
            if is_new && subject(family, key)? != Subject::Cell {
                rows.push(row(family, key, value));
            }
            Ok(rows.len() < max)
        })?;
        if rows.len() >= max {
            break;
        }
    }
    Ok(rows)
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
    let mut cursor = view.cursor(family);
    cursor.seek(from)?;
    while let Some((key, value)) = cursor.entry().filter(|(key, _)| key.starts_with(prefix)) {
        if !see(key, value)? {
            break;
        }
        cursor.advance()?;
    }
    Ok(())
}
