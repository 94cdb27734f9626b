//! Scans the versions in selected buckets of an account, such as those with object lock, a limited number at a time.

use super::{BucketsQuery, EncodedVersion, StartPosition, VersionCursor};
use crate::{
    format,
    record::{Bucket, BucketId, Object},
    version::VersionId,
    view::IndexView,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};

/// The last version that a scan has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionScanPosition {
    bucket: String,
    key: String,
    version: VersionId,
}

/// Reads up to `max` versions after `after`, and calls `visit` for each one that is not a delete marker. Returns the
/// position at which to continue, or `None` at the end.
///
/// Only buckets with object lock are scanned. Object lock cannot be disabled, so other buckets have no locked versions.
pub fn scan_object_lock_buckets<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    after: Option<&VersionScanPosition>,
    max: usize,
    mut visit: impl FnMut(&Object),
) -> Result<Option<VersionScanPosition>, StoreError> {
    scan_buckets(
        view,
        account,
        |bucket| bucket.mode.object_lock.is_some(),
        after,
        max,
        |_, _, _, object| {
            object.into_iter().for_each(&mut visit);
            Ok(())
        },
    )
}

/// Like [`scan_object_lock_buckets`], but scans the buckets for which `is_selected` returns true. `visit` is also
/// called for delete markers, with `None` as the object.
pub fn scan_buckets<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    is_selected: impl Fn(&Bucket) -> bool,
    after: Option<&VersionScanPosition>,
    max: usize,
    mut visit: impl FnMut(BucketId, &str, VersionId, Option<&Object>) -> Result<(), StoreError>,
) -> Result<Option<VersionScanPosition>, StoreError> {
    let query = BucketsQuery { max_buckets: usize::MAX, ..BucketsQuery::default() };
    let mut buckets = view.list_buckets(account, &query)?.buckets;
    let mut version_count = 0;
    buckets.retain(|(name, bucket)| is_selected(bucket) && after.is_none_or(|after| *name >= after.bucket));
    for (name, bucket) in buckets {
        let start = match after.filter(|after| after.bucket == name) {
            Some(after) => StartPosition::AfterVersion(&after.key, after.version),
            None => StartPosition::Prefix(""),
        };

        let mut version_cursor = VersionCursor::new(view.reader(), bucket.id, start)?;
        while let Some((key, _, encoded_version)) = version_cursor.entry() {
            let (version, object) = match encoded_version {
                EncodedVersion::Current(value) | EncodedVersion::Noncurrent(_, value) => {
                    let object: Object = format::decode(value)?;
                    (object.version().id, Some(object))
                }
                EncodedVersion::DeleteMarker(version) => (version.id, None),
            };

            visit(bucket.id, key, version, object.as_ref())?;
            version_count += 1;
            if version_count == max {
                return Ok(Some(VersionScanPosition { bucket: name, key: key.to_owned(), version }));
            }
            version_cursor.advance()?;
        }
    }

    Ok(None)
}

impl VersionScanPosition {
    /// Encodes the position as text. This is unambiguous, because bucket names and version ids contain no slash.
    pub fn encode(&self) -> String {
        format!("{}/{:032x}/{}", self.bucket, self.version.0, self.key)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (bucket, rest) = text.split_once('/')?;
        let (version, key) = rest.split_once('/')?;
        let version = VersionId(u128::from_str_radix(version, 16).ok()?);
        Some(Self { bucket: bucket.into(), key: key.into(), version })
    }
}
