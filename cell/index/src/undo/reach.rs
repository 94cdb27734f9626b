//! Reports how far back undo logs really reach, which is less than their retention period if space was short.

use super::{UndoLog, UndoWindow, retention_window, window};
use crate::{
    format,
    keys::{self, entry_with_prefix},
    move_state,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{ShortenedUndoLogs, UndoLogReach},
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::AccountPresence;

/// Returns how far back an account can be rewound, or `None` if it has no undo log.
pub fn of_account(
    view: &dyn StateReader,
    account: AccountId,
    now: Timestamp,
) -> Result<Option<UndoLogReach>, StoreError> {
    let Some((configured, retained)) = window(view, account)?.zip(retention_window(view, account)?) else {
        return Ok(None);
    };

    let log = keys::undo::log(account).get(view)?.unwrap_or_default();
    let earliest = retained.earliest_time(now);
    Ok(Some(UndoLogReach {
        days: configured.days,
        earliest,
        seconds: now.0.saturating_sub(earliest.0) / 1_000,
        is_shortened: is_shortened(configured, log.shortened_at, now),
        bytes: log.size.bytes,
    }))
}

/// Summarises the shortened logs of the accounts that this cell serves. Reads one row for each account with a log.
pub fn shortened_logs(view: &dyn StateReader, now: Timestamp) -> Result<Option<ShortenedUndoLogs>, StoreError> {
    let mut reaches = Vec::new();
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor.seek(&keys::undo::LOG_PREFIX)?;
    while let Some((rest, value)) = entry_with_prefix(&*cursor, &keys::undo::LOG_PREFIX) {
        let account = keys::undo::parse_account(rest)?;
        if format::decode::<UndoLog>(value)?.shortened_at.is_some()
            && matches!(move_state::load(view, account)?.presence, AccountPresence::Serving { .. })
        {
            reaches.extend(of_account(view, account, now)?.filter(|reach| reach.is_shortened));
        }
        cursor.advance()?;
    }

    let shortest = reaches.iter().map(|reach| reach.seconds).min();
    Ok(shortest.map(|shortest_seconds| ShortenedUndoLogs { accounts: reaches.len() as u64, shortest_seconds }))
}

/// A log that has only been enabled recently is not shortened, nor is one that has grown back to its full period.
fn is_shortened(window: UndoWindow, shortened_at: Option<Timestamp>, now: Timestamp) -> bool {
    let period_start = UndoWindow { complete_since: Timestamp::default(), ..window }.earliest_time(now);
    window.complete_since > period_start && shortened_at.is_some_and(|at| window.complete_since <= at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::Command,
        testing::{
            MIB, TestIndex, account, delete_objects,
            undo::{advance_time, with_undo_log},
        },
        undo::UndoCommand,
    };
    use std::time::Duration;

    #[test]
    fn undo_log_is_reported_as_shortened_until_it_has_grown_back() {
        let mut test_index = with_undo_log(TestIndex::new());
        let bucket = test_index.create_bucket("b", 1);
        let put = Command::PutObject(test_index.build_chunked_put(bucket, "k", 1, MIB));
        for command in [put, delete_objects(bucket, &["k"])] {
            advance_time(&mut test_index);
            test_index.run_ok(command);
        }

        let deleted_at = test_index.time;
        let reach = of_account(&test_index.store, account(1), deleted_at).expect("in-memory read").expect("a log");
        assert_eq!((reach.is_shortened, reach.bytes), (false, MIB), "the log is only young");

        let expire =
            UndoCommand::ExpireRecords { account: account(1), up_to: deleted_at, is_before_retention_ends: true };
        test_index.run_ok(Command::Undo(expire));
        let after = |hours| {
            shortened_logs(&test_index.store, deleted_at.plus(Duration::from_hours(hours))).expect("in-memory read")
        };

        assert_eq!(after(1), Some(ShortenedUndoLogs { accounts: 1, shortest_seconds: 3_600 }));
        assert_eq!(after(u64::from(reach.days) * 24), None);
    }
}
