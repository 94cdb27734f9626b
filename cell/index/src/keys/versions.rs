//! Versions that are not the current object of their key: older objects, and delete markers. Newest first.
//!
//! | key | value |
//! |---|---|
//! | bucket id, escaped object key, `00` | [`VersionId`] of the key's `null` version, if that is in this family |
//! | bucket id, escaped object key, `01`, inverted version id, `00` | [`Object`] |
//! | bucket id, escaped object key, `01`, inverted version id, `01` | [`Marker`] |

use super::{Row, escaped, of_key, short, take_u64};
use crate::{
    record::{BucketId, Object},
    version::{Marker, VersionId},
};
use bulkhead_replica::{Family, StoreError};

/// Family `versions`.
pub const FAMILY: Family = Family { index: 4, name: "versions", large_values: false };

const WHAT: &str = "a version's key";
const NULL: u8 = 0;
const VERSION: u8 = 1;
const OBJECT: u8 = 0;
const MARKER: u8 = 1;

/// What a row of this family is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Null,
    Object(VersionId),
    Marker(VersionId),
}

impl Kind {
    /// The id of the version that is in the row.
    pub fn id(self) -> Option<VersionId> {
        match self {
            Self::Null => None,
            Self::Object(id) | Self::Marker(id) => Some(id),
        }
    }
}

/// Which version of the key is `null`.
pub fn null(bucket: BucketId, key: &str) -> Row<VersionId> {
    let mut bytes = of_key(bucket, key);
    bytes.push(NULL);
    Row::new(FAMILY, bytes)
}

/// An object that is not the current one.
pub fn object(bucket: BucketId, key: &str, version: VersionId) -> Row<Object> {
    Row::new(FAMILY, at(bucket, key, version, OBJECT))
}

/// A delete marker.
pub fn marker(bucket: BucketId, key: &str, version: VersionId) -> Row<Marker> {
    Row::new(FAMILY, at(bucket, key, version, MARKER))
}

fn at(bucket: BucketId, key: &str, version: VersionId, kind: u8) -> Vec<u8> {
    let mut bytes = versions_of(bucket, key);
    bytes.extend_from_slice(&(!version.0).to_be_bytes());
    bytes.push(kind);
    bytes
}

/// Prefix of the keys of all versions of an object key, without its `null` row.
pub fn versions_of(bucket: BucketId, key: &str) -> Vec<u8> {
    let mut bytes = of_key(bucket, key);
    bytes.push(VERSION);
    bytes
}

/// Where the versions of this key that are older than `version` begin.
pub fn older_than(bucket: BucketId, key: &str, version: VersionId) -> Vec<u8> {
    at(bucket, key, version, u8::MAX)
}

/// Whether a key, or the end of one, is that of a delete marker.
pub fn is_marker(key: &[u8]) -> bool {
    key.ends_with(&[MARKER])
}

/// The object key of a row, and what the row is.
///
/// # Errors
/// When the bytes are no key of this family.
pub fn parse(bytes: &[u8]) -> Result<(String, Kind), StoreError> {
    let (_, rest) = take_u64(WHAT, bytes)?;
    let (key, rest) = escaped::take(WHAT, rest)?;
    Ok((key, kind(rest)?))
}

/// What a row is, by its key after the prefix [`of_key`].
///
/// # Errors
/// When the bytes are no such key.
fn kind(rest: &[u8]) -> Result<Kind, StoreError> {
    if rest == [NULL] {
        return Ok(Kind::Null);
    }
    let (id, kind) =
        rest.strip_prefix(&[VERSION]).and_then(|rest| rest.split_first_chunk()).ok_or_else(|| short(WHAT))?;
    let id = VersionId(!u128::from_be_bytes(*id));
    match kind {
        [OBJECT] => Ok(Kind::Object(id)),
        [MARKER] => Ok(Kind::Marker(id)),
        _ => Err(short(WHAT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_versions_come_first_and_every_key_is_read_back() {
        let bucket = BucketId(7);
        let old = VersionId(5);
        let new = VersionId(1 << 90);
        let rows = [
            (null(bucket, "a\0b").key, Kind::Null),
            (marker(bucket, "a\0b", new).key, Kind::Marker(new)),
            (object(bucket, "a\0b", old).key, Kind::Object(old)),
        ];
        assert!(rows.is_sorted_by(|a, b| a.0 < b.0));
        for (key, kind) in &rows {
            assert_eq!(parse(key).expect("a key of this family"), ("a\0b".to_owned(), *kind));
        }
        let older = older_than(bucket, "a\0b", new);
        assert!(rows[1].0 < older && older < rows[2].0);
    }
}
