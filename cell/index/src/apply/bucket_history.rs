//! Erases objects from an undo log, and applies the retention period of a bucket. See [`crate::undo::bucket_history`].

use super::{ApplyResult, moves, restrictions::protective_settings, transaction::Transaction, undo};
use crate::{
    command::Rejection,
    keys::{self, accounts, entry_with_prefix, row_types::AccountRowType},
    undo::{
        OBJECT_KIND, UndoItem,
        bucket_history::{self, BucketHistory, BucketHistoryCommand, Erasure, SweepPosition},
        retention_window,
    },
};
use bulkhead_cell_limits::undo::RECORDS_EXPIRED_PER_COMMAND;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::AccountPresence;

pub(super) fn run(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
    command: BucketHistoryCommand,
) -> ApplyResult<()> {
    match command {
        BucketHistoryCommand::SetDays(days) => {
            check_can_change(transaction, account)?;
            set_days(transaction, account, bucket, days)?;
            protective_settings::record_bucket_undo_days(transaction, account, bucket, days)?;
        }
        BucketHistoryCommand::Erase { key, is_prefix } => {
            check_can_change(transaction, account)?;
            forget_expired_erasures(transaction, account, bucket)?;

            let erasure = Erasure { key, is_prefix, erased_at: transaction.time() };
            protective_settings::record_erasure(transaction, account, bucket, &erasure)?;
            erase(transaction, account, bucket, erasure)?;
        }
        BucketHistoryCommand::Expire => return expire(transaction, account, bucket),
        BucketHistoryCommand::Sweep => return Ok(sweep(transaction, account, bucket)?),
    }

    // Advance the time, so that every later change gets a record that is kept.
    transaction.cell_state.last_applied_at = Timestamp(transaction.time().0 + 1);
    Ok(sweep(transaction, account, bucket)?)
}

/// A rewind reports the gaps in the history when it starts, so none may be added while it runs.
fn check_can_change(transaction: &Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    let presence = moves::move_state(transaction, account)?.presence;
    if !matches!(presence, AccountPresence::Serving { .. }) {
        return Err(Rejection::UnexpectedAccountState(presence).into());
    }
    if transaction.get(&keys::undo::running_rewind_marker(account))?.is_some() {
        return Err(Rejection::RewindInProgress.into());
    }
    Ok(())
}

fn update(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
    change: impl FnOnce(&mut BucketHistory),
) -> Result<(), StoreError> {
    let mut history = transaction.get(&accounts::bucket_history(account, bucket))?.unwrap_or_default();
    change(&mut history);
    transaction.put(accounts::bucket_history(account, bucket), &history);
    start_sweep(transaction, account, bucket)
}

pub(super) fn set_days(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
    days: Option<u16>,
) -> Result<(), StoreError> {
    let now = transaction.time();
    let expiry_time = transaction.expiry_time();
    update(transaction, account, bucket, |history| {
        // A bucket that kept no history has no records of the changes until now.
        if history.is_disabled() {
            history.expired_up_to = history.expired_up_to.max(now);
        }
        history.days = days;
        history.expired_up_to = history.retention_start(expiry_time).unwrap_or(history.expired_up_to);
    })
}

pub(super) fn erase(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
    erasure: Erasure,
) -> Result<(), StoreError> {
    update(transaction, account, bucket, |history| {
        if !history.erasures.iter().any(|existing| existing.includes(&erasure)) {
            history.erasures.retain(|existing| !erasure.includes(existing));
            history.erasures.push(erasure);
        }
    })
}

/// Removes the erasures that are older than the account's log. The log then starts after them for good, so that a
/// longer retention period cannot reach back to the gaps that they left.
fn forget_expired_erasures(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
) -> Result<(), StoreError> {
    let now = transaction.expiry_time();
    let log_start =
        retention_window(transaction.view_before_command(), account)?.map_or(now, |window| window.earliest_time(now));

    let mut last_erased_at = None;
    update(transaction, account, bucket, |history| {
        let expired = history.erasures.extract_if(.., |erasure| erasure.erased_at <= log_start);
        last_erased_at = expired.map(|erasure| erasure.erased_at).max();
    })?;

    let Some(erased_at) = last_erased_at else { return Ok(()) };
    undo::update_log(transaction, account, |log| log.complete_since = log.complete_since.max(erased_at))
}

fn expire(transaction: &mut Transaction<'_>, account: AccountId, bucket: &str) -> ApplyResult<()> {
    check_can_change(transaction, account)?;
    let window = retention_window(transaction.view_before_command(), account)?;
    let history = transaction.get(&accounts::bucket_history(account, bucket))?.unwrap_or_default();
    let Some(start) = history.retention_start(transaction.expiry_time()) else { return Ok(()) };
    if window.is_some_and(|window| !window.is_expiry_paused()) {
        transaction.is_storage_maintenance = true;
        update(transaction, account, bucket, |history| history.expired_up_to = start)?;
    }
    Ok(())
}

/// Starts the sweep of a bucket again from its first key. A sweep exists only together with the bucket's history and
/// the account's log, through which the background job finds it.
pub(super) fn start_sweep(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
) -> Result<(), StoreError> {
    if transaction.get(&accounts::bucket_history(account, bucket))?.is_some()
        && transaction.get(&keys::undo::log(account))?.is_some()
    {
        transaction.put(keys::undo::sweep_position(account, bucket), &SweepPosition::default());
    }
    Ok(())
}

/// Sweeps the buckets whose histories the command has imported, because a copy of an account can have an undo log too.
pub(super) fn sweep_imported_histories(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut buckets = Vec::new();
    for ((family, key), value) in transaction.pending_writes() {
        if *family == accounts::FAMILY && AccountRowType::of(key) == Some(AccountRowType::BucketHistory) {
            buckets.push((accounts::parse_key_with_name(key)?, value.is_some()));
        }
    }

    for ((account, bucket), exists) in buckets {
        if exists {
            start_sweep(transaction, account, &bucket)?;
        } else {
            transaction.delete(keys::undo::sweep_position(account, &bucket));
        }
    }
    Ok(())
}

fn sweep(transaction: &mut Transaction<'_>, account: AccountId, bucket: &str) -> Result<(), StoreError> {
    let position_row = keys::undo::sweep_position(account, bucket);
    let Some(position) = transaction.get(&position_row)? else { return Ok(()) };
    let history = transaction.get(&accounts::bucket_history(account, bucket))?.unwrap_or_default();
    let prefix = keys::undo::kind_prefix(account, bucket, OBJECT_KIND);
    let mut cursor = transaction.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let first_item = UndoItem { bucket, kind: OBJECT_KIND, key: &position.key };
    cursor.seek(&keys::undo::previous_value(account, first_item, position.time).key)?;

    let mut work_units = 0;
    while let Some((rest, _)) = entry_with_prefix(&*cursor, &prefix) {
        let (key, time) = keys::undo::parse_key_and_time(rest)?;
        if work_units >= RECORDS_EXPIRED_PER_COMMAND {
            transaction.put(position_row, &SweepPosition { key, time });
            return Ok(());
        }

        if time <= history.known_since(&key) {
            let item = UndoItem { bucket, kind: OBJECT_KIND, key: &key };
            work_units +=
                undo::delete_record(transaction, OBJECT_KIND, keys::undo::previous_value(account, item, time))?;
            transaction.delete(keys::undo::by_time(account, item, time));
            undo::update_log_size(transaction, account, |size| size.records = size.records.saturating_sub(1))?;
            cursor.advance()?;
        } else {
            let Some(next_key) = history.next_key_to_sweep(&key) else { break };
            cursor.seek(&keys::undo::seek_key(&prefix, next_key.as_bytes()))?;
            work_units += 1;
        }
    }

    transaction.delete(position_row);
    Ok(())
}

/// Deletes the histories of an account that is being deleted. Its whole undo log expires.
pub(super) fn delete_all(transaction: &mut Transaction<'_>, account: AccountId) -> Result<(), StoreError> {
    for (bucket, _) in bucket_history::list(transaction.view_before_command(), account)? {
        transaction.delete(accounts::bucket_history(account, &bucket));
        transaction.delete(keys::undo::sweep_position(account, &bucket));
    }
    Ok(())
}
