//! Counts what buckets hold over time, and the requests that nodes report.

use super::{Decision, draft::Draft, moves};
use crate::{
    bookkeeping::BucketState,
    command::Done,
    keys::{accounts, buckets, meta, metering, versions},
    metering::{Hour, MeterCommand, MeteredBucket, MeteredHour, MeteredTraffic, VersionsCounted},
    record::{BucketId, Usage},
};
use bulkhead_cell_limits::usage::METERED_ROWS_PER_COMMAND;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;
use std::collections::BTreeMap;

pub(super) fn run(draft: &mut Draft<'_>, command: MeterCommand) -> Decision {
    match command {
        MeterCommand::Start => {
            if draft.cell.metering == Timestamp::default() {
                draft.cell.metering = draft.time();
            }
            Ok(Done::Ok)
        }
        MeterCommand::Traffic { hour, rows } => {
            for (account, bucket, traffic) in rows {
                add(draft, account, bucket, hour, &traffic)?;
            }
            Ok(Done::Ok)
        }
        MeterCommand::Expire { before, from } => expire(draft, before, &from),
        MeterCommand::CountVersions => count_stored_versions(draft),
    }
}

/// Adds what a bucket has held until now. Called before its usage changes.
pub(super) fn advance(draft: &mut Draft<'_>, bucket: BucketId, state: &mut BucketState) -> Result<(), StoreError> {
    // The cell that serves the account counts, and a copy gets its rows.
    if draft.cell.metering == Timestamp::default() || moves::is_withheld(draft, state.owner)? {
        return Ok(());
    }
    let began = if state.metered_as.is_some() { state.metered.to } else { draft.cell.metering };
    let bucket = state.metered_as.unwrap_or(bucket);
    let now = draft.time();
    let hour = Hour::of(now);
    if state.metered.to < hour.begins() {
        let byte_ms = state.metered.at(hour.begins(), state.usage.bytes, began);
        let row = MeteredHour { byte_ms, usage: state.usage, uploads: state.uploads, versions: state.metered.versions };
        draft.put(metering::hour(state.owner, bucket, hour), &row);
        name(draft, state, bucket)?;
    }
    state.metered.byte_ms = state.metered.at(now, state.usage.bytes, began);
    state.metered.to = now;
    Ok(())
}

/// Writes down what a bucket has held until it is deleted. Its rows stay, since they are to be paid.
pub(super) fn end(draft: &mut Draft<'_>, bucket: BucketId, state: &BucketState) -> Result<(), StoreError> {
    let mut state = state.clone();
    advance(draft, bucket, &mut state)?;
    if draft.cell.metering != Timestamp::default() {
        let next = Hour(Hour::of(draft.time()).0 + 1);
        let row = MeteredHour { byte_ms: state.metered.byte_ms, usage: Usage::default(), uploads: 0, versions: 0 };
        draft.put(metering::hour(state.owner, state.metered_as.unwrap_or(bucket), next), &row);
    }
    Ok(())
}

/// Counts the old versions and delete markers that a command adds and removes.
pub(super) fn count_versions(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    let mut changes = BTreeMap::new();
    for ((family, key), value) in draft.writes().filter(|((family, _), _)| *family == versions::FAMILY) {
        let is_counted = match draft.get(&meta::versions_counted())? {
            Some(VersionsCounted::Before(next)) => *key < next,
            counted => counted.is_some(),
        };
        if is_counted {
            tally(&mut changes, key, i64::from(value.is_some()) - i64::from(draft.stored(*family, key)?.is_some()))?;
        }
    }
    add_versions(draft, changes)
}

fn count_stored_versions(draft: &mut Draft<'_>) -> Decision {
    let counted = draft.get(&meta::versions_counted())?.unwrap_or(VersionsCounted::Before(Vec::new()));
    let VersionsCounted::Before(next) = counted else { return Ok(Done::Summed { is_complete: true }) };
    let mut cursor = draft.cursor(versions::FAMILY);
    let mut changes = BTreeMap::new();
    cursor.seek(&next)?;
    for _ in 0..METERED_ROWS_PER_COMMAND {
        let Some((key, _)) = cursor.entry() else { break };
        tally(&mut changes, key, 1)?;
        cursor.advance()?;
    }
    add_versions(draft, changes)?;
    let counted = cursor.entry().map_or(VersionsCounted::All, |(key, _)| VersionsCounted::Before(key.to_vec()));
    draft.put(meta::versions_counted(), &counted);
    Ok(Done::Summed { is_complete: counted == VersionsCounted::All })
}

/// Adds `change` for the bucket of a row of the family `versions`, if the row is a version.
fn tally(changes: &mut BTreeMap<BucketId, i64>, key: &[u8], change: i64) -> Result<(), StoreError> {
    if versions::parse(key)?.1 != versions::Kind::Null {
        *changes.entry(buckets::id(key)?).or_default() += change;
    }
    Ok(())
}

fn add_versions(draft: &mut Draft<'_>, changes: BTreeMap<BucketId, i64>) -> Result<(), StoreError> {
    for (bucket, change) in changes {
        let Some(mut state) = draft.get(&buckets::state(bucket))? else { continue };
        advance(draft, bucket, &mut state)?;
        state.metered.versions = state.metered.versions.saturating_add_signed(change);
        draft.put(buckets::state(bucket), &state);
    }
    Ok(())
}

fn name(draft: &mut Draft<'_>, state: &BucketState, bucket: BucketId) -> Result<(), StoreError> {
    let row = metering::name(state.owner, bucket);
    if draft.get(&row)?.is_none() {
        draft.put(row, &MeteredBucket(state.name.clone()));
    }
    Ok(())
}

fn add(
    draft: &mut Draft<'_>,
    account: AccountId,
    bucket: BucketId,
    hour: Hour,
    traffic: &MeteredTraffic,
) -> Decision<()> {
    if draft.get(&accounts::record(account))?.is_none() || moves::is_withheld(draft, account)? {
        return Ok(());
    }
    let row = metering::traffic(account, bucket, hour);
    let mut sum = draft.get(&row)?.unwrap_or_default();
    for (sum, requests) in sum.requests.iter_mut().zip(traffic.requests) {
        *sum = sum.saturating_add(requests);
    }
    sum.errors = sum.errors.saturating_add(traffic.errors);
    sum.faults = sum.faults.saturating_add(traffic.faults);
    sum.bytes_in = sum.bytes_in.saturating_add(traffic.bytes_in);
    sum.bytes_out = sum.bytes_out.saturating_add(traffic.bytes_out);
    draft.put(row, &sum);
    Ok(())
}

/// Looks at some rows, and deletes those of old hours. Says from which key to go on.
fn expire(draft: &mut Draft<'_>, before: Hour, from: &[u8]) -> Decision {
    let mut cursor = draft.cursor(accounts::FAMILY);
    cursor.seek(from.max(&[metering::HOUR]))?;
    for _ in 0..METERED_ROWS_PER_COMMAND {
        let Some((key, _)) = cursor.entry().filter(|(key, _)| key.first() <= Some(&metering::TRAFFIC)) else {
            return Ok(Done::Expiring { from: None });
        };
        if key.first() != Some(&metering::NAME) && metering::number(key)? < before {
            draft.delete_at(accounts::FAMILY, key.to_vec());
        }
        cursor.advance()?;
    }
    Ok(Done::Expiring { from: cursor.entry().map(|(key, _)| key.to_vec()) })
}
