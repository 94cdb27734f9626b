//! Buckets by name, by owner and by id, and the fences of claims on names.
//!
//! | key | value |
//! |---|---|
//! | `01`, name | [`Bucket`] |
//! | `02`, owner, name | – |
//! | `03`, bucket id | [`BucketState`] |
//! | `04`, name | [`Fence`] |
//! | `05`, bucket id | [`BucketTags`], if there are any |
//! | `06`, bucket id | [`Lifecycle`], if there are rules |
//! | `07`, bucket id | [`LifecycleReport`], once a pass has ended |
//! | `08`, bucket id | [`BucketAccess`], if it is not that of new buckets |
//! | `09`, bucket id | [`Cors`], if there are any |
//! | `0a`, bucket id | [`Website`], if there is one |
//! | `0b`, bucket id | [`BucketDigest`], if it is kept |
//! | `0c`, bucket id | [`Logging`], if requests are logged |
//! | `0d`, bucket id | [`Replication`], if there are rules |
//! | `0e`, bucket id | [`Notifications`], if there are rules |
//! | `0f`, bucket id | [`Deduplication`], while it is enabled |

use super::{
    Row,
    tags::{Belongs, BucketTag},
    take_u64, text,
};
use crate::{
    access::{BucketAccess, Cors},
    bookkeeping::{BucketState, Fence, LifecycleReport},
    digest::BucketDigest,
    lifecycle::Lifecycle,
    logging::Logging,
    notification::Notifications,
    record::{Bucket, BucketId},
    replication::Replication,
    sharing::Deduplication,
    version::BucketTags,
    website::Website,
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Family, StoreError};

/// Family `buckets`.
pub const FAMILY: Family = Family { index: 2, name: "buckets", large_values: false };

const BY_NAME: u8 = BucketTag::ByName as u8;
const BY_OWNER: u8 = BucketTag::ByOwner as u8;
const BY_ID: u8 = BucketTag::State as u8;
const FENCE: u8 = BucketTag::Fence as u8;
const TAGS: u8 = BucketTag::Tags as u8;
const LIFECYCLE: u8 = BucketTag::Lifecycle as u8;
const REPORT: u8 = BucketTag::Report as u8;
const ACCESS: u8 = BucketTag::Access as u8;
const CORS: u8 = BucketTag::Cors as u8;
const WEBSITE: u8 = BucketTag::Website as u8;
const DIGEST: u8 = BucketTag::Digest as u8;
const LOGGING: u8 = BucketTag::Logging as u8;

/// Prefix of the keys of [`by_name`].
pub const NAMES: [u8; 1] = [BY_NAME];
/// Prefix of the keys of [`fence`].
pub const FENCES: [u8; 1] = [FENCE];
/// Prefix of the keys of [`lifecycle`].
pub const LIFECYCLES: [u8; 1] = [LIFECYCLE];
/// Prefix of the keys of [`logging`].
pub const LOGGINGS: [u8; 1] = [LOGGING];
/// Prefix of the keys of [`replication`].
pub const REPLICATIONS: [u8; 1] = [BucketTag::Replication as u8];

/// The bucket of this name.
pub fn by_name(name: &str) -> Row<Bucket> {
    Row::new(FAMILY, tagged(BY_NAME, name.as_bytes()))
}

/// Marks that `owner` has a bucket of this name.
pub fn by_owner(owner: AccountId, name: &str) -> Row<()> {
    let mut key = of_owner(owner);
    key.extend_from_slice(name.as_bytes());
    Row::new(FAMILY, key)
}

/// Prefix of the keys of all of an owner's buckets.
pub fn of_owner(owner: AccountId) -> Vec<u8> {
    tagged(BY_OWNER, &owner.value().to_be_bytes())
}

/// Where the keys of [`by_owner`] for reserved accounts begin. They are the last.
pub fn of_reserved() -> Vec<u8> {
    tagged(BY_OWNER, &AccountId::RESERVED.to_be_bytes())
}

/// Owner and name in a key of [`by_owner`]; `None` for any other key.
///
/// # Errors
/// When the name is not UTF-8.
pub fn owned(key: &[u8]) -> Result<Option<(AccountId, String)>, StoreError> {
    let owner = key.strip_prefix(&[BY_OWNER]).and_then(|rest| rest.split_first_chunk());
    let Some((owner, rest)) = owner else { return Ok(None) };
    let owner = AccountId::new(u64::from_be_bytes(*owner)).ok();
    owner.map(|owner| Ok((owner, name(rest)?))).transpose()
}

/// The name in a key of [`by_owner`] or [`by_name`], after the prefix [`of_owner`] or [`NAMES`].
///
/// # Errors
/// When it is not UTF-8.
pub fn name(rest: &[u8]) -> Result<String, StoreError> {
    text("a bucket's name", rest)
}

/// The owner, name and totals of the bucket of this id.
pub fn state(bucket: BucketId) -> Row<BucketState> {
    Row::new(FAMILY, tagged(BY_ID, &bucket.0.to_be_bytes()))
}

/// The newest claim on this name that can no longer create a bucket.
pub fn fence(name: &str) -> Row<Fence> {
    Row::new(FAMILY, tagged(FENCE, name.as_bytes()))
}

pub fn tags(bucket: BucketId) -> Row<BucketTags> {
    Row::new(FAMILY, tagged(TAGS, &bucket.0.to_be_bytes()))
}

pub fn lifecycle(bucket: BucketId) -> Row<Lifecycle> {
    Row::new(FAMILY, tagged(LIFECYCLE, &bucket.0.to_be_bytes()))
}

/// Report of the last lifecycle pass in the bucket.
pub fn report(bucket: BucketId) -> Row<LifecycleReport> {
    Row::new(FAMILY, tagged(REPORT, &bucket.0.to_be_bytes()))
}

/// Who may use the bucket. Without this row, only its owner.
pub fn access(bucket: BucketId) -> Row<BucketAccess> {
    Row::new(FAMILY, tagged(ACCESS, &bucket.0.to_be_bytes()))
}

pub fn cors(bucket: BucketId) -> Row<Cors> {
    Row::new(FAMILY, tagged(CORS, &bucket.0.to_be_bytes()))
}

pub fn website(bucket: BucketId) -> Row<Website> {
    Row::new(FAMILY, tagged(WEBSITE, &bucket.0.to_be_bytes()))
}

pub fn logging(bucket: BucketId) -> Row<Logging> {
    Row::new(FAMILY, tagged(LOGGING, &bucket.0.to_be_bytes()))
}

pub fn replication(bucket: BucketId) -> Row<Replication> {
    Row::new(FAMILY, tagged(BucketTag::Replication as u8, &bucket.0.to_be_bytes()))
}

pub fn notifications(bucket: BucketId) -> Row<Notifications> {
    Row::new(FAMILY, tagged(BucketTag::Notifications as u8, &bucket.0.to_be_bytes()))
}

pub fn deduplication(bucket: BucketId) -> Row<Deduplication> {
    Row::new(FAMILY, tagged(BucketTag::Deduplication as u8, &bucket.0.to_be_bytes()))
}

pub fn digest(bucket: BucketId) -> Row<BucketDigest> {
    Row::new(FAMILY, tagged(DIGEST, &bucket.0.to_be_bytes()))
}

/// The kinds of everything that a bucket has in this family, and that it would have in another cell too.
pub fn settings() -> impl Iterator<Item = BucketTag> {
    BucketTag::ALL.iter().copied().filter(|kind| kind.belongs() == Belongs::ToTenant)
}

/// The key of one of those.
pub fn setting(kind: BucketTag, bucket: BucketId, name: &str) -> Vec<u8> {
    match kind {
        BucketTag::ByName => by_name(name).key,
        kind => tagged(kind as u8, &bucket.0.to_be_bytes()),
    }
}

/// The keys of all of them.
pub fn settings_of(bucket: BucketId, name: &str) -> Vec<Vec<u8>> {
    settings().map(|kind| setting(kind, bucket, name)).collect()
}

/// Whether a key is one of [`by_name`].
pub fn is_by_name(key: &[u8]) -> bool {
    key.starts_with(&NAMES)
}

/// The bucket id after the prefix [`LIFECYCLES`] or [`LOGGINGS`].
///
/// # Errors
/// When it is too short.
pub fn id(rest: &[u8]) -> Result<BucketId, StoreError> {
    Ok(BucketId(take_u64("a bucket's row", rest)?.0))
}

fn tagged(tag: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(tag);
    key.extend_from_slice(rest);
    key
}
