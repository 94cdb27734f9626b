//! Meters usage for billing: the storage that buckets use over time, and the requests and traffic that nodes report.

use super::{ApplyResult, moves, transaction::Transaction};
use crate::{
    bookkeeping::BucketState,
    command::CommandResponse,
    keys::{accounts, buckets, meta, metering, versions},
    metering::{Hour, MeteredBucketName, MeteredHour, MeteredTraffic, MeteringCommand, VersionCountProgress},
    record::{BucketId, Usage},
};
use bulkhead_cell_limits::usage::SCANNED_ROWS_PER_COMMAND;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeMap;

pub(super) fn run(transaction: &mut Transaction<'_>, command: MeteringCommand) -> ApplyResult {
    match command {
        MeteringCommand::Start => {
            if transaction.cell_state.metering_started_at == Timestamp::default() {
                transaction.cell_state.metering_started_at = transaction.time();
            }
            Ok(CommandResponse::Ok)
        }
        MeteringCommand::AddTraffic { hour, rows } => {
            for (account, bucket, traffic) in rows {
                add_traffic(transaction, account, bucket, hour, &traffic)?;
            }
            Ok(CommandResponse::Ok)
        }
        MeteringCommand::DeleteOldRows { before: cutoff, from } => delete_old_rows(transaction, cutoff, &from),
        MeteringCommand::CountVersions => count_next_version_batch(transaction),
    }
}

/// Adds a bucket's storage use up to now to its meter. Must be called before the bucket's usage changes.
pub(super) fn accrue_storage_usage(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    state: &mut BucketState,
) -> Result<(), StoreError> {
    // Only the cell that serves the account meters it. A cell that has only a copy of the account imports the metering
    // rows from the serving cell.
    if transaction.cell_state.metering_started_at == Timestamp::default()
        || moves::is_fenced_or_copy(transaction, state.owner)?
    {
        return Ok(());
    }

    let counted_since = if state.metering_bucket_id.is_some() {
        state.storage_meter.last_changed_at
    } else {
        transaction.cell_state.metering_started_at
    };
    let bucket = state.metering_bucket_id.unwrap_or(bucket);
    let now = transaction.time();
    let hour = Hour::containing(now);

    if state.storage_meter.last_changed_at < hour.start_time() {
        let byte_ms = state.storage_meter.byte_ms_at(hour.start_time(), state.usage.bytes, counted_since);
        let row = MeteredHour {
            byte_ms,
            usage: state.usage,
            uploads: state.upload_count,
            noncurrent_versions: state.storage_meter.noncurrent_versions,
        };
        transaction.put(metering::hour(state.owner, bucket, hour), &row);
        record_bucket_name(transaction, state, bucket)?;
    }

    state.storage_meter.byte_ms = state.storage_meter.byte_ms_at(now, state.usage.bytes, counted_since);
    state.storage_meter.last_changed_at = now;
    Ok(())
}

/// Records a bucket's storage use up to its deletion. Its metering rows are kept, because they are needed for billing.
pub(super) fn record_final_usage(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    state: &BucketState,
) -> Result<(), StoreError> {
    let mut state = state.clone();
    accrue_storage_usage(transaction, bucket, &mut state)?;
    if transaction.cell_state.metering_started_at != Timestamp::default() {
        let next_hour = Hour(Hour::containing(transaction.time()).0 + 1);
        let row = MeteredHour {
            byte_ms: state.storage_meter.byte_ms,
            usage: Usage::default(),
            uploads: 0,
            noncurrent_versions: 0,
        };
        transaction.put(metering::hour(state.owner, state.metering_bucket_id.unwrap_or(bucket), next_hour), &row);
    }
    Ok(())
}

/// Updates each bucket's count of noncurrent versions and delete markers with those that a command adds and removes.
pub(super) fn update_version_counts(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut count_deltas = BTreeMap::new();
    for ((family, key), value) in transaction.pending_writes().filter(|((family, _), _)| *family == versions::FAMILY) {
        let is_in_counted_range = match transaction.get(&meta::version_count_progress())? {
            Some(VersionCountProgress::CountedBefore(next_key)) => *key < next_key,
            progress => progress.is_some(),
        };

        if is_in_counted_range {
            add_delta(
                &mut count_deltas,
                key,
                i64::from(value.is_some()) - i64::from(transaction.get_raw_before_transaction(*family, key)?.is_some()),
            )?;
        }
    }

    apply_count_deltas(transaction, count_deltas)
}

fn count_next_version_batch(transaction: &mut Transaction<'_>) -> ApplyResult {
    let progress =
        transaction.get(&meta::version_count_progress())?.unwrap_or(VersionCountProgress::CountedBefore(Vec::new()));
    let VersionCountProgress::CountedBefore(next_key) = progress else {
        return Ok(CommandResponse::ScanProgress { is_complete: true });
    };
    let mut cursor = transaction.cursor(versions::FAMILY);
    let mut count_deltas = BTreeMap::new();
    cursor.seek(&next_key)?;

    for _ in 0..SCANNED_ROWS_PER_COMMAND {
        let Some((key, _)) = cursor.entry() else { break };
        add_delta(&mut count_deltas, key, 1)?;
        cursor.advance()?;
    }

    apply_count_deltas(transaction, count_deltas)?;
    let progress = cursor
        .entry()
        .map_or(VersionCountProgress::Complete, |(key, _)| VersionCountProgress::CountedBefore(key.to_vec()));
    transaction.put(meta::version_count_progress(), &progress);
    Ok(CommandResponse::ScanProgress { is_complete: progress == VersionCountProgress::Complete })
}

/// Adds `delta` to the version count of the bucket that `key` belongs to. Ignores the rows that only point to a key's
/// `null` version.
fn add_delta(count_deltas: &mut BTreeMap<BucketId, i64>, key: &[u8], delta: i64) -> Result<(), StoreError> {
    if versions::parse_key(key)?.1 != versions::VersionRowKind::Pointer {
        *count_deltas.entry(buckets::parse_id(key)?).or_default() += delta;
    }
    Ok(())
}

fn apply_count_deltas(
    transaction: &mut Transaction<'_>,
    count_deltas: BTreeMap<BucketId, i64>,
) -> Result<(), StoreError> {
    for (bucket, delta) in count_deltas {
        let Some(mut state) = transaction.get(&buckets::state(bucket))? else { continue };
        accrue_storage_usage(transaction, bucket, &mut state)?;
        state.storage_meter.noncurrent_versions = state.storage_meter.noncurrent_versions.saturating_add_signed(delta);
        transaction.put(buckets::state(bucket), &state);
    }
    Ok(())
}

fn record_bucket_name(
    transaction: &mut Transaction<'_>,
    state: &BucketState,
    bucket: BucketId,
) -> Result<(), StoreError> {
    let row = metering::bucket_name(state.owner, bucket);
    if transaction.get(&row)?.is_none() {
        transaction.put(row, &MeteredBucketName(state.name.clone()));
    }
    Ok(())
}

fn add_traffic(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: BucketId,
    hour: Hour,
    traffic: &MeteredTraffic,
) -> ApplyResult<()> {
    if transaction.get(&accounts::record(account))?.is_none() || moves::is_fenced_or_copy(transaction, account)? {
        return Ok(());
    }

    let row = metering::traffic(account, bucket, hour);
    let mut totals = transaction.get(&row)?.unwrap_or_default();
    for (total, requests) in totals.requests.iter_mut().zip(traffic.requests) {
        *total = total.saturating_add(requests);
    }

    totals.errors = totals.errors.saturating_add(traffic.errors);
    totals.server_errors = totals.server_errors.saturating_add(traffic.server_errors);
    totals.bytes_in = totals.bytes_in.saturating_add(traffic.bytes_in);
    totals.bytes_out = totals.bytes_out.saturating_add(traffic.bytes_out);
    transaction.put(row, &totals);
    Ok(())
}

/// Scans a batch of metering rows and deletes those for hours before `cutoff`. Returns the key from which to continue.
fn delete_old_rows(transaction: &mut Transaction<'_>, cutoff: Hour, from: &[u8]) -> ApplyResult {
    let mut cursor = transaction.cursor(accounts::FAMILY);
    cursor.seek(from.max(&[metering::METERED_HOUR_TAG]))?;
    for _ in 0..SCANNED_ROWS_PER_COMMAND {
        let Some((key, _)) = cursor.entry().filter(|(key, _)| key.first() <= Some(&metering::TRAFFIC_TAG)) else {
            return Ok(CommandResponse::MeteringCleanupProgress { resume_key: None });
        };
        if key.first() != Some(&metering::BUCKET_NAME_TAG) && metering::parse_hour(key)? < cutoff {
            transaction.delete_raw(accounts::FAMILY, key.to_vec());
        }
        cursor.advance()?;
    }

    Ok(CommandResponse::MeteringCleanupProgress { resume_key: cursor.entry().map(|(key, _)| key.to_vec()) })
}
