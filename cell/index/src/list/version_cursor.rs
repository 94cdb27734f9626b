//! Iterates over all versions of a bucket in key order, and within each key from newest to oldest.

use crate::{
    format::{self, V15},
    keys::{
        self, entry_with_prefix, prefix_end,
        versions::{self, VersionRowKind},
    },
    record::{BucketId, Object, ObjectHead},
    version::{DeleteMarker, Version, VersionId, VersionName},
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{Cursor, StateReader, StoreError};

/// A cursor over the versions of a bucket.
pub struct VersionCursor<'r> {
    bucket: BucketId,
    bucket_prefix: Vec<u8>,
    current_objects_cursor: Box<dyn Cursor + 'r>,
    noncurrent_cursor: Box<dyn Cursor + 'r>,
    /// The key of the current object at which `current_objects_cursor` is positioned.
    next_current_object_key: Option<String>,
    /// The key and version at which `noncurrent_cursor` is positioned, and whether that version is a delete marker.
    next_noncurrent: Option<(String, Version, bool)>,
    /// The last key whose newest version the cursor has passed.
    last_passed_key: Option<String>,
    /// The internal id of the noncurrent null version that the cursor has seen most recently.
    null_version_id: Option<VersionId>,
}

/// A version in its stored encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncodedVersion<'c> {
    /// The current object, encoded.
    Current(&'c [u8]),
    /// An older object, encoded.
    Noncurrent(Version, &'c [u8]),
    DeleteMarker(Version),
}

/// The position at which a cursor starts.
#[derive(Debug, Clone, Copy)]
pub enum StartPosition<'k> {
    /// At the first key with this prefix.
    Prefix(&'k str),
    /// After the last key with this prefix.
    AfterPrefix(&'k str),
    /// After all versions of this key.
    AfterKey(&'k str),
    /// At the versions of this key that are older than the given version.
    AfterVersion(&'k str, VersionId),
}

impl<'r> VersionCursor<'r> {
    /// Creates a cursor that is positioned at `start`.
    pub fn new<R: StateReader + ?Sized>(
        reader: &'r R,
        bucket: BucketId,
        start: StartPosition<'_>,
    ) -> Result<Self, StoreError> {
        let bucket_prefix = keys::objects::key_prefix(bucket, &[]);
        let mut version_cursor = Self {
            bucket,
            current_objects_cursor: keys::prefix_cursor(reader, keys::objects::FAMILY, &bucket_prefix),
            noncurrent_cursor: keys::prefix_cursor(reader, versions::FAMILY, &bucket_prefix),
            bucket_prefix,
            next_current_object_key: None,
            next_noncurrent: None,
            last_passed_key: None,
            null_version_id: None,
        };

        if let StartPosition::AfterVersion(key, _) = start {
            version_cursor.null_version_id = versions::null_version_pointer(bucket, key).get(reader)?;
        }

        version_cursor.seek(start)?;
        if let StartPosition::AfterVersion(key, version) = start {
            version_cursor.skip_current_unless_older(reader, key, version)?;
        }
        Ok(version_cursor)
    }

    /// When a listing resumes after `version`, skips the key's current object unless that object is older than
    /// `version`. An older object can have become current since the previous page, and must then still be listed.
    fn skip_current_unless_older<R: StateReader + ?Sized>(
        &mut self,
        reader: &R,
        key: &str,
        version: VersionId,
    ) -> Result<(), StoreError> {
        let current = keys::objects::row(self.bucket, key).get(reader)?;
        let newest_version = match &current {
            Some(current) => Some(current.version().id),
            None => {
                let key_prefix = versions::versions_prefix(self.bucket, key);
                let mut cursor = keys::prefix_cursor(reader, versions::FAMILY, &key_prefix);
                cursor.seek(&key_prefix)?;
                let first_entry = cursor.entry().filter(|(bytes, _)| bytes.starts_with(&key_prefix));
                first_entry.map(|(bytes, _)| versions::parse_key(bytes)).transpose()?.and_then(|(_, kind)| kind.id())
            }
        };

        if newest_version.is_none_or(|newest| newest >= version) {
            self.last_passed_key = Some(key.to_owned());
            if current.is_some() {
                self.next_current_object_key = None;
                self.current_objects_cursor.advance()?;
                self.read_current_object_key()?;
            }
        }

        Ok(())
    }

    /// Skips all keys that start with `prefix`.
    pub fn skip_prefix(&mut self, prefix: &str) -> Result<(), StoreError> {
        self.seek(StartPosition::AfterPrefix(prefix))
    }

    fn seek(&mut self, start: StartPosition<'_>) -> Result<(), StoreError> {
        let bucket = self.bucket;
        let after_key = |key: &str| Some([keys::objects::key_prefix(bucket, key.as_bytes()), vec![0]].concat());
        let (object_start, version_start) = match start {
            StartPosition::Prefix(prefix) => (
                Some(keys::objects::key_prefix(bucket, prefix.as_bytes())),
                Some(keys::escaped_partial_key_prefix(bucket, prefix)),
            ),
            StartPosition::AfterPrefix(prefix) => (
                prefix_end(&keys::objects::key_prefix(bucket, prefix.as_bytes())),
                prefix_end(&keys::escaped_partial_key_prefix(bucket, prefix)),
            ),
            StartPosition::AfterKey(key) => (after_key(key), prefix_end(&keys::escaped_key_prefix(bucket, key))),
            StartPosition::AfterVersion(key, version) => (
                Some(keys::objects::key_prefix(bucket, key.as_bytes())),
                Some(versions::seek_key_older_than(bucket, key, version)),
            ),
        };

        // No bucket has the maximum id, so some key always follows any prefix within a bucket.
        let overflow_error = || StoreError::Corrupt { subject: "a bucket's id", reason: "no key can follow it".into() };
        self.current_objects_cursor.seek(&object_start.ok_or_else(overflow_error)?)?;
        self.noncurrent_cursor.seek(&version_start.ok_or_else(overflow_error)?)?;
        self.read_current_object_key()?;
        self.read_noncurrent()
    }

    /// Returns the next version's key, whether it is the newest version of that key, and its stored value.
    pub fn entry(&self) -> Option<(&str, bool, EncodedVersion<'_>)> {
        if self.is_at_current_object() {
            return Some((
                self.next_current_object_key.as_deref()?,
                true,
                EncodedVersion::Current(self.current_objects_cursor.entry()?.1),
            ));
        }

        let (key, version, is_delete_marker) = self.next_noncurrent.as_ref()?;
        let encoded_version = if *is_delete_marker {
            EncodedVersion::DeleteMarker(*version)
        } else {
            EncodedVersion::Noncurrent(*version, self.noncurrent_cursor.entry()?.1)
        };

        Some((key, self.last_passed_key.as_ref() != Some(key), encoded_version))
    }

    /// Returns the date that clients see for the next version, or 0 at the end.
    pub fn date(&self) -> Result<Timestamp, StoreError> {
        Ok(match (self.entry(), self.noncurrent_cursor.entry()) {
            (Some((_, _, EncodedVersion::Current(value) | EncodedVersion::Noncurrent(_, value))), _) => {
                format::decode::<ObjectHead>(value)?.modified_at
            }
            (Some((_, _, EncodedVersion::DeleteMarker(version))), Some((_, value))) => {
                format::decode::<DeleteMarker>(value)?.date(version.id)
            }
            (Some((_, _, EncodedVersion::DeleteMarker(_))), None) | (None, _) => Timestamp::default(),
        })
    }

    /// Moves to the following version.
    pub fn advance(&mut self) -> Result<(), StoreError> {
        if self.is_at_current_object() {
            self.last_passed_key = self.next_current_object_key.take();
            self.current_objects_cursor.advance()?;
            self.read_current_object_key()
        } else {
            self.last_passed_key = self.next_noncurrent.take().map(|(key, _, _)| key);
            self.noncurrent_cursor.advance()?;
            self.read_noncurrent()
        }
    }

    /// Whether the next entry is a current object. A current object is listed before the older versions of its key.
    fn is_at_current_object(&self) -> bool {
        match (&self.next_current_object_key, &self.next_noncurrent) {
            (Some(key), Some((version_key, _, _))) => key <= version_key,
            (Some(_), None) => true,
            (None, _) => false,
        }
    }

    fn read_current_object_key(&mut self) -> Result<(), StoreError> {
        let entry = entry_with_prefix(&*self.current_objects_cursor, &self.bucket_prefix);
        self.next_current_object_key = entry.map(|(key, _)| keys::objects::parse_key(key)).transpose()?;
        Ok(())
    }

    fn read_noncurrent(&mut self) -> Result<(), StoreError> {
        self.next_noncurrent = None;
        while let Some((bytes, value)) =
            self.noncurrent_cursor.entry().filter(|(bytes, _)| bytes.starts_with(&self.bucket_prefix))
        {
            let (key, kind) = versions::parse_key(bytes)?;
            let (id, is_delete_marker) = match kind {
                VersionRowKind::Pointer => {
                    if bytes == versions::null_version_pointer(self.bucket, &key).key {
                        self.null_version_id = Some(format::decode(value)?);
                        self.noncurrent_cursor.advance()?;
                    } else {
                        // Skip the pointers to imported versions, of which a key can have many.
                        self.noncurrent_cursor.seek(&versions::versions_prefix(self.bucket, &key))?;
                    }
                    continue;
                }
                VersionRowKind::Object(id) => (id, false),
                VersionRowKind::DeleteMarker(id) => (id, true),
            };

            // Only a record of format 15 or later can have a foreign id, so no other needs to be decoded.
            let name = match value.first() {
                Some(V15..) if is_delete_marker => format::decode::<DeleteMarker>(value)?.name,
                Some(V15..) => format::decode::<Object>(value)?.version().name,
                _ if self.null_version_id == Some(id) => VersionName::Null,
                _ => VersionName::Own,
            };

            self.next_noncurrent = Some((key, Version { id, name }, is_delete_marker));
            break;
        }

        Ok(())
    }
}
