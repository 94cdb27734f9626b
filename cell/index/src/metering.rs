//! Meters the usage of accounts by the hour: stored bytes over time, and requests.
//!
//! Every change to a bucket adds the exact storage used since the previous change, in bytes times milliseconds. The
//! first change in an hour also records the bucket's state at the start of that hour. An idle bucket therefore costs
//! nothing, and its usage in any hour can be derived from the next row or from the bucket's current state.

use super::{
    account_scan,
    bookkeeping::BucketState,
    keys::{self, entry_with_prefix, metering},
    move_state,
    record::{BucketId, Usage},
    sharing,
};
use crate::format;
use bulkhead_model::{
    AccountId, Timestamp,
    api::usage::{BucketUsageReport, DataSize, PeriodUsage, Traffic},
};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const HOUR_MS: u64 = 3_600_000;

/// An hour, counted from the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hour(pub u32);

impl Hour {
    pub fn containing(time: Timestamp) -> Self {
        Self(u32::try_from(time.0 / HOUR_MS).unwrap_or(u32::MAX))
    }

    pub fn start_time(self) -> Timestamp {
        Timestamp(u64::from(self.0) * HOUR_MS)
    }
}

/// The cumulative storage usage of a bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageMeter {
    /// Bytes times milliseconds.
    pub byte_ms: u128,
    /// The time of the last change.
    pub last_changed_at: Timestamp,
    /// The number of noncurrent versions and delete markers among the rows that [`VersionCountProgress`] covers.
    pub noncurrent_versions: u64,
}

impl StorageMeter {
    /// Returns the cumulative byte-milliseconds at `time`, given that the bucket has stored `bytes` since its last
    /// change. Time before `metering_started_at` is not counted.
    pub fn byte_ms_at(&self, time: Timestamp, bytes: u64, metering_started_at: Timestamp) -> u128 {
        let elapsed_ms = time.0.saturating_sub(self.last_changed_at.max(metering_started_at).0);
        self.byte_ms.saturating_add(u128::from(bytes) * u128::from(elapsed_ms))
    }
}

/// The progress of the initial count of noncurrent versions: either the rows of the column family `versions` before a
/// key have been counted, or all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionCountProgress {
    CountedBefore(Vec<u8>),
    Complete,
}

/// The state of a bucket at the start of an hour in which it changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeteredHour {
    pub byte_ms: u128,
    pub usage: Usage,
    pub uploads: u64,
    pub noncurrent_versions: u64,
}

/// The name of a bucket that has metering rows. The bucket may have been deleted since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeteredBucketName(pub String);

/// The number of requests and the bytes transferred in one hour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeteredTraffic {
    /// The number of requests of each class, in the order reads, writes, lists and deletes.
    pub requests: [u64; 4],
    pub errors: u64,
    pub server_errors: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeteringCommand {
    /// Starts to meter the storage of buckets.
    Start,
    /// Adds the request counts and traffic that a node has served. Bucket id 0 is used for requests without a bucket.
    AddTraffic { hour: Hour, rows: Vec<(AccountId, BucketId, MeteredTraffic)> },
    /// Deletes a batch of rows for hours before `before`, starting at the key `from`.
    DeleteOldRows { before: Hour, from: Vec<u8> },
    /// Counts another batch of the noncurrent versions that existed before the cell started to count them.
    CountVersions,
}

/// The usage of a bucket at one point in time.
#[derive(Clone, Copy, Default)]
struct UsageSample {
    byte_ms: u128,
    usage: Usage,
    uploads: u64,
    noncurrent_versions: u64,
}

/// Returns the usage of each bucket of an account in each period between two consecutive `period_bounds`. Deleted
/// buckets are included.
pub fn usage(
    view: &dyn StateReader,
    account: AccountId,
    period_bounds: &[Hour],
) -> Result<Vec<BucketUsageReport>, StoreError> {
    Ok(usage_page(view, account, period_bounds, BucketId(0), usize::MAX)?.0)
}

/// Like [`usage`], for at most `max` buckets starting at `from`. Also returns the start of the next page.
pub fn usage_page(
    view: &dyn StateReader,
    account: AccountId,
    period_bounds: &[Hour],
    from: BucketId,
    max: usize,
) -> Result<(Vec<BucketUsageReport>, Option<BucketId>), StoreError> {
    let cell_state = keys::meta::cell_state().get(view)?.unwrap_or_default();
    let mut bucket_names: BTreeMap<BucketId, String> = BTreeMap::new();
    let prefix = metering::account_prefix(metering::BUCKET_NAME_TAG, account);
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    cursor.seek(&metering::bucket_name(account, from).key)?;
    while let Some((rest, value)) = entry_with_prefix(&*cursor, &prefix).filter(|_| bucket_names.len() <= max) {
        bucket_names.insert(metering::parse_bucket(rest)?, format::decode::<MeteredBucketName>(value)?.0);
        cursor.advance()?;
    }

    let mut bucket_states = BTreeMap::new();
    let mut current_sizes = BTreeMap::new();
    let mut quotas = BTreeMap::new();
    for (name, bucket) in account_scan::buckets(view, account)? {
        let Some(state) = keys::buckets::state(bucket.id).get(view)? else { continue };
        let id = state.metering_bucket_id.unwrap_or(bucket.id);
        bucket_names.insert(id, name);
        current_sizes.insert(id, bucket_sizes(view, bucket.id, state.usage)?);
        quotas.extend(keys::buckets::quota(bucket.id).get(view)?.map(|record| (id, record.0)));
        bucket_states.insert(id, state);
    }

    let metering_started_at = move_state::load(view, account)?.metered_since.unwrap_or(cell_state.metering_started_at);
    let has_metered = metering_started_at != Timestamp::default() && metering_started_at < cell_state.last_applied_at;
    bucket_names.insert(BucketId(0), String::new());
    let mut reports = Vec::new();
    let mut bucket_names = bucket_names.split_off(&from).into_iter();
    for (bucket, name) in bucket_names.by_ref().take(max) {
        let samples = usage_samples(
            view,
            account,
            (bucket, bucket_states.get(&bucket)),
            period_bounds,
            metering_started_at,
            cell_state.last_applied_at,
        )?;
        let traffic = traffic(view, account, bucket, period_bounds)?;
        let periods =
            period_bounds.windows(2).zip(samples.windows(2)).zip(traffic).map(|((period_bounds, samples), traffic)| {
                let byte_ms = samples[1].byte_ms.saturating_sub(samples[0].byte_ms);
                PeriodUsage {
                    from: period_bounds[0].start_time(),
                    to: period_bounds[1].start_time(),
                    byte_hours: u64::try_from(byte_ms / u128::from(HOUR_MS)).unwrap_or(u64::MAX),
                    bytes: samples[1].usage.bytes,
                    objects: samples[1].usage.objects,
                    uploads: samples[1].uploads,
                    noncurrent_versions: samples[1].noncurrent_versions,
                    traffic,
                }
            });

        let periods: Vec<_> = periods.collect();
        let quota = quotas.remove(&bucket);
        // In a new cell, the periods are empty until metering has started and time has passed.
        let has_unmetered_data =
            !has_metered && bucket_states.get(&bucket).is_some_and(|state| state.usage.objects > 0);
        if quota.is_some() || has_unmetered_data || periods.iter().any(|period| !period.is_empty()) {
            reports.push(BucketUsageReport {
                bucket: (!name.is_empty()).then_some(name),
                periods,
                current_size: current_sizes.remove(&bucket),
                quota,
            });
        }
    }

    Ok((reports, bucket_names.next().map(|(bucket, _)| bucket)))
}

/// Returns the logical size of a bucket with this `usage`, and its stored size after deduplication.
pub fn bucket_sizes(view: &dyn StateReader, bucket: BucketId, usage: Usage) -> Result<DataSize, StoreError> {
    let savings = keys::sharing::bucket_savings(bucket).get(view)?;
    Ok(DataSize { logical_bytes: usage.bytes, stored_bytes: sharing::stored_size(usage.bytes, savings) })
}

/// Returns the logical size of an account, and its stored size after deduplication. Returns `None` if the cell does not
/// have the account.
pub fn account_sizes(view: &dyn StateReader, account: AccountId) -> Result<Option<DataSize>, StoreError> {
    let savings = keys::sharing::account_savings(account).get(view)?;
    let bytes = keys::accounts::totals(account).get(view)?.map(|totals| totals.usage.bytes);
    Ok(bytes.map(|bytes| DataSize { logical_bytes: bytes, stored_bytes: sharing::stored_size(bytes, savings) }))
}

/// Returns a bucket's usage at the start of each of these hours, or at `now` if that is earlier.
fn usage_samples(
    view: &dyn StateReader,
    account: AccountId,
    (bucket, state): (BucketId, Option<&BucketState>),
    hours: &[Hour],
    metering_started_at: Timestamp,
    now: Timestamp,
) -> Result<Vec<UsageSample>, StoreError> {
    let Some(first_hour) = hours.first() else { return Ok(Vec::new()) };
    let prefix = metering::bucket_prefix(metering::METERED_HOUR_TAG, account, bucket);
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    cursor.seek(&metering::hour(account, bucket, *first_hour).key)?;

    let mut samples = Vec::new();
    let mut last_sample = UsageSample::default();
    for hour in hours {
        let time = hour.start_time().min(now);
        if time <= metering_started_at || metering_started_at == Timestamp::default() {
            samples.push(UsageSample::default());
            continue;
        }

        while let Some((_, value)) = entry_with_prefix(&*cursor, &prefix)
            .filter(|(rest, _)| metering::parse_hour(rest).is_ok_and(|row_hour| row_hour < *hour))
        {
            last_sample.byte_ms = format::decode::<MeteredHour>(value)?.byte_ms;
            cursor.advance()?;
        }

        last_sample = match (entry_with_prefix(&*cursor, &prefix), state) {
            // The bucket did not change between `time` and the hour of the next row, so calculate backwards from that
            // row.
            (Some((rest, value)), _) => {
                let next_row: MeteredHour = format::decode(value)?;
                let gap_ms = metering::parse_hour(rest)?.start_time().0.saturating_sub(time.0);
                let byte_ms = next_row.byte_ms.saturating_sub(u128::from(next_row.usage.bytes) * u128::from(gap_ms));
                UsageSample {
                    byte_ms,
                    usage: next_row.usage,
                    uploads: next_row.uploads,
                    noncurrent_versions: next_row.noncurrent_versions,
                }
            }
            (None, Some(state)) => {
                let byte_ms = state.storage_meter.byte_ms_at(time, state.usage.bytes, metering_started_at);
                UsageSample {
                    byte_ms,
                    usage: state.usage,
                    uploads: state.upload_count,
                    noncurrent_versions: state.storage_meter.noncurrent_versions,
                }
            }
            // The bucket was deleted, and its last row contains the final total.
            (None, None) => UsageSample { usage: Usage::default(), uploads: 0, noncurrent_versions: 0, ..last_sample },
        };

        samples.push(last_sample);
    }

    Ok(samples)
}

/// Returns the bucket's request totals for each period between two consecutive `period_bounds`.
fn traffic(
    view: &dyn StateReader,
    account: AccountId,
    bucket: BucketId,
    period_bounds: &[Hour],
) -> Result<Vec<Traffic>, StoreError> {
    let mut sums = vec![Traffic::default(); period_bounds.len().saturating_sub(1)];
    let Some(first_hour) = period_bounds.first() else { return Ok(sums) };
    let prefix = metering::bucket_prefix(metering::TRAFFIC_TAG, account, bucket);
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    cursor.seek(&metering::traffic(account, bucket, *first_hour).key)?;

    while let Some((rest, value)) = entry_with_prefix(&*cursor, &prefix) {
        let hour = metering::parse_hour(rest)?;
        // Select the period that contains this hour.
        let Some(sum) =
            period_bounds.partition_point(|bound| *bound <= hour).checked_sub(1).and_then(|index| sums.get_mut(index))
        else {
            break;
        };

        let MeteredTraffic { requests: [reads, writes, lists, deletes], errors, server_errors, bytes_in, bytes_out } =
            format::decode(value)?;
        sum.add(&Traffic { reads, writes, lists, deletes, errors, server_errors, bytes_in, bytes_out });
        cursor.advance()?;
    }

    Ok(sums)
}
