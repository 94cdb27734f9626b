//! Row keys for versions that are not the current object of their key: older objects and delete markers. The versions
//! of a key are sorted newest first.
//!
//! | key | value |
//! |---|---|
//! | bucket id, escaped object key, `00` | [`VersionId`] of the key's null version, if that is in this family |
//! | bucket id, escaped object key, `00`, foreign id | [`VersionId`] of the version with that id, if it is in this family |
//! | bucket id, escaped object key, `01`, inverted version id, `00` | [`Object`] |
//! | bucket id, escaped object key, `01`, inverted version id, `01` | [`DeleteMarker`] |

use super::{Row, escaped, escaped_key_prefix, key_too_short, take_u64};
use crate::{
    record::{BucketId, Object},
    version::{DeleteMarker, VersionId, VersionName},
};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for noncurrent versions and delete markers.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 4, name: "versions", has_large_values: false, is_listed: true };

const NAME_IN_ERRORS: &str = "a version's key";
const POINTER: u8 = 0;
const VERSION: u8 = 1;
const OBJECT: u8 = 0;
const DELETE_MARKER: u8 = 1;

/// The kind of a row in this family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionRowKind {
    Pointer,
    Object(VersionId),
    DeleteMarker(VersionId),
}

impl VersionRowKind {
    /// The id of the version that is in the row.
    pub fn id(self) -> Option<VersionId> {
        match self {
            Self::Pointer => None,
            Self::Object(id) | Self::DeleteMarker(id) => Some(id),
        }
    }
}

/// The row that stores the internal id of the version with this name, or `None` if clients use that id itself. Each
/// cell derives these rows from the versions, so they are not copied between cells.
pub fn pointer(bucket: BucketId, key: &str, name: VersionName) -> Option<Row<VersionId>> {
    let mut row = null_version_pointer(bucket, key);
    match name {
        VersionName::Own => return None,
        VersionName::Null => {}
        VersionName::Foreign(id) => row.key.extend_from_slice(id.as_str().as_bytes()),
    }
    Some(row)
}

/// The [`pointer()`] to the key's `null` version.
pub fn null_version_pointer(bucket: BucketId, key: &str) -> Row<VersionId> {
    let mut bytes = escaped_key_prefix(bucket, key);
    bytes.push(POINTER);
    Row::new(FAMILY, bytes)
}

/// The row of a noncurrent version of an object.
pub fn object(bucket: BucketId, key: &str, version: VersionId) -> Row<Object> {
    Row::new(FAMILY, version_key(bucket, key, version, OBJECT))
}

/// The row of a delete marker.
pub fn delete_marker(bucket: BucketId, key: &str, version: VersionId) -> Row<DeleteMarker> {
    Row::new(FAMILY, version_key(bucket, key, version, DELETE_MARKER))
}

fn version_key(bucket: BucketId, key: &str, version: VersionId, kind: u8) -> Vec<u8> {
    let mut bytes = versions_prefix(bucket, key);
    bytes.extend_from_slice(&(!version.0).to_be_bytes());
    bytes.push(kind);
    bytes
}

/// Prefix of the keys of all versions of an object key. It does not match the [`pointer()`] rows.
pub fn versions_prefix(bucket: BucketId, key: &str) -> Vec<u8> {
    let mut bytes = escaped_key_prefix(bucket, key);
    bytes.push(VERSION);
    bytes
}

/// Returns the key at which the versions of this key that are older than `version` start.
pub fn seek_key_older_than(bucket: BucketId, key: &str, version: VersionId) -> Vec<u8> {
    version_key(bucket, key, version, u8::MAX)
}

/// Whether a row key, or a suffix of one, belongs to a delete marker.
pub fn is_delete_marker(key: &[u8]) -> bool {
    key.ends_with(&[DELETE_MARKER])
}

/// Returns the object key and the kind of a row.
///
/// # Errors
/// Fails if the bytes are not a key of this family.
pub fn parse_key(bytes: &[u8]) -> Result<(String, VersionRowKind), StoreError> {
    let (_, rest) = take_u64(NAME_IN_ERRORS, bytes)?;
    let (key, rest) = escaped::take(NAME_IN_ERRORS, rest)?;
    Ok((key, parse_kind(rest)?))
}

/// Returns the kind of a row, given the bytes after [`escaped_key_prefix`].
///
/// # Errors
/// Fails if the bytes are not such a key.
fn parse_kind(rest: &[u8]) -> Result<VersionRowKind, StoreError> {
    if rest.first() == Some(&POINTER) {
        return Ok(VersionRowKind::Pointer);
    }

    let (id, kind) = rest
        .strip_prefix(&[VERSION])
        .and_then(|rest| rest.split_first_chunk())
        .ok_or_else(|| key_too_short(NAME_IN_ERRORS))?;

    let id = VersionId(!u128::from_be_bytes(*id));
    match kind {
        [OBJECT] => Ok(VersionRowKind::Object(id)),
        [DELETE_MARKER] => Ok(VersionRowKind::DeleteMarker(id)),
        _ => Err(key_too_short(NAME_IN_ERRORS)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_keys_sort_newest_first_and_round_trip() {
        let bucket = BucketId(7);
        let old = VersionId(5);
        let new = VersionId(1 << 90);
        let rows = [
            (null_version_pointer(bucket, "a\0b").key, VersionRowKind::Pointer),
            (delete_marker(bucket, "a\0b", new).key, VersionRowKind::DeleteMarker(new)),
            (object(bucket, "a\0b", old).key, VersionRowKind::Object(old)),
        ];

        assert!(rows.is_sorted_by(|a, b| a.0 < b.0));
        for (key, kind) in &rows {
            assert_eq!(parse_key(key).expect("a key of this family"), ("a\0b".to_owned(), *kind));
        }

        let older_versions_start = seek_key_older_than(bucket, "a\0b", new);
        assert!(rows[1].0 < older_versions_start && older_versions_start < rows[2].0);
    }
}
