//! Walks all versions of an account that object lock may protect, a limited number at a time.

use super::{BucketsQuery, From, Histories, Stored};
use crate::{
    format,
    record::{Bucket, BucketId, Object},
    version::VersionId,
    view::IndexView,
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};

/// The last version that a walk has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    bucket: String,
    key: String,
    version: VersionId,
}

/// Shows `see` the objects among the `max` versions that follow `after`. Returns where to go on, or `None` at the end. Object lock cannot be switched off,
/// so buckets without it have no locked versions.
pub fn walk<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    after: Option<&Place>,
    max: usize,
    mut see: impl FnMut(&Object),
) -> Result<Option<Place>, StoreError> {
    walk_buckets(
        view,
        account,
        |bucket| bucket.mode.object_lock.is_some(),
        after,
        max,
        |_, _, _, object| {
            object.into_iter().for_each(&mut see);
            Ok(())
        },
    )
}

/// The same for any selection of buckets. `see` gets every version, and no object for a delete marker.
pub fn walk_buckets<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    selects: impl Fn(&Bucket) -> bool,
    after: Option<&Place>,
    max: usize,
    mut see: impl FnMut(BucketId, &str, VersionId, Option<&Object>) -> Result<(), StoreError>,
) -> Result<Option<Place>, StoreError> {
    let query = BucketsQuery { max_buckets: usize::MAX, ..BucketsQuery::default() };
    let mut buckets = view.list_buckets(account, &query)?.buckets;
    let mut versions = 0;
    buckets.retain(|(name, bucket)| selects(bucket) && after.is_none_or(|after| *name >= after.bucket));
    for (name, bucket) in buckets {
        let from = match after.filter(|after| after.bucket == name) {
            Some(after) => From::AfterVersion(&after.key, after.version),
            None => From::Prefix(""),
        };
        let mut walk = Histories::new(view.reader(), bucket.id, from)?;
        while let Some((key, _, stored)) = walk.entry() {
            let (version, object) = match stored {
                Stored::Current(value) | Stored::Old(_, value) => {
                    let object: Object = format::decode(value)?;
                    (object.version().id, Some(object))
                }
                Stored::Marker(version) => (version.id, None),
            };
            see(bucket.id, key, version, object.as_ref())?;
            versions += 1;
            if versions == max {
                return Ok(Some(Place { bucket: name, key: key.to_owned(), version }));
            }
            walk.advance()?;
        }
    }
    Ok(None)
}

impl Place {
    /// As text: neither a bucket's name nor a version id has a slash.
    pub fn show(&self) -> String {
        format!("{}/{:032x}/{}", self.bucket, self.version.0, self.key)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (bucket, rest) = text.split_once('/')?;
        let (version, key) = rest.split_once('/')?;
        let version = VersionId(u128::from_str_radix(version, 16).ok()?);
        Some(Self { bucket: bucket.into(), key: key.into(), version })
    }
}
