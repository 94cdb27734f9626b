//! The column families of the index and their keys. Each family has its own file, and only that file knows the byte
//! layout of its keys.
//!
//! Numbers in keys are big-endian, so that byte order equals numeric order. A [`Row`] ties a key to the type of its
//! value.

pub mod accounts;
pub mod blobs;
pub mod buckets;
pub mod coding;
pub mod credentials;
pub mod encryption;
pub mod feeds;
pub mod garbage;
pub mod identities;
pub mod inline;
pub mod meta;
pub mod metering;
pub mod mixed_records;
pub mod named_keys;
pub mod objects;
pub mod outbox;
pub mod owner;
pub mod parts;
pub mod queues;
pub mod replication;
pub mod restrictions;
pub mod row_types;
pub mod sharing;
pub mod undo;
pub mod uploads;
pub mod versions;

use super::{
    format::{self, Record},
    record::BucketId,
};
use bulkhead_raft_store::{Cursor, StateColumnFamily, StateReader, StoreError};
use std::marker::PhantomData;

/// All column families. A family's position in this array equals its `index` field. A position that a released build
/// has used must never be given to another family.
pub static FAMILIES: [StateColumnFamily; 13] = [
    accounts::FAMILY,
    credentials::FAMILY,
    buckets::FAMILY,
    objects::FAMILY,
    versions::FAMILY,
    uploads::FAMILY,
    parts::FAMILY,
    blobs::FAMILY,
    garbage::FAMILY,
    mixed_records::MIXED_RECORDS_FAMILY,
    outbox::FAMILY,
    inline::FAMILY,
    meta::FAMILY,
];

/// The family and key of one value of type `T`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row<T> {
    pub family: StateColumnFamily,
    pub key: Vec<u8>,
    value: PhantomData<fn() -> T>,
}

impl<T: Record> Row<T> {
    pub(crate) fn new(family: StateColumnFamily, key: Vec<u8>) -> Self {
        Self { family, key, value: PhantomData }
    }

    /// Reads the row's value from `reader`.
    ///
    /// # Errors
    /// Fails if the store cannot be read or the value cannot be decoded.
    pub fn get<R: StateReader + ?Sized>(&self, reader: &R) -> Result<Option<T>, StoreError> {
        let encoded = reader.get(self.family, &self.key)?;
        Ok(encoded.map(|encoded| format::decode(&encoded)).transpose()?)
    }

    /// Advances `cursor`, which must not be past this row, to the row, and returns its value. This is faster than
    /// [`Row::get`] for reading many adjacent rows in key order.
    pub(crate) fn read_with_cursor(&self, cursor: &mut dyn Cursor) -> Result<Option<T>, StoreError> {
        while cursor.entry().is_some_and(|(key, _)| key < self.key.as_slice()) {
            cursor.advance()?;
        }
        let entry = cursor.entry().filter(|(key, _)| *key == self.key.as_slice());
        Ok(entry.map(|(_, value)| format::decode(value)).transpose()?)
    }
}

/// Returns the rest of the key and the value of the entry at `cursor`, if its key starts with `prefix`.
pub fn entry_with_prefix<'c>(cursor: &'c dyn Cursor, prefix: &[u8]) -> Option<(&'c [u8], &'c [u8])> {
    let (key, value) = cursor.entry()?;
    Some((key.strip_prefix(prefix)?, value))
}

/// Returns a cursor that does not step over the deleted entries after `prefix`, which may belong to another account.
/// The cursor may still return entries after the prefix.
pub fn prefix_cursor<'r, R: StateReader + ?Sized>(
    reader: &'r R,
    family: StateColumnFamily,
    prefix: &[u8],
) -> Box<dyn Cursor + 'r> {
    match prefix_end(prefix) {
        Some(end) => reader.cursor_with_upper_bound(family, &end),
        None => reader.cursor(family),
    }
}

/// Returns the first byte string that follows all strings that start with `prefix`, or `None` if there is none.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return Some(end);
        }
    }
    None
}

/// Returns the key of a bucket's row with its bucket id replaced by `bucket`.
pub fn with_bucket_id(family: StateColumnFamily, key: &[u8], bucket: BucketId) -> Vec<u8> {
    // Keys in `buckets` start with a one-byte row type, before the bucket id.
    let (row_type, rest) = key.split_at(usize::from(family == buckets::FAMILY).min(key.len()));
    [row_type, &bucket.0.to_be_bytes(), rest.get(8..).unwrap_or_default()].concat()
}

/// Returns the family with this index.
///
/// # Errors
/// Fails if no family has this index.
pub fn family_by_index(index: u8) -> Result<StateColumnFamily, StoreError> {
    let unknown_family_error =
        || StoreError::Corrupt { subject: "a row", reason: format!("there is no family {index}") };
    FAMILIES.get(usize::from(index)).copied().ok_or_else(unknown_family_error)
}

/// Prefix of the rows of one object key, in a family whose object keys are escaped.
pub fn escaped_key_prefix(bucket: BucketId, key: &str) -> Vec<u8> {
    let mut bytes = bucket.0.to_be_bytes().to_vec();
    escaped::push(&mut bytes, key);
    bytes
}

/// Prefix of the rows of all object keys that start with `prefix`, in a family whose object keys are escaped.
pub fn escaped_partial_key_prefix(bucket: BucketId, prefix: &str) -> Vec<u8> {
    let mut bytes = bucket.0.to_be_bytes().to_vec();
    escaped::push_unterminated(&mut bytes, prefix);
    bytes
}

/// Returns the bucket and object key of a row of `objects` or `versions`. For a row of `versions`, also returns its
/// kind.
///
/// # Errors
/// Fails if the bytes are not such a key.
pub fn parse_version_row(
    family: StateColumnFamily,
    row: &[u8],
) -> Result<(BucketId, String, Option<versions::VersionRowKind>), StoreError> {
    let (bucket, rest) = take_u64("a version's row", row)?;
    if family == objects::FAMILY {
        return Ok((BucketId(bucket), objects::parse_key(rest)?, None));
    }
    let (key, kind) = versions::parse_key(row)?;
    Ok((BucketId(bucket), key, Some(kind)))
}

fn take_u64<'k>(name_in_errors: &'static str, key: &'k [u8]) -> Result<(u64, &'k [u8]), StoreError> {
    let (number, rest) = key.split_first_chunk().ok_or_else(|| key_too_short(name_in_errors))?;
    Ok((u64::from_be_bytes(*number), rest))
}

fn key_too_short(name_in_errors: &'static str) -> StoreError {
    StoreError::Corrupt { subject: name_in_errors, reason: "its key is too short".into() }
}

fn parse_utf8(name_in_errors: &'static str, bytes: &[u8]) -> Result<String, StoreError> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(error) => Err(StoreError::Corrupt { subject: name_in_errors, reason: error.to_string() }),
    }
}

/// Escapes object keys inside longer keys, so that their end can be found and their byte order is preserved. A zero
/// byte becomes `00 FF`, and the terminator is `00 01`.
mod escaped {
    use bulkhead_raft_store::StoreError;

    const ESCAPED_ZERO: [u8; 2] = [0, 0xFF];
    const TERMINATOR: [u8; 2] = [0, 1];

    /// Appends `key` without a terminator. The result is a prefix of every escaped key that starts with `key`.
    pub fn push_unterminated(output: &mut Vec<u8>, key: impl AsRef<[u8]>) {
        for &byte in key.as_ref() {
            if byte == 0 { output.extend_from_slice(&ESCAPED_ZERO) } else { output.push(byte) }
        }
    }

    /// Appends `key` and its terminator.
    pub fn push(output: &mut Vec<u8>, key: &str) {
        push_unterminated(output, key);
        output.extend_from_slice(&TERMINATOR);
    }

    /// Reads an escaped key. Returns the key and the bytes after its terminator.
    pub fn take<'k>(name_in_errors: &'static str, input: &'k [u8]) -> Result<(String, &'k [u8]), StoreError> {
        let mut key = Vec::with_capacity(input.len());
        let mut rest = input;
        loop {
            match rest {
                [0, 1, tail @ ..] => return Ok((super::parse_utf8(name_in_errors, &key)?, tail)),
                [0, 0xFF, tail @ ..] => {
                    key.push(0);
                    rest = tail;
                }
                [byte, tail @ ..] if *byte != 0 => {
                    key.push(*byte);
                    rest = tail;
                }
                [] | [_, ..] => return Err(super::key_too_short(name_in_errors)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_have_matching_indexes_and_unique_names() {
        let names: std::collections::BTreeSet<_> = FAMILIES.iter().map(|family| family.name).collect();
        assert_eq!(names.len(), FAMILIES.len());
        for (index, family) in FAMILIES.iter().enumerate() {
            assert_eq!(usize::from(family.index), index, "{}", family.name);
        }
    }

    #[test]
    fn prefix_end_is_first_key_without_the_prefix() {
        for (prefix, end) in
            [(&b"a/"[..], Some(b"a0".to_vec())), (b"a\xFF", Some(b"b".to_vec())), (b"\xFF\xFF", None), (b"", None)]
        {
            assert_eq!(prefix_end(prefix), end, "{prefix:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn escaped_keys_keep_the_order_of_object_keys(a in "[\u{0}ab\u{10FFFF}]{0,6}", b in "[\u{0}ab\u{10FFFF}]{0,6}") {
            let escape = |key: &str| { let mut output = Vec::new(); escaped::push(&mut output, key); output };
            proptest::prop_assert_eq!(escape(&a).cmp(&escape(&b)), a.as_bytes().cmp(b.as_bytes()));
            let mut with_suffix = escape(&a);
            with_suffix.push(7);
            proptest::prop_assert_eq!(escaped::take("a key", &with_suffix).expect("its own bytes"), (a, &[7][..]));
        }
    }
}
