//! Undo logs, rewinds and shared blobs, in the family `replays`.
//!
//! | key | value |
//! |---|---|
//! | `05`, account | [`UndoLog`], once it has had a record |
//! | `06`, account, item, time | [`Before`]: the item as it was before that time |
//! | `07`, account, time, item | – |
//! | `08`, blob | [`Shares`], unless one row alone references it |
//! | `09`, account | [`Rewind`], the last one |
//! | `0a`, account | –, while that runs |
//! | `0f`, account | [`LogPosition`], in a copy whose log is valid |
//!
//! An item is the escaped name of its bucket, its kind, and its escaped key. So the records of a bucket's objects are in the order of their keys.

use super::{Row, accounts, blobs, escaped, replays::FAMILY, short, take_u64};
use crate::{
    record::BlobId,
    rewind::Rewind,
    undo::{Before, Item, Shares, UndoLog, transfer::LogPosition},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;

const WHAT: &str = "the key of an undo record";
const LOG: u8 = 5;
const BY_ITEM: u8 = 6;
const BY_TIME: u8 = 7;
const SHARES: u8 = 8;
const REWIND: u8 = 9;
const REWINDING: u8 = 10;
const POSITION: u8 = 15;

/// Prefixes of the keys of [`log`] and of [`rewinding`].
pub const LOGS: [u8; 1] = [LOG];
pub const REWINDINGS: [u8; 1] = [REWINDING];

pub fn log(account: AccountId) -> Row<UndoLog> {
    Row::new(FAMILY, tagged(LOG, account))
}

pub fn rewind(account: AccountId) -> Row<Rewind> {
    Row::new(FAMILY, tagged(REWIND, account))
}

pub fn rewinding(account: AccountId) -> Row<()> {
    Row::new(FAMILY, tagged(REWINDING, account))
}

pub fn position(account: AccountId) -> Row<LogPosition> {
    Row::new(FAMILY, tagged(POSITION, account))
}

/// The account after the prefix [`LOGS`] or [`REWINDINGS`].
///
/// # Errors
/// When the key is malformed. The same holds below.
pub fn account(rest: &[u8]) -> Result<AccountId, StoreError> {
    accounts::account(WHAT, rest)
}

pub fn shares(blob: BlobId) -> Row<Shares> {
    Row::new(FAMILY, [&[SHARES][..], &blobs::bytes(blob)].concat())
}

pub fn before(account: AccountId, item: Item<'_>, time: Timestamp) -> Row<Before> {
    Row::new(FAMILY, [&of_item(account, item)[..], &time.0.to_be_bytes()].concat())
}

pub fn by_time(account: AccountId, item: Item<'_>, time: Timestamp) -> Row<()> {
    Row::new(FAMILY, with_item([&times(account)[..], &time.0.to_be_bytes()].concat(), item))
}

/// Prefix of the keys of [`by_time`].
pub fn times(account: AccountId) -> Vec<u8> {
    tagged(BY_TIME, account)
}

/// The time in a key of [`by_time`] after the prefix [`times`], the item's kind, and the row of the same record.
pub fn of_time(account: AccountId, rest: &[u8]) -> Result<(Timestamp, u8, Row<Before>), StoreError> {
    let (time, item) = take_u64(WHAT, rest)?;
    let kind = *escaped::take(WHAT, item)?.1.first().ok_or_else(|| short(WHAT))?;
    Ok((Timestamp(time), kind, Row::new(FAMILY, [&of_account(account), item, &time.to_be_bytes()].concat())))
}

/// The time, bucket, kind and key in a key of [`by_time`] after the prefix [`times`].
pub fn parse_time(rest: &[u8]) -> Result<(Timestamp, String, u8, String), StoreError> {
    let (time, item) = take_u64(WHAT, rest)?;
    let (bucket, rest) = escaped::take(WHAT, item)?;
    let (kind, key) = rest.split_first().ok_or_else(|| short(WHAT))?;
    Ok((Timestamp(time), bucket, *kind, name(key)?))
}

/// Prefix of the keys of [`before`]: of an account's records, and below of ever fewer.
pub fn of_account(account: AccountId) -> Vec<u8> {
    tagged(BY_ITEM, account)
}

pub fn of_bucket(account: AccountId, bucket: &str) -> Vec<u8> {
    let mut bytes = of_account(account);
    escaped::push(&mut bytes, bucket);
    bytes
}

pub fn of_kind(account: AccountId, bucket: &str, kind: u8) -> Vec<u8> {
    [of_bucket(account, bucket), vec![kind]].concat()
}

pub fn of_item(account: AccountId, item: Item<'_>) -> Vec<u8> {
    with_item(of_account(account), item)
}

/// Where the records with this prefix begin whose next name or key is `from` or later.
pub fn from(prefix: &[u8], from: &[u8]) -> Vec<u8> {
    let mut bytes = prefix.to_vec();
    escaped::push_open(&mut bytes, from);
    bytes
}

/// The bucket's name after the prefix [`of_account`], or the key after [`of_kind`].
pub fn name(rest: &[u8]) -> Result<String, StoreError> {
    Ok(escaped::take(WHAT, rest)?.0)
}

/// The time after the prefix [`of_item`].
pub fn time(rest: &[u8]) -> Result<Timestamp, StoreError> {
    Ok(Timestamp(take_u64(WHAT, rest)?.0))
}

fn with_item(mut bytes: Vec<u8>, Item { bucket, kind, key }: Item<'_>) -> Vec<u8> {
    escaped::push(&mut bytes, bucket);
    bytes.push(kind);
    escaped::push(&mut bytes, key);
    bytes
}

fn tagged(tag: u8, account: AccountId) -> Vec<u8> {
    [&[tag][..], &account.value().to_be_bytes()].concat()
}
