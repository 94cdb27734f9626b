//! Row keys for the hourly usage of accounts, in the family `accounts`.
//!
//! | key | value |
//! |---|---|
//! | `0b`, account, bucket id, hour | [`MeteredHour`], if the bucket changed in that hour |
//! | `0c`, account, bucket id | [`MeteredBucketName`], the name of a bucket that has hourly rows |
//! | `0d`, account, bucket id, hour | [`MeteredTraffic`], if there were requests |

use super::{Row, accounts, key_too_short, row_types::AccountRowType, take_u64};
use crate::{
    metering::{Hour, MeteredBucketName, MeteredHour, MeteredTraffic},
    record::BucketId,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;

pub const METERED_HOUR_TAG: u8 = AccountRowType::MeteredHour as u8;
pub const BUCKET_NAME_TAG: u8 = AccountRowType::MeteredBucket as u8;
pub const TRAFFIC_TAG: u8 = AccountRowType::MeteredTraffic as u8;

pub fn hour(account: AccountId, bucket: BucketId, hour: Hour) -> Row<MeteredHour> {
    Row::new(
        accounts::FAMILY,
        [bucket_prefix(METERED_HOUR_TAG, account, bucket), hour.0.to_be_bytes().to_vec()].concat(),
    )
}

pub fn bucket_name(account: AccountId, bucket: BucketId) -> Row<MeteredBucketName> {
    Row::new(accounts::FAMILY, bucket_prefix(BUCKET_NAME_TAG, account, bucket))
}

pub fn traffic(account: AccountId, bucket: BucketId, hour: Hour) -> Row<MeteredTraffic> {
    Row::new(accounts::FAMILY, [bucket_prefix(TRAFFIC_TAG, account, bucket), hour.0.to_be_bytes().to_vec()].concat())
}

/// Prefix of the keys of an account's rows of type `row_type`.
pub fn account_prefix(row_type: u8, account: AccountId) -> Vec<u8> {
    [&[row_type][..], &account.value().to_be_bytes()].concat()
}

/// Prefix of the keys of a bucket's rows of type `row_type`.
pub fn bucket_prefix(row_type: u8, account: AccountId, bucket: BucketId) -> Vec<u8> {
    [account_prefix(row_type, account), bucket.0.to_be_bytes().to_vec()].concat()
}

/// Returns the bucket id that follows [`account_prefix`] in a key.
///
/// # Errors
/// Fails if the key is too short.
pub fn parse_bucket(rest: &[u8]) -> Result<BucketId, StoreError> {
    Ok(BucketId(take_u64("a metered bucket", rest)?.0))
}

/// Returns the hour at the end of a key.
///
/// # Errors
/// Fails if the key is too short.
pub fn parse_hour(key: &[u8]) -> Result<Hour, StoreError> {
    let hour = key.last_chunk().ok_or_else(|| key_too_short("a metered hour"))?;
    Ok(Hour(u32::from_be_bytes(*hour)))
}
