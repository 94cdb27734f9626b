//! The byte encoding of the entries of a [`super::packed::PackedMap`]: key length, key, value length, value. Each
//! *shard* (hash partition, unrelated to erasure coding) of the map is a sorted sequence of entries.
//!
//! This is part of a stored format that later builds must be able to read. Untrusted bytes must pass [`validate_shard`]
//! before use.

use super::{AccountRoute, packed::SHARD_COUNT};
use crate::{AccessKeyId, AccountId, Epoch};
use std::collections::BTreeMap;

/// The reason why bytes are not a valid routing table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MalformedTable(pub &'static str);

/// A type whose bytes can be used to look up a key, such as `str` for `String` keys.
pub trait LookupKey {
    fn with_bytes<R>(&self, callback: impl FnOnce(&[u8]) -> R) -> R;
}

/// A key that is stored as bytes.
pub trait PackedKey: LookupKey + Sized {
    /// `None` when the bytes are not a key.
    fn unpack(bytes: &[u8]) -> Option<Self>;
}

/// A value that is stored as bytes.
pub trait PackedValue: Sized {
    fn pack(&self, buffer: &mut Vec<u8>);

    /// `None` when the bytes are not a value.
    fn unpack(bytes: &[u8]) -> Option<Self>;
}

/// Five bytes are enough for the twelve decimal digits of an account id.
const ACCOUNT_ID_BYTES: usize = 5;

fn account_bytes(account: AccountId) -> [u8; ACCOUNT_ID_BYTES] {
    let [_, _, _, bytes @ ..] = account.value().to_be_bytes();
    bytes
}

fn account_from_bytes(bytes: &[u8]) -> Option<AccountId> {
    let bytes: [u8; ACCOUNT_ID_BYTES] = bytes.try_into().ok()?;
    AccountId::new(bytes.into_iter().fold(0, |value, byte| value << 8 | u64::from(byte))).ok()
}

impl LookupKey for AccountId {
    fn with_bytes<R>(&self, callback: impl FnOnce(&[u8]) -> R) -> R {
        callback(&account_bytes(*self))
    }
}

impl PackedKey for AccountId {
    fn unpack(bytes: &[u8]) -> Option<Self> {
        account_from_bytes(bytes)
    }
}

impl LookupKey for AccessKeyId {
    fn with_bytes<R>(&self, callback: impl FnOnce(&[u8]) -> R) -> R {
        callback(self.as_str().as_bytes())
    }
}

impl PackedKey for AccessKeyId {
    fn unpack(bytes: &[u8]) -> Option<Self> {
        std::str::from_utf8(bytes).ok()?.parse().ok().filter(Self::has_standard_form)
    }
}

impl LookupKey for String {
    fn with_bytes<R>(&self, callback: impl FnOnce(&[u8]) -> R) -> R {
        callback(self.as_bytes())
    }
}

impl PackedKey for String {
    fn unpack(bytes: &[u8]) -> Option<Self> {
        String::from_utf8(bytes.to_vec()).ok()
    }
}

/// For lookups in maps with [`String`] keys.
impl LookupKey for str {
    fn with_bytes<R>(&self, callback: impl FnOnce(&[u8]) -> R) -> R {
        callback(self.as_bytes())
    }
}

impl PackedValue for AccountId {
    fn pack(&self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(&account_bytes(*self));
    }

    fn unpack(bytes: &[u8]) -> Option<Self> {
        account_from_bytes(bytes)
    }
}

impl PackedValue for AccountRoute {
    fn pack(&self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(&self.epoch.0.to_le_bytes());
        buffer.extend_from_slice(self.cell.as_str().as_bytes());
    }

    fn unpack(bytes: &[u8]) -> Option<Self> {
        let (epoch, cell) = bytes.split_first_chunk()?;
        let cell = std::str::from_utf8(cell).ok()?.parse().ok()?;
        Some(Self { cell, epoch: Epoch(u64::from_le_bytes(*epoch)) })
    }
}

/// An entry, borrowed from the packed bytes.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    pub offset: u32,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// Returns the index of a key's shard, from the key's XOR-folded FNV-1a hash. This function is part of the stored
/// format and must not change.
pub fn shard_index(key: &[u8]) -> usize {
    let fnv_step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = key.iter().fold(0xcbf2_9ce4_8422_2325, fnv_step);
    let folded = hash ^ (hash >> 32) ^ (hash >> 48);
    usize::try_from(folded % SHARD_COUNT as u64).unwrap_or(0)
}

/// Appends an entry.
pub fn write(buffer: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for field in [key, value] {
        let mut len = field.len();
        while len >= 0x80 {
            buffer.push((len & 0x7f) as u8 | 0x80);
            len >>= 7;
        }
        buffer.push(len as u8);
        buffer.extend_from_slice(field);
    }
}

/// Splits off a length-prefixed field. Returns the field and the remaining bytes.
fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut len = 0_usize;
    let mut shift = 0;
    let mut rest = bytes;
    loop {
        let (byte, after) = rest.split_first()?;
        rest = after;
        len |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return rest.split_at_checked(len);
        }

        shift += 7;
        if shift > 28 {
            return None;
        }
    }
}

/// The entry that begins at `offset`.
pub fn read_at(bytes: &[u8], offset: u32) -> Option<Entry<'_>> {
    let (key, rest) = split_field(bytes.get(usize::try_from(offset).ok()?..)?)?;
    let (value, _) = split_field(rest)?;
    Some(Entry { offset, key, value })
}

/// All entries, up to the first that is malformed.
pub fn entries(bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let offset = u32::try_from(bytes.len() - rest.len()).ok()?;
        let (key, after) = split_field(rest)?;
        let (value, after) = split_field(after)?;
        rest = after;
        Some(Entry { offset, key, value })
    })
}

/// Sorts entries by key. If a key occurs more than once, the last entry is kept.
pub fn sort_and_deduplicate(raw: &[u8]) -> Vec<u8> {
    let mut sorted_entries: Vec<Entry<'_>> = entries(raw).collect();
    sorted_entries.sort_by(|a, b| a.key.cmp(b.key).then(b.offset.cmp(&a.offset)));
    sorted_entries.dedup_by(|later, earlier| later.key == earlier.key);
    let mut bytes = Vec::with_capacity(raw.len());
    for entry in sorted_entries {
        write(&mut bytes, entry.key, entry.value);
    }
    bytes
}

/// Applies edits to the sorted entries of `old`.
pub fn merge(old: &[u8], edits: &BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(old.len() + 64);
    let mut edits = edits.iter().peekable();
    let write_edit = |bytes: &mut Vec<u8>, (key, value): (&Vec<u8>, &Option<Vec<u8>>)| {
        if let Some(value) = value {
            write(bytes, key, value);
        }
    };

    for entry in entries(old) {
        while let Some(edit) = edits.next_if(|(key, _)| key.as_slice() < entry.key) {
            write_edit(&mut bytes, edit);
        }
        match edits.next_if(|(key, _)| key.as_slice() == entry.key) {
            Some(edit) => write_edit(&mut bytes, edit),
            None => write(&mut bytes, entry.key, entry.value),
        }
    }

    edits.for_each(|edit| write_edit(&mut bytes, edit));
    bytes
}

/// Checks that untrusted bytes are valid entries of shard `shard`.
///
/// # Errors
/// [`MalformedTable`] describes the problem.
pub fn validate_shard<K: PackedKey, V: PackedValue>(bytes: &[u8], shard: usize) -> Result<(), MalformedTable> {
    if u32::try_from(bytes.len()).is_err() {
        return Err(MalformedTable("a shard has more than 4 GiB"));
    }

    let truncated = MalformedTable("an entry is truncated");
    let mut rest = bytes;
    let mut previous_key: Option<&[u8]> = None;
    while !rest.is_empty() {
        let (key, after) = split_field(rest).ok_or(truncated)?;
        let (value, after) = split_field(after).ok_or(truncated)?;
        if K::unpack(key).is_none() || V::unpack(value).is_none() {
            return Err(MalformedTable("an entry has an invalid key or value"));
        }
        if previous_key.is_some_and(|previous_key| previous_key >= key) || shard_index(key) != shard {
            return Err(MalformedTable("an entry is out of order or in the wrong shard"));
        }

        rest = after;
        previous_key = Some(key);
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_round_trip() {
        for value in [AccountId::FIRST, 123_456_789_012, AccountId::END - 1] {
            let account = AccountId::new(value).expect("in range");
            assert_eq!(account.with_bytes(<AccountId as PackedKey>::unpack), Some(account));
        }

        let route = AccountRoute { cell: "c1".parse().expect("a valid name"), epoch: Epoch(u64::MAX) };
        let mut bytes = Vec::new();
        route.pack(&mut bytes);
        assert_eq!(AccountRoute::unpack(&bytes), Some(route));
        assert_eq!(AccountRoute::unpack(&bytes[..8]), None);
        assert_eq!(<AccountId as PackedKey>::unpack(&[0; 5]), None);
    }

    #[test]
    fn multi_byte_lengths_round_trip() {
        for len in [0, 1, 127, 128, 300, 20_000] {
            let mut bytes = Vec::new();
            let key = vec![7; len];
            write(&mut bytes, &key, b"v");
            let entry = read_at(&bytes, 0).expect("an entry");
            assert_eq!((entry.key, entry.value), (&key[..], &b"v"[..]));
        }
    }

    #[test]
    fn malformed_entries_are_rejected() {
        let mut value = Vec::new();
        AccountId::new(AccountId::FIRST).expect("in range").pack(&mut value);
        let mut bytes = Vec::new();
        write(&mut bytes, b"photos", &value);

        let shard = shard_index(b"photos");
        let validate_shard = |bytes: &[u8], shard| validate_shard::<String, AccountId>(bytes, shard);
        assert_eq!(validate_shard(&bytes, shard), Ok(()));
        assert!(validate_shard(&bytes, shard + 1).is_err());
        for len in 1..bytes.len() {
            assert!(validate_shard(&bytes[..len], shard).is_err(), "the input was truncated at {len}");
        }

        assert!(validate_shard(&[&bytes[..], &bytes[..]].concat(), shard).is_err(), "a duplicate key is rejected");
        assert!(validate_shard(&[0xff; 16], 0).is_err());
    }
}
