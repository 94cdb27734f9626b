//! Corrects the dates in the records of which an account has only a bounded number.

use crate::{
    apply::{bucket_history, identities, transaction::Transaction, undo},
    dates::DateCorrection,
    format,
    keys::{self, accounts, entry_with_prefix, metering, row_types::AccountRowType},
    lifecycle::DayLength,
    metering::{Hour, MeteredHour},
    named_key::KeyState,
    queue::read::scan_account_rows,
    record::BucketId,
    restrictions::{self, StoredRestriction},
    undo::bucket_history::BucketHistory,
};
use bulkhead_cell_limits::REDATED_ROWS_PER_COMMAND;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;

/// The last step of a sweep.
pub(super) fn redate_records(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    correction: DateCorrection,
) -> Result<(), StoreError> {
    let view = transaction.view_before_command();
    let now = transaction.time();
    let correct = |time| correction.date(time, now);

    if transaction.get(&keys::undo::log(account))?.is_some() {
        undo::update_log(transaction, account, |log| {
            log.complete_since = correct(log.complete_since);
            log.shortened_at = log.shortened_at.map(correct);
            log.imported_at = log.imported_at.map(correct);
            // The search for expired records starts here, and records have moved.
            log.expired_up_to = Timestamp::default();
        })?;
    }

    let prefix = accounts::row_type_prefix(AccountRowType::BucketHistory, account);
    for (key, mut history) in scan_account_rows::<BucketHistory>(view, &prefix, &[], usize::MAX)? {
        let (_, bucket) = accounts::parse_key_with_name(&key)?;
        // No corrected record is later than `correction.to`, so whatever was erased stays erased.
        let times = history.erasures.iter_mut().map(|erasure| &mut erasure.erased_at);
        for time in times.chain([&mut history.expired_up_to]).filter(|time| **time > now) {
            *time = correction.to;
        }
        transaction.put(accounts::bucket_history(account, &bucket), &history);
        bucket_history::start_sweep(transaction, account, &bucket)?;
    }

    // The times at which restrictions were imposed must stay, because their other copies have them too.
    for (restriction, _) in restrictions::load(view, account)?.entries() {
        let row = keys::restrictions::entry(account, restriction);
        if let Some(stored) = transaction.get(&row)?.filter(|stored| stored.applied_at > now) {
            transaction.put(row, &StoredRestriction { applied_at: correction.to, ..stored });
        }
    }
    redate_named_keys(transaction, account, correction)
}

fn redate_named_keys(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    correction: DateCorrection,
) -> Result<(), StoreError> {
    let now = transaction.time();
    for id in keys::named_keys::ids(transaction.view_before_command(), account)? {
        let row = keys::named_keys::key(account, id);
        let Some(old_key) = transaction.get(&row)? else { continue };

        let mut key = old_key.clone();
        key.created_at = correction.date(key.created_at, now);
        if let Some(rotation) = &mut key.rotation {
            rotation.period_started_at = correction.date(rotation.period_started_at, now);
        }
        if let KeyState::PendingDeletion(deletion) = &mut key.state {
            let period = DayLength::default().duration() * deletion.waiting_period_days;
            deletion.waiting_period_ends_at = deletion.waiting_period_ends_at.min(now.plus(period));
        }

        if key != old_key {
            transaction.put(row, &key);
            identities::increment_config_revision(transaction, account)?;
        }
    }
    Ok(())
}

/// Removes the storage use that a bucket was charged for time that has not passed. The meter continues as if the bucket
/// had kept the size that it had before the jump until now.
pub(super) fn redate_storage_meter(transaction: &mut Transaction<'_>, bucket: BucketId) -> Result<(), StoreError> {
    let Some(mut state) = transaction.get(&keys::buckets::state(bucket))? else { return Ok(()) };
    let account = state.owner;
    let metered_bucket = state.metering_bucket_id.unwrap_or(bucket);
    let now = transaction.time();
    let hour = Hour::containing(now);

    let prefix = metering::bucket_prefix(metering::METERED_HOUR_TAG, account, metered_bucket);
    let mut cursor = transaction.cursor(accounts::FAMILY);
    cursor.seek(&metering::hour(account, metered_bucket, Hour(hour.0 + 1)).key)?;
    let mut first_future_row: Option<(Hour, MeteredHour)> = None;
    for _ in 0..REDATED_ROWS_PER_COMMAND {
        let Some((rest, value)) = entry_with_prefix(&*cursor, &prefix) else { break };
        let future_hour = metering::parse_hour(rest)?;
        first_future_row = first_future_row.or(Some((future_hour, format::decode(value)?)));
        transaction.delete(metering::hour(account, metered_bucket, future_hour));
        cursor.advance()?;
    }

    if let Some((future_hour, row)) = first_future_row {
        let byte_ms_at = |time: Timestamp| {
            row.byte_ms.saturating_sub(u128::from(row.usage.bytes) * u128::from(future_hour.start_time().0 - time.0))
        };
        let hour_row = metering::hour(account, metered_bucket, hour);
        if transaction.get(&hour_row)?.is_none() {
            transaction.put(hour_row, &MeteredHour { byte_ms: byte_ms_at(hour.start_time()), ..row });
        }
        state.storage_meter.byte_ms = byte_ms_at(now);
    } else if state.storage_meter.last_changed_at <= now {
        return Ok(());
    }

    state.storage_meter.last_changed_at = now;
    transaction.put(keys::buckets::state(bucket), &state);
    Ok(())
}
