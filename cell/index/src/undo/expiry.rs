//! Decides which records of undo logs (the previous values of changed items) to delete: those that have expired and, if
//! the cell is short of space, the oldest of the others. Nothing here writes to the index.

use super::{OBJECT_KIND, PreviousValue, UndoCommand, UndoLog, UndoSize, UndoWindow, bucket_history, retention_window};
use crate::{
    format,
    keys::{self, entry_with_prefix},
    move_state,
    record::{Layout, Object},
};
use bulkhead_cell_limits::{
    space::UNDO_RECORD_BYTES,
    undo::{EXPIRY_ACCOUNTS_MAX, RECORDS_EXPIRED_PER_COMMAND, UNDO_DELETION_DELAY},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{Cursor, StateReader, StoreError};
use bulkhead_transfer::AccountPresence;
use std::{collections::BTreeMap, time::Duration};

/// Returns the expiry commands that are due. The caller submits each command `submission_count` times, because one
/// command deletes only a limited number of records.
///
/// If all logs together exceed `limit`, the oldest records of the largest log are deleted early, so that a busy account
/// does not shorten the logs of others. The logs of accounts of which this cell holds only a copy are shortened before
/// all others, because the cell that serves the account has the same records.
pub fn due_commands(
    view: &dyn StateReader,
    now: Timestamp,
    limit: Option<UndoSize>,
    submission_count: u64,
) -> Result<Vec<UndoCommand>, StoreError> {
    let cell_state = keys::meta::cell_state().get(view)?.unwrap_or_default();
    let excess = limit.map_or_else(UndoSize::default, |limit| cell_state.undo_logs.size.excess_over(limit));
    let amount_of_exceeded_resource = |size: UndoSize| if excess.records > 0 { size.records } else { size.bytes };
    let mut log_cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let mut commands = Vec::new();
    let mut bucket_commands = Vec::new();
    let mut largest_log = None;
    log_cursor.seek(&keys::undo::LOG_PREFIX)?;

    while let Some((rest, value)) =
        entry_with_prefix(&*log_cursor, &keys::undo::LOG_PREFIX).filter(|_| commands.len() < EXPIRY_ACCOUNTS_MAX)
    {
        let account = keys::undo::parse_account(rest)?;
        let log: UndoLog = format::decode(value)?;
        log_cursor.advance()?;
        if keys::undo::running_rewind_marker(account).get(view)?.is_some() {
            continue;
        }

        let window = retention_window(view, account)?;
        let presence = move_state::load(view, account)?.presence;
        if bucket_commands.len() < EXPIRY_ACCOUNTS_MAX {
            let may_expire = matches!(presence, AccountPresence::Serving { .. })
                && window.is_some_and(|window| !window.is_expiry_paused());
            bucket_commands.extend(bucket_history::due_commands(view, account, now, may_expire)?);
        }

        let is_served = matches!(presence, AccountPresence::Serving { .. } | AccountPresence::Fenced { .. });
        let window = match window {
            Some(window) if is_served => Some(window),
            // This cell holds only a copy of the account. Its records were written in another cell, possibly before
            // undo logs were enabled in this one, so use the start time of the log itself.
            Some(window) => keys::undo::log_position(account)
                .get(view)?
                .map(|_| UndoWindow { complete_since: log.complete_since, ..window }),
            None => None,
        };

        let (expire_until, deletion_delay) = match window {
            Some(window) => (window.earliest_time(now), UNDO_DELETION_DELAY),
            // No retention period applies, so records go even if they are dated after the expiry time.
            None => (now.max(cell_state.last_applied_at), Duration::ZERO),
        };

        let is_absent = matches!(presence, AccountPresence::Absent { .. });
        if is_absent
            || oldest_record_time(view, account, &log)?
                .is_some_and(|oldest_time| oldest_time.plus(deletion_delay) <= expire_until)
        {
            commands.push(UndoCommand::ExpireRecords { account, up_to: expire_until, is_before_retention_ends: false });
        }

        if amount_of_exceeded_resource(log.size) > 0 {
            largest_log = largest_log.max(Some((!is_served, amount_of_exceeded_resource(log.size), account)));
        }
    }

    if let Some((_, _, account)) = largest_log.filter(|_| commands.is_empty() && excess != UndoSize::default()) {
        commands.extend(
            find_cutoff_time(view, account, excess, submission_count)?.map(|to| UndoCommand::ExpireRecords {
                account,
                up_to: to,
                is_before_retention_ends: true,
            }),
        );
    }

    commands.append(&mut bucket_commands);
    Ok(commands)
}

/// Returns about how much space of the index is freed by `submission_count` commands that delete an account's records
/// up to `up_to`.
pub fn index_bytes_of_oldest_records(
    view: &dyn StateReader,
    account: AccountId,
    up_to: Timestamp,
    submission_count: u64,
) -> Result<u64, StoreError> {
    let log = keys::undo::log(account).get(view)?.unwrap_or_default();
    let mut cursor = cursor_at_oldest(view, account, &log)?;
    let time_prefix = keys::undo::time_prefix(account);
    let mut bytes = 0;

    for _ in 0..submission_count * RECORDS_EXPIRED_PER_COMMAND as u64 {
        let Some((rest, _)) = entry_with_prefix(&*cursor, &time_prefix) else { break };
        let (time, kind, row) = keys::undo::record_for_time_key(account, rest)?;
        if time > up_to {
            break;
        }

        if let Some(PreviousValue(Some(object))) = row.get(view)?.filter(|_| kind == OBJECT_KIND)
            && let Object { layout: Layout::Inline(_), len, .. } = format::decode(&object)?
        {
            bytes += len;
        }
        bytes += UNDO_RECORD_BYTES;
        cursor.advance()?;
    }

    Ok(bytes)
}

/// Returns the time up to which records must be deleted to free `to_free`, or as much of it as `submission_count`
/// commands can free.
fn find_cutoff_time(
    view: &dyn StateReader,
    account: AccountId,
    to_free: UndoSize,
    submission_count: u64,
) -> Result<Option<Timestamp>, StoreError> {
    let log = keys::undo::log(account).get(view)?.unwrap_or_default();
    let mut cursor = cursor_at_oldest(view, account, &log)?;
    let time_prefix = keys::undo::time_prefix(account);
    let mut freed_size = UndoSize::default();
    let mut last_time = None;
    let mut dropped_refs = BTreeMap::<_, u64>::new();

    while let Some((rest, _)) = entry_with_prefix(&*cursor, &time_prefix)
        && to_free.excess_over(freed_size) != UndoSize::default()
        && freed_size.records.max(dropped_refs.len() as u64) < submission_count * RECORDS_EXPIRED_PER_COMMAND as u64
    {
        let (time, kind, row) = keys::undo::record_for_time_key(account, rest)?;
        if let Some(PreviousValue(Some(object))) = row.get(view)?.filter(|_| kind == OBJECT_KIND) {
            let blobs = match format::decode::<Object>(&object)?.layout {
                Layout::Inline(blob) => vec![blob],
                Layout::Segments(segments) => segments.iter().map(|segment| segment.blob).collect(),
            };

            for blob in blobs {
                let blob_ref_counts = keys::undo::ref_counts(blob).get(view)?;
                // Count the blob's bytes as freed only when the last undo record that references it is deleted.
                let dropped_count = *dropped_refs.entry(blob).and_modify(|count| *count += 1).or_insert(1);
                freed_size.bytes += blob_ref_counts
                    .filter(|blob_ref_counts| {
                        (blob_ref_counts.live_refs, blob_ref_counts.undo_refs) == (0, dropped_count)
                    })
                    .map_or(0, |blob_ref_counts| blob_ref_counts.bytes);
            }
        }

        freed_size.records += 1;
        last_time = Some(time);
        cursor.advance()?;
    }

    Ok(last_time)
}

fn oldest_record_time(
    view: &dyn StateReader,
    account: AccountId,
    log: &UndoLog,
) -> Result<Option<Timestamp>, StoreError> {
    if log.size.records == 0 {
        return Ok(None);
    }
    let cursor = cursor_at_oldest(view, account, log)?;
    entry_with_prefix(&*cursor, &keys::undo::time_prefix(account))
        .map(|(rest, _)| Ok(keys::undo::record_for_time_key(account, rest)?.0))
        .transpose()
}

/// Returns a cursor over the account's records in time order, positioned at the oldest. It seeks past the expired
/// records, to avoid scanning their RocksDB tombstones.
fn cursor_at_oldest<'v>(
    view: &'v dyn StateReader,
    account: AccountId,
    log: &UndoLog,
) -> Result<Box<dyn Cursor + 'v>, StoreError> {
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor.seek(&[&keys::undo::time_prefix(account)[..], &log.expired_up_to.0.to_be_bytes()].concat())?;
    Ok(cursor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, ObjectChange},
        restrictions::RestrictionCommand,
        testing::{
            MIB, TestIndex, account, delete_objects,
            undo::{advance_time, with_undo_log},
        },
    };
    use bulkhead_model::restrictions::{Restriction, Restrictions};

    #[test]
    fn old_records_are_kept_for_a_day_after_a_suspension() {
        let mut test_index = with_undo_log(TestIndex::new());
        let mut restrictions = Restrictions::default();
        test_index.create_bucket("b", 1);

        let mut is_expiry_due_after = |is_suspended, hours| {
            restrictions.set(Restriction::Suspension, is_suspended, test_index.time);
            test_index.time = test_index.time.plus(Duration::from_hours(hours));
            test_index.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(restrictions.clone())));
            !due_commands(&test_index.store, test_index.time, None, 1).expect("in-memory read").is_empty()
        };

        assert!(!is_expiry_due_after(true, 100 * 24));
        assert!(!is_expiry_due_after(false, 0));
        assert!(!is_expiry_due_after(false, 23));
        assert!(is_expiry_due_after(false, 2));
    }

    #[test]
    fn shared_blob_counts_as_freed_only_with_its_last_record() {
        let mut test_index = with_undo_log(TestIndex::new());
        let bucket = test_index.create_bucket("b", 1);
        let put = Command::PutObject(test_index.build_chunked_put(bucket, "k", 1, MIB));
        let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
        let set_tags = Command::ChangeObject { bucket, key: "k".into(), version: None, change };
        for command in [put, set_tags, delete_objects(bucket, &["k"])] {
            advance_time(&mut test_index);
            test_index.run_ok(command);
        }

        let cutoff_time = find_cutoff_time(&test_index.store, account(1), UndoSize { bytes: 1, records: 0 }, 1);
        assert_eq!(cutoff_time.expect("in-memory read"), Some(test_index.time));
    }
}
