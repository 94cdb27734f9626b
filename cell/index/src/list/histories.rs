//! Walks all versions of a bucket in the order of their keys, the newest of each key first.

use crate::{
    format,
    keys::{
        self, after_prefix,
        versions::{self, Kind},
        within,
    },
    record::BucketId,
    version::{Version, VersionId},
};
use bulkhead_replica::{Cursor, Reader, StoreError};

/// A walk through the versions of a bucket.
pub struct Histories<'r> {
    bucket: BucketId,
    in_bucket: Vec<u8>,
    objects: Box<dyn Cursor + 'r>,
    versions: Box<dyn Cursor + 'r>,
    /// The key of the current object under the first cursor.
    next_object: Option<String>,
    /// The key of the old version under the second cursor, the version, and whether it is a delete marker.
    next_version: Option<(String, Version, bool)>,
    /// The key whose newest version was passed.
    passed: Option<String>,
    /// The `null` version of the old versions under the cursor.
    null: Option<VersionId>,
}

/// A version, as it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stored<'c> {
    /// The current object, encoded.
    Current(&'c [u8]),
    /// An older object, encoded.
    Old(Version, &'c [u8]),
    Marker(Version),
}

/// Where a walk begins.
#[derive(Debug, Clone, Copy)]
pub enum From<'k> {
    /// At the first key with this prefix.
    Prefix(&'k str),
    /// After the last key with this prefix.
    AfterPrefix(&'k str),
    /// After all versions of this key.
    AfterKey(&'k str),
    /// At the versions of this key that are older than the named one.
    AfterVersion(&'k str, VersionId),
}

impl<'r> Histories<'r> {
    /// A walk that begins at `from`.
    pub fn new<R: Reader + ?Sized>(reader: &'r R, bucket: BucketId, from: From<'_>) -> Result<Self, StoreError> {
        let mut walk = Self {
            bucket,
            in_bucket: keys::objects::at(bucket, &[]),
            objects: reader.cursor(keys::objects::FAMILY),
            versions: reader.cursor(versions::FAMILY),
            next_object: None,
            next_version: None,
            passed: None,
            null: None,
        };
        if let From::AfterVersion(key, _) = from {
            walk.null = versions::null(bucket, key).get(reader)?;
        }
        walk.seek(from)?;
        if let From::AfterVersion(key, version) = from {
            walk.pass_newer(reader, key, version)?;
        }
        Ok(walk)
    }

    /// Passes the current object of a key unless it is older than `version`: it may have become current since that version was listed.
    fn pass_newer<R: Reader + ?Sized>(&mut self, reader: &R, key: &str, version: VersionId) -> Result<(), StoreError> {
        let current = keys::objects::row(self.bucket, key).get(reader)?;
        let newest = match &current {
            Some(current) => Some(current.version().id),
            None => {
                let of_key = versions::versions_of(self.bucket, key);
                let mut cursor = reader.cursor(versions::FAMILY);
                cursor.seek(&of_key)?;
                let first = cursor.entry().filter(|(bytes, _)| bytes.starts_with(&of_key));
                first.map(|(bytes, _)| versions::parse(bytes)).transpose()?.and_then(|(_, kind)| kind.id())
            }
        };
        if newest.is_none_or(|newest| newest >= version) {
            self.passed = Some(key.to_owned());
            if current.is_some() {
                self.next_object = None;
                self.objects.advance()?;
                self.read_object()?;
            }
        }
        Ok(())
    }

    /// Continues after all keys with this prefix.
    pub fn skip(&mut self, prefix: &str) -> Result<(), StoreError> {
        self.seek(From::AfterPrefix(prefix))
    }

    fn seek(&mut self, from: From<'_>) -> Result<(), StoreError> {
        let bucket = self.bucket;
        let behind = |key: &str| Some([keys::objects::at(bucket, key.as_bytes()), vec![0]].concat());
        let (object, version) = match from {
            From::Prefix(prefix) => {
                (Some(keys::objects::at(bucket, prefix.as_bytes())), Some(keys::of_prefix(bucket, prefix)))
            }
            From::AfterPrefix(prefix) => (
                after_prefix(&keys::objects::at(bucket, prefix.as_bytes())),
                after_prefix(&keys::of_prefix(bucket, prefix)),
            ),
            From::AfterKey(key) => (behind(key), after_prefix(&keys::of_key(bucket, key))),
            From::AfterVersion(key, version) => {
                (Some(keys::objects::at(bucket, key.as_bytes())), Some(versions::older_than(bucket, key, version)))
            }
        };
        // No bucket has the last id, so there is a first key behind any prefix of a bucket.
        let nothing = || StoreError::Corrupt { what: "a bucket's id", why: "no key can follow it".into() };
        self.objects.seek(&object.ok_or_else(nothing)?)?;
        self.versions.seek(&version.ok_or_else(nothing)?)?;
        self.read_object()?;
        self.read_version()
    }

    /// The next version: its key, whether it is the newest of the key, and what is stored.
    pub fn entry(&self) -> Option<(&str, bool, Stored<'_>)> {
        if self.is_at_object() {
            return Some((self.next_object.as_deref()?, true, Stored::Current(self.objects.entry()?.1)));
        }
        let (key, version, is_marker) = self.next_version.as_ref()?;
        let stored =
            if *is_marker { Stored::Marker(*version) } else { Stored::Old(*version, self.versions.entry()?.1) };
        Some((key, self.passed.as_ref() != Some(key), stored))
    }

    /// Passes it.
    pub fn advance(&mut self) -> Result<(), StoreError> {
        if self.is_at_object() {
            self.passed = self.next_object.take();
            self.objects.advance()?;
            self.read_object()
        } else {
            self.passed = self.next_version.take().map(|(key, _, _)| key);
            self.versions.advance()?;
            self.read_version()
        }
    }

    /// Whether the next version is a current object. It comes before the old versions of its key.
    fn is_at_object(&self) -> bool {
        match (&self.next_object, &self.next_version) {
            (Some(key), Some((other, _, _))) => key <= other,
            (Some(_), None) => true,
            (None, _) => false,
        }
    }

    fn read_object(&mut self) -> Result<(), StoreError> {
        let entry = within(&*self.objects, &self.in_bucket);
        self.next_object = entry.map(|(key, _)| keys::objects::key(key)).transpose()?;
        Ok(())
    }

    fn read_version(&mut self) -> Result<(), StoreError> {
        self.next_version = None;
        while let Some((bytes, value)) = self.versions.entry().filter(|(bytes, _)| bytes.starts_with(&self.in_bucket)) {
            let (key, kind) = versions::parse(bytes)?;
            let (id, is_marker) = match kind {
                Kind::Null => {
                    self.null = Some(format::decode(value)?);
                    self.versions.advance()?;
                    continue;
                }
                Kind::Object(id) => (id, false),
                Kind::Marker(id) => (id, true),
            };
            self.next_version = Some((key, Version { id, is_null: self.null == Some(id) }, is_marker));
            break;
        }
        Ok(())
    }
}
