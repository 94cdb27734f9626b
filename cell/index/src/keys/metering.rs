//! Usage of accounts by the hour, in the family `accounts`.
//!
//! | key | value |
//! |---|---|
//! | `0b`, account, bucket id, hour | [`MeteredHour`], if the bucket changed in that hour |
//! | `0c`, account, bucket id | [`MeteredBucket`], if it has other rows here |
//! | `0d`, account, bucket id, hour | [`MeteredTraffic`], if there were requests |

use super::{Row, accounts, short, tags::AccountTag, take_u64};
use crate::{
    metering::{Hour, MeteredBucket, MeteredHour, MeteredTraffic},
    record::BucketId,
};
use bulkhead_model::AccountId;
use bulkhead_replica::StoreError;

pub const HOUR: u8 = AccountTag::MeteredHour as u8;
pub const NAME: u8 = AccountTag::MeteredBucket as u8;
pub const TRAFFIC: u8 = AccountTag::MeteredTraffic as u8;

pub fn hour(account: AccountId, bucket: BucketId, hour: Hour) -> Row<MeteredHour> {
    Row::new(accounts::FAMILY, [of_bucket(HOUR, account, bucket), hour.0.to_be_bytes().to_vec()].concat())
}

pub fn name(account: AccountId, bucket: BucketId) -> Row<MeteredBucket> {
    Row::new(accounts::FAMILY, of_bucket(NAME, account, bucket))
}

pub fn traffic(account: AccountId, bucket: BucketId, hour: Hour) -> Row<MeteredTraffic> {
    Row::new(accounts::FAMILY, [of_bucket(TRAFFIC, account, bucket), hour.0.to_be_bytes().to_vec()].concat())
}

/// Prefix of the keys of one kind and account.
pub fn of_account(kind: u8, account: AccountId) -> Vec<u8> {
    [&[kind][..], &account.value().to_be_bytes()].concat()
}

/// Prefix of the keys of one kind and bucket.
pub fn of_bucket(kind: u8, account: AccountId, bucket: BucketId) -> Vec<u8> {
    [of_account(kind, account), bucket.0.to_be_bytes().to_vec()].concat()
}

/// The bucket in a key, after the prefix [`of_account`].
///
/// # Errors
/// When it is too short.
pub fn bucket(rest: &[u8]) -> Result<BucketId, StoreError> {
    Ok(BucketId(take_u64("a metered bucket", rest)?.0))
}

/// The hour at the end of a key.
///
/// # Errors
/// When the key is too short.
pub fn number(key: &[u8]) -> Result<Hour, StoreError> {
    let hour = key.last_chunk().ok_or_else(|| short("a metered hour"))?;
    Ok(Hour(u32::from_be_bytes(*hour)))
}
