//! Row keys for undo logs (the previous values of changed items), rewinds to an earlier time, and blob reference
//! counts, in the shared column family (stored under the name `replays`).
//!
//! | key | value |
//! |---|---|
//! | `05`, account | [`UndoLog`], once the log has had a record |
//! | `06`, account, item, time | [`PreviousValue`]: the item as it was before that time |
//! | `07`, account, time, item | – |
//! | `08`, blob | [`BlobRefCounts`], unless exactly one row references the blob |
//! | `09`, account | the latest [`Rewind`] |
//! | `0a`, account | empty; exists while a rewind is running |
//! | `0f`, account | [`UndoLogPosition`], in a copy of the account that has imported a valid undo log |
//! | `40`, account, bucket name | [`SweepPosition`], while erased records of the bucket are being deleted |
//! | `48`, account | [`Redating`], while the account may have dates in the future |
//!
//! An item consists of its bucket's escaped name, its kind, and its escaped key. The records of a bucket's objects are
//! therefore sorted by object key.

use super::{Row, accounts, blobs, escaped, key_too_short, mixed_records::MIXED_RECORDS_FAMILY, take_u64};
use crate::{
    dates::Redating,
    record::BlobId,
    rewind::Rewind,
    undo::{BlobRefCounts, PreviousValue, UndoItem, UndoLog, bucket_history::SweepPosition, transfer::UndoLogPosition},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;

const NAME_IN_ERRORS: &str = "the key of an undo record";
const LOG: u8 = 5;
const BY_ITEM: u8 = 6;
const BY_TIME: u8 = 7;
const REF_COUNTS: u8 = 8;
const LATEST_REWIND: u8 = 9;
const RUNNING_REWIND: u8 = 10;
const LOG_POSITION: u8 = 15;
const SWEEP_POSITION: u8 = 0x40;
const REDATING: u8 = 0x48;

/// Prefixes of the keys of [`log`], [`running_rewind_marker`] and [`redating`].
pub const LOG_PREFIX: [u8; 1] = [LOG];
pub const RUNNING_REWIND_PREFIX: [u8; 1] = [RUNNING_REWIND];
pub const REDATING_PREFIX: [u8; 1] = [REDATING];

pub fn log(account: AccountId) -> Row<UndoLog> {
    Row::new(MIXED_RECORDS_FAMILY, key_with_row_type(LOG, account))
}

pub fn latest_rewind(account: AccountId) -> Row<Rewind> {
    Row::new(MIXED_RECORDS_FAMILY, key_with_row_type(LATEST_REWIND, account))
}

pub fn running_rewind_marker(account: AccountId) -> Row<()> {
    Row::new(MIXED_RECORDS_FAMILY, key_with_row_type(RUNNING_REWIND, account))
}

pub fn log_position(account: AccountId) -> Row<UndoLogPosition> {
    Row::new(MIXED_RECORDS_FAMILY, key_with_row_type(LOG_POSITION, account))
}

pub fn sweep_position(account: AccountId, bucket: &str) -> Row<SweepPosition> {
    Row::new(MIXED_RECORDS_FAMILY, accounts::key_with_name(SWEEP_POSITION, account, bucket))
}

pub fn redating(account: AccountId) -> Row<Redating> {
    Row::new(MIXED_RECORDS_FAMILY, key_with_row_type(REDATING, account))
}

/// Returns the account that follows one of the prefixes above.
///
/// # Errors
/// Fails if the key is malformed, as do the other parsers in this module.
pub fn parse_account(rest: &[u8]) -> Result<AccountId, StoreError> {
    accounts::parse_account(NAME_IN_ERRORS, rest)
}

pub fn ref_counts(blob: BlobId) -> Row<BlobRefCounts> {
    Row::new(MIXED_RECORDS_FAMILY, [&[REF_COUNTS][..], &blobs::encode_id(blob)].concat())
}

pub fn previous_value(account: AccountId, item: UndoItem<'_>, time: Timestamp) -> Row<PreviousValue> {
    Row::new(MIXED_RECORDS_FAMILY, [&item_prefix(account, item)[..], &time.0.to_be_bytes()].concat())
}

pub fn by_time(account: AccountId, item: UndoItem<'_>, time: Timestamp) -> Row<()> {
    Row::new(MIXED_RECORDS_FAMILY, append_item([&time_prefix(account)[..], &time.0.to_be_bytes()].concat(), item))
}

/// Prefix of the keys of [`by_time`].
pub fn time_prefix(account: AccountId) -> Vec<u8> {
    key_with_row_type(BY_TIME, account)
}

/// Given the bytes after [`time_prefix`] in a key of [`by_time`], returns the record's time, the item's kind, and the
/// record's [`previous_value`] row.
pub fn record_for_time_key(account: AccountId, rest: &[u8]) -> Result<(Timestamp, u8, Row<PreviousValue>), StoreError> {
    let (time, item) = take_u64(NAME_IN_ERRORS, rest)?;
    let kind = *escaped::take(NAME_IN_ERRORS, item)?.1.first().ok_or_else(|| key_too_short(NAME_IN_ERRORS))?;
    Ok((
        Timestamp(time),
        kind,
        Row::new(MIXED_RECORDS_FAMILY, [&account_prefix(account), item, &time.to_be_bytes()].concat()),
    ))
}

/// Returns the encoded item and the time in a key of [`previous_value`].
pub fn parse_record_key(key: &[u8]) -> Result<(&[u8], Timestamp), StoreError> {
    let item_and_time = key.get(9..).and_then(|rest| rest.split_last_chunk::<8>());
    let (item, time) = item_and_time.ok_or_else(|| key_too_short(NAME_IN_ERRORS))?;
    Ok((item, Timestamp(u64::from_be_bytes(*time))))
}

/// Returns the kind of an encoded item, and the [`previous_value`] and [`by_time`] rows of its record at `time`.
pub fn record_rows(
    account: AccountId,
    item: &[u8],
    time: Timestamp,
) -> Result<(u8, Row<PreviousValue>, Row<()>), StoreError> {
    let time_and_item = [&time.0.to_be_bytes()[..], item].concat();
    let (_, kind, row) = record_for_time_key(account, &time_and_item)?;
    Ok((kind, row, Row::new(MIXED_RECORDS_FAMILY, [time_prefix(account), time_and_item].concat())))
}

/// Given the bytes after [`time_prefix`] in a key of [`by_time`], returns the time, bucket, kind and key.
pub fn parse_time_key(rest: &[u8]) -> Result<(Timestamp, String, u8, String), StoreError> {
    let (time, item) = take_u64(NAME_IN_ERRORS, rest)?;
    let (bucket, rest) = escaped::take(NAME_IN_ERRORS, item)?;
    let (kind, key) = rest.split_first().ok_or_else(|| key_too_short(NAME_IN_ERRORS))?;
    Ok((Timestamp(time), bucket, *kind, parse_name(key)?))
}

/// Prefix of the [`previous_value`] keys of an account. The following functions narrow it to a bucket, a kind and an
/// item.
pub fn account_prefix(account: AccountId) -> Vec<u8> {
    key_with_row_type(BY_ITEM, account)
}

pub fn bucket_prefix(account: AccountId, bucket: &str) -> Vec<u8> {
    let mut bytes = account_prefix(account);
    escaped::push(&mut bytes, bucket);
    bytes
}

pub fn kind_prefix(account: AccountId, bucket: &str, kind: u8) -> Vec<u8> {
    [bucket_prefix(account, bucket), vec![kind]].concat()
}

pub fn item_prefix(account: AccountId, item: UndoItem<'_>) -> Vec<u8> {
    append_item(account_prefix(account), item)
}

/// Returns the key to seek to in order to read the records under `prefix`, beginning at the bucket name or object key
/// `start`.
pub fn seek_key(prefix: &[u8], start: &[u8]) -> Vec<u8> {
    let mut bytes = prefix.to_vec();
    escaped::push_unterminated(&mut bytes, start);
    bytes
}

/// Returns the bucket name that follows [`account_prefix`], or the key that follows [`kind_prefix`].
pub fn parse_name(rest: &[u8]) -> Result<String, StoreError> {
    Ok(escaped::take(NAME_IN_ERRORS, rest)?.0)
}

/// Returns the key and the time that follow [`kind_prefix`].
pub fn parse_key_and_time(rest: &[u8]) -> Result<(String, Timestamp), StoreError> {
    let (key, time) = escaped::take(NAME_IN_ERRORS, rest)?;
    Ok((key, parse_record_time(time)?))
}

/// Returns the time that follows [`item_prefix`].
pub fn parse_record_time(rest: &[u8]) -> Result<Timestamp, StoreError> {
    Ok(Timestamp(take_u64(NAME_IN_ERRORS, rest)?.0))
}

fn append_item(mut bytes: Vec<u8>, UndoItem { bucket, kind, key }: UndoItem<'_>) -> Vec<u8> {
    escaped::push(&mut bytes, bucket);
    bytes.push(kind);
    escaped::push(&mut bytes, key);
    bytes
}

fn key_with_row_type(row_type: u8, account: AccountId) -> Vec<u8> {
    [&[row_type][..], &account.value().to_be_bytes()].concat()
}
