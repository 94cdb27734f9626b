//! Row keys for buckets by name, by owner and by id, and for name fences. A fence rejects old claims (numbered
//! reservations) on a bucket name.
//!
//! | key | value |
//! |---|---|
//! | `01`, name | [`Bucket`] |
//! | `02`, owner, name | – |
//! | `03`, bucket id | [`BucketState`] |
//! | `04`, name | [`ClaimFence`] |
//! | `05`, bucket id | [`BucketTags`], if there are any |
//! | `06`, bucket id | [`Lifecycle`], if there are rules |
//! | `07`, bucket id | [`LifecycleReport`], once a pass has finished |
//! | `08`, bucket id | [`BucketAccess`], if it differs from the default |
//! | `09`, bucket id | [`CorsConfig`], if there are rules |
//! | `0a`, bucket id | [`WebsiteConfig`], if there is one |
//! | `0b`, bucket id | [`BucketDigest`], if one is maintained |
//! | `0c`, bucket id | [`LoggingConfig`], if requests are logged |
//! | `0d`, bucket id | [`ReplicationConfig`], if there are rules |
//! | `0e`, bucket id | [`NotificationRules`], if there are rules |
//! | `0f`, bucket id | [`DeduplicationEnabled`], while it is enabled |
//! | `10`, bucket id | [`BucketQuotaRecord`], if there is a quota |
//! | `11`, bucket id | [`BucketImportRecord`], if the bucket is or was open for importing |
//! | `12`, bucket id | [`BucketOptions`], if there are any |

use super::{
    Row, parse_utf8,
    row_types::{BucketRowType, RowCategory},
    take_u64,
};
use crate::{
    access::{BucketAccess, CorsConfig},
    access_logging::LoggingConfig,
    bookkeeping::{BucketState, ClaimFence, LifecycleReport},
    bucket_import::BucketImportRecord,
    bucket_options::BucketOptions,
    digest::BucketDigest,
    lifecycle::Lifecycle,
    notification::NotificationRules,
    record::{Bucket, BucketId, BucketQuotaRecord},
    replication::ReplicationConfig,
    sharing::DeduplicationEnabled,
    version::BucketTags,
    website::WebsiteConfig,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for buckets and their settings.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 2, name: "buckets", has_large_values: false, is_listed: false };

const BY_NAME: u8 = BucketRowType::ByName as u8;
const BY_OWNER: u8 = BucketRowType::ByOwner as u8;
const STATE: u8 = BucketRowType::State as u8;
const CLAIM_FENCE: u8 = BucketRowType::Fence as u8;
const TAGS: u8 = BucketRowType::Tags as u8;
const LIFECYCLE: u8 = BucketRowType::Lifecycle as u8;
const LIFECYCLE_REPORT: u8 = BucketRowType::Report as u8;
const ACCESS: u8 = BucketRowType::Access as u8;
const CORS: u8 = BucketRowType::Cors as u8;
const WEBSITE: u8 = BucketRowType::Website as u8;
const DIGEST: u8 = BucketRowType::Digest as u8;
const LOGGING: u8 = BucketRowType::Logging as u8;

/// Prefix of the keys of [`by_name`].
pub const NAME_PREFIX: [u8; 1] = [BY_NAME];
/// Prefix of the keys of [`claim_fence`].
pub const CLAIM_FENCE_PREFIX: [u8; 1] = [CLAIM_FENCE];
/// Prefix of the keys of [`lifecycle`].
pub const LIFECYCLE_PREFIX: [u8; 1] = [LIFECYCLE];
/// Prefix of the keys of [`logging`].
pub const LOGGING_PREFIX: [u8; 1] = [LOGGING];
/// Prefix of the keys of [`replication`].
pub const REPLICATION_PREFIX: [u8; 1] = [BucketRowType::Replication as u8];

/// The row of the bucket with this name.
pub fn by_name(name: &str) -> Row<Bucket> {
    Row::new(FAMILY, key_with_row_type(BY_NAME, name.as_bytes()))
}

/// An empty row that records that `owner` has a bucket with this name.
pub fn by_owner(owner: AccountId, name: &str) -> Row<()> {
    let mut key = owner_prefix(owner);
    key.extend_from_slice(name.as_bytes());
    Row::new(FAMILY, key)
}

/// Prefix of the keys of all of an owner's buckets.
pub fn owner_prefix(owner: AccountId) -> Vec<u8> {
    key_with_row_type(BY_OWNER, &owner.value().to_be_bytes())
}

/// Returns the key at which the [`by_owner`] rows of reserved accounts start. These are internal accounts for testing
/// the cell, and their rows sort after those of tenants.
pub fn first_reserved_owner_key() -> Vec<u8> {
    key_with_row_type(BY_OWNER, &AccountId::FIRST_RESERVED_FOR_TESTING.to_be_bytes())
}

/// Returns the owner and name in a key of [`by_owner`], or `None` for any other key.
///
/// # Errors
/// Fails if the name is not UTF-8.
pub fn parse_owner_key(key: &[u8]) -> Result<Option<(AccountId, String)>, StoreError> {
    let owner = key.strip_prefix(&[BY_OWNER]).and_then(|rest| rest.split_first_chunk());
    let Some((owner, rest)) = owner else { return Ok(None) };
    let owner = AccountId::new(u64::from_be_bytes(*owner)).ok();
    owner.map(|owner| Ok((owner, parse_name(rest)?))).transpose()
}

/// Returns the name in a key of [`by_owner`] or [`by_name`], given the bytes after [`owner_prefix`] or [`NAME_PREFIX`].
///
/// # Errors
/// Fails if the name is not UTF-8.
pub fn parse_name(rest: &[u8]) -> Result<String, StoreError> {
    parse_utf8("a bucket's name", rest)
}

/// The row that stores the owner, name and totals of the bucket with this id.
pub fn state(bucket: BucketId) -> Row<BucketState> {
    Row::new(FAMILY, key_with_row_type(STATE, &bucket.0.to_be_bytes()))
}

/// The row that stores the name's fence. Claims up to and including the stored one can no longer create a bucket with
/// this name.
pub fn claim_fence(name: &str) -> Row<ClaimFence> {
    Row::new(FAMILY, key_with_row_type(CLAIM_FENCE, name.as_bytes()))
}

pub fn tags(bucket: BucketId) -> Row<BucketTags> {
    Row::new(FAMILY, key_with_row_type(TAGS, &bucket.0.to_be_bytes()))
}

pub fn lifecycle(bucket: BucketId) -> Row<Lifecycle> {
    Row::new(FAMILY, key_with_row_type(LIFECYCLE, &bucket.0.to_be_bytes()))
}

/// The row that stores the results of the last run of the bucket's lifecycle rules.
pub fn lifecycle_report(bucket: BucketId) -> Row<LifecycleReport> {
    Row::new(FAMILY, key_with_row_type(LIFECYCLE_REPORT, &bucket.0.to_be_bytes()))
}

/// The bucket's access settings. Without this row, only the owner has access.
pub fn access(bucket: BucketId) -> Row<BucketAccess> {
    Row::new(FAMILY, key_with_row_type(ACCESS, &bucket.0.to_be_bytes()))
}

pub fn cors(bucket: BucketId) -> Row<CorsConfig> {
    Row::new(FAMILY, key_with_row_type(CORS, &bucket.0.to_be_bytes()))
}

pub fn website(bucket: BucketId) -> Row<WebsiteConfig> {
    Row::new(FAMILY, key_with_row_type(WEBSITE, &bucket.0.to_be_bytes()))
}

pub fn logging(bucket: BucketId) -> Row<LoggingConfig> {
    Row::new(FAMILY, key_with_row_type(LOGGING, &bucket.0.to_be_bytes()))
}

pub fn replication(bucket: BucketId) -> Row<ReplicationConfig> {
    Row::new(FAMILY, key_with_row_type(BucketRowType::Replication as u8, &bucket.0.to_be_bytes()))
}

pub fn notifications(bucket: BucketId) -> Row<NotificationRules> {
    Row::new(FAMILY, key_with_row_type(BucketRowType::Notifications as u8, &bucket.0.to_be_bytes()))
}

pub fn deduplication(bucket: BucketId) -> Row<DeduplicationEnabled> {
    Row::new(FAMILY, key_with_row_type(BucketRowType::Deduplication as u8, &bucket.0.to_be_bytes()))
}

pub fn quota(bucket: BucketId) -> Row<BucketQuotaRecord> {
    Row::new(FAMILY, key_with_row_type(BucketRowType::Quota as u8, &bucket.0.to_be_bytes()))
}

pub fn import(bucket: BucketId) -> Row<BucketImportRecord> {
    Row::new(FAMILY, key_with_row_type(BucketRowType::Import as u8, &bucket.0.to_be_bytes()))
}

pub fn options(bucket: BucketId) -> Row<BucketOptions> {
    Row::new(FAMILY, key_with_row_type(BucketRowType::Options as u8, &bucket.0.to_be_bytes()))
}

pub fn digest(bucket: BucketId) -> Row<BucketDigest> {
    Row::new(FAMILY, key_with_row_type(DIGEST, &bucket.0.to_be_bytes()))
}

/// Returns the types of a bucket's rows in this family that are copied when its account moves to another cell: those
/// whose category is [`RowCategory::Tenant`].
pub fn setting_row_types() -> impl Iterator<Item = BucketRowType> {
    BucketRowType::ALL.iter().copied().filter(|row_type| row_type.category() == RowCategory::Tenant)
}

/// Returns the key of the bucket's row of type `row_type`, which must be one of the [`setting_row_types`].
pub fn setting_key(row_type: BucketRowType, bucket: BucketId, name: &str) -> Vec<u8> {
    match row_type {
        BucketRowType::ByName => by_name(name).key,
        row_type => key_with_row_type(row_type as u8, &bucket.0.to_be_bytes()),
    }
}

/// Returns the bucket's row key for each of the [`setting_row_types`].
pub fn setting_keys(bucket: BucketId, name: &str) -> Vec<Vec<u8>> {
    setting_row_types().map(|row_type| setting_key(row_type, bucket, name)).collect()
}

/// Whether `key` is the key of a [`by_name`] row.
pub fn is_by_name_key(key: &[u8]) -> bool {
    key.starts_with(&NAME_PREFIX)
}

/// Returns the bucket id at the start of `rest`, such as the bytes that follow [`LIFECYCLE_PREFIX`] or
/// [`LOGGING_PREFIX`].
///
/// # Errors
/// Fails if the key is too short.
pub fn parse_id(rest: &[u8]) -> Result<BucketId, StoreError> {
    Ok(BucketId(take_u64("a bucket's row", rest)?.0))
}

fn key_with_row_type(row_type: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(row_type);
    key.extend_from_slice(rest);
    key
}
