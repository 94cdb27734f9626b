//! What accounts use, by the hour: bytes over time and requests.
//!
//! Every change of a bucket adds what it has held since the change before: bytes times milliseconds, exactly. The first change in an hour also writes down how the
//! bucket was when that hour began. So a quiet bucket costs nothing, and what it held in any hour follows from the next row, or from the bucket as it is now.

use super::{
    bookkeeping::BucketState,
    copy,
    keys::{self, metering, within},
    record::{BucketId, Usage},
    residence, sharing,
};
use crate::format;
use bulkhead_model::{
    AccountId, Timestamp,
    api::usage::{Sizes, Traffic, UsedBucket, UsedPeriod},
};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const HOUR_MS: u64 = 3_600_000;

/// A whole hour since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hour(pub u32);

impl Hour {
    pub fn of(time: Timestamp) -> Self {
        Self(u32::try_from(time.0 / HOUR_MS).unwrap_or(u32::MAX))
    }

    pub fn begins(self) -> Timestamp {
        Timestamp(u64::from(self.0) * HOUR_MS)
    }
}

/// What a bucket has held so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meter {
    /// Bytes times milliseconds.
    pub byte_ms: u128,
    /// The last change.
    pub to: Timestamp,
    /// Old versions and delete markers, as far as [`VersionsCounted`] says.
    pub versions: u64,
}

impl Meter {
    /// The sum at `time`, if the bucket has held `bytes` since its last change. Nothing counts before `began`.
    pub fn at(&self, time: Timestamp, bytes: u64, began: Timestamp) -> u128 {
        let held_ms = time.0.saturating_sub(self.to.max(began).0);
        self.byte_ms.saturating_add(u128::from(bytes) * u128::from(held_ms))
    }
}

/// Which rows of the family `versions` are counted in their buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionsCounted {
    Before(Vec<u8>),
    All,
}

/// A bucket as an hour began in which it changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeteredHour {
    pub byte_ms: u128,
    pub usage: Usage,
    pub uploads: u64,
    pub versions: u64,
}

/// The name of a bucket that has rows here, which may be deleted since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeteredBucket(pub String);

/// Requests and bytes of one hour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeteredTraffic {
    /// By [`bulkhead_s3::Class::index`].
    pub requests: [u64; 4],
    pub errors: u64,
    pub faults: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeterCommand {
    /// What buckets hold counts from now on.
    Start,
    /// Adds requests that a node has served. Bucket 0 stands for none.
    Traffic { hour: Hour, rows: Vec<(AccountId, BucketId, MeteredTraffic)> },
    /// Deletes some rows of hours before this one, from this key on.
    Expire { before: Hour, from: Vec<u8> },
    /// Counts some more of the old versions that the cell held before it counted any.
    CountVersions,
}

/// What a bucket held, at a time.
#[derive(Clone, Copy, Default)]
struct Held {
    byte_ms: u128,
    usage: Usage,
    uploads: u64,
    versions: u64,
}

/// What an account has used in the periods between these hours, bucket by bucket. Deleted buckets are included.
pub fn usage(view: &dyn Reader, account: AccountId, bounds: &[Hour]) -> Result<Vec<UsedBucket>, StoreError> {
    Ok(usage_page(view, account, bounds, BucketId(0), usize::MAX)?.0)
}

/// Like [`usage`], for at most `max` buckets starting at `from`. Also returns the start of the next page.
pub fn usage_page(
    view: &dyn Reader,
    account: AccountId,
    bounds: &[Hour],
    from: BucketId,
    max: usize,
) -> Result<(Vec<UsedBucket>, Option<BucketId>), StoreError> {
    let cell = keys::meta::cell().get(view)?.unwrap_or_default();
    let mut names: BTreeMap<BucketId, String> = BTreeMap::new();
    let prefix = metering::of_account(metering::NAME, account);
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    cursor.seek(&metering::name(account, from).key)?;
    while let Some((rest, value)) = within(&*cursor, &prefix).filter(|_| names.len() <= max) {
        names.insert(metering::bucket(rest)?, format::decode::<MeteredBucket>(value)?.0);
        cursor.advance()?;
    }
    let mut states = BTreeMap::new();
    let mut sizes = BTreeMap::new();
    for (name, bucket) in copy::buckets(view, account)? {
        let Some(state) = keys::buckets::state(bucket.id).get(view)? else { continue };
        let id = state.metered_as.unwrap_or(bucket.id);
        names.insert(id, name);
        sizes.insert(id, bucket_sizes(view, bucket.id, state.usage)?);
        states.insert(id, state);
    }
    let began = residence::of(view, account)?.metered_since.unwrap_or(cell.metering);
    names.insert(BucketId(0), String::new());
    let mut used = Vec::new();
    let mut names = names.split_off(&from).into_iter();
    for (bucket, name) in names.by_ref().take(max) {
        let held = held(view, account, (bucket, states.get(&bucket)), bounds, began, cell.time)?;
        let traffic = traffic(view, account, bucket, bounds)?;
        let periods = bounds.windows(2).zip(held.windows(2)).zip(traffic).map(|((bounds, held), traffic)| {
            let byte_ms = held[1].byte_ms.saturating_sub(held[0].byte_ms);
            UsedPeriod {
                from: bounds[0].begins(),
                to: bounds[1].begins(),
                byte_hours: u64::try_from(byte_ms / u128::from(HOUR_MS)).unwrap_or(u64::MAX),
                bytes: held[1].usage.bytes,
                objects: held[1].usage.objects,
                uploads: held[1].uploads,
                versions: held[1].versions,
                traffic,
            }
        });
        let periods: Vec<_> = periods.collect();
        if periods.iter().any(|period| !period.is_empty()) {
            used.push(UsedBucket {
                bucket: (!name.is_empty()).then_some(name),
                periods,
                current: sizes.remove(&bucket),
            });
        }
    }
    Ok((used, names.next().map(|(bucket, _)| bucket)))
}

/// The sizes of a bucket whose state in `view` has this usage.
pub fn bucket_sizes(view: &dyn Reader, bucket: BucketId, usage: Usage) -> Result<Sizes, StoreError> {
    let savings = keys::sharing::bucket_savings(bucket).get(view)?;
    Ok(Sizes { logical_bytes: usage.bytes, stored_bytes: sharing::stored_size(usage.bytes, savings) })
}

/// `None` if the cell does not have the account.
pub fn account_sizes(view: &dyn Reader, account: AccountId) -> Result<Option<Sizes>, StoreError> {
    let savings = keys::sharing::account_savings(account).get(view)?;
    let bytes = keys::accounts::totals(account).get(view)?.map(|totals| totals.usage.bytes);
    Ok(bytes.map(|bytes| Sizes { logical_bytes: bytes, stored_bytes: sharing::stored_size(bytes, savings) }))
}

/// What a bucket held when each of these hours began, but not later than `now`.
fn held(
    view: &dyn Reader,
    account: AccountId,
    (bucket, state): (BucketId, Option<&BucketState>),
    hours: &[Hour],
    began: Timestamp,
    now: Timestamp,
) -> Result<Vec<Held>, StoreError> {
    let Some(first) = hours.first() else { return Ok(Vec::new()) };
    let prefix = metering::of_bucket(metering::HOUR, account, bucket);
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    cursor.seek(&metering::hour(account, bucket, *first).key)?;
    let mut held = Vec::new();
    let mut last = Held::default();
    for hour in hours {
        let time = hour.begins().min(now);
        if time <= began || began == Timestamp::default() {
            held.push(Held::default());
            continue;
        }
        while let Some((_, value)) =
            within(&*cursor, &prefix).filter(|(rest, _)| metering::number(rest).is_ok_and(|row| row < *hour))
        {
            last.byte_ms = format::decode::<MeteredHour>(value)?.byte_ms;
            cursor.advance()?;
        }
        last = match (within(&*cursor, &prefix), state) {
            // Nothing has changed between `time` and the hour of the next row.
            (Some((rest, value)), _) => {
                let next: MeteredHour = format::decode(value)?;
                let since_ms = metering::number(rest)?.begins().0.saturating_sub(time.0);
                let byte_ms = next.byte_ms.saturating_sub(u128::from(next.usage.bytes) * u128::from(since_ms));
                Held { byte_ms, usage: next.usage, uploads: next.uploads, versions: next.versions }
            }
            (None, Some(state)) => {
                let byte_ms = state.metered.at(time, state.usage.bytes, began);
                Held { byte_ms, usage: state.usage, uploads: state.uploads, versions: state.metered.versions }
            }
            // The bucket is deleted, and its last row has the whole sum.
            (None, None) => Held { usage: Usage::default(), uploads: 0, versions: 0, ..last },
        };
        held.push(last);
    }
    Ok(held)
}

/// Requests in the periods between these hours.
fn traffic(
    view: &dyn Reader,
    account: AccountId,
    bucket: BucketId,
    bounds: &[Hour],
) -> Result<Vec<Traffic>, StoreError> {
    let mut sums = vec![Traffic::default(); bounds.len().saturating_sub(1)];
    let Some(first) = bounds.first() else { return Ok(sums) };
    let prefix = metering::of_bucket(metering::TRAFFIC, account, bucket);
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    cursor.seek(&metering::traffic(account, bucket, *first).key)?;
    while let Some((rest, value)) = within(&*cursor, &prefix) {
        let hour = metering::number(rest)?;
        // The period that begins last among those that begin before the end of this hour.
        let Some(sum) = bounds.partition_point(|bound| *bound <= hour).checked_sub(1).and_then(|at| sums.get_mut(at))
        else {
            break;
        };
        let MeteredTraffic { requests: [reads, writes, lists, deletes], errors, faults, bytes_in, bytes_out } =
            format::decode(value)?;
        sum.add(&Traffic { reads, writes, lists, deletes, errors, faults, bytes_in, bytes_out });
        cursor.advance()?;
    }
    Ok(sums)
}
