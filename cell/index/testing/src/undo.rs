//! Helpers that expire undo log records and run rewinds in a [`TestIndex`].

use super::{TestIndex, account};
use bulkhead_cell_index::{
    command::{Command, Outcome},
    keys,
    rewind::{self, Rewind, RewindCommand, RewindPageAction, RewindPosition, RewindScope},
    undo::{self, UndoCommand, UndoSize},
};
use bulkhead_model::{ClaimId, Timestamp, api::cell::RewindEffect};
use std::time::Duration;

pub fn undo_log_size(test_index: &TestIndex, account_number: u64) -> UndoSize {
    keys::undo::log(account(account_number)).get(&test_index.store).expect("in-memory read").unwrap_or_default().size
}

/// Advances the clock by a second. Returns the time before the advance. A point-in-time read at that time sees the
/// effects of all earlier commands.
pub fn advance_time(test_index: &mut TestIndex) -> Timestamp {
    let now = test_index.time.max(test_index.view().last_command_time().expect("in-memory read"));
    test_index.time = now.plus(SECOND);
    now
}

pub const SECOND: Duration = Duration::from_secs(1);

/// Runs the commands of the undo expiry job until none is due.
pub fn expire_due_undo_records(test_index: &mut TestIndex, limit: Option<UndoSize>) {
    for _ in 0..100 {
        let commands = undo::due_commands(&test_index.store, test_index.time, limit, 1).expect("in-memory read");
        if commands.is_empty() {
            return;
        }
        commands.into_iter().for_each(|command| drop(test_index.run_ok(Command::Undo(command))));
    }
    panic!("the expiry of undo records did not finish");
}

pub const DAY: Duration = Duration::from_secs(24 * 3600);

pub fn whole_account_scope(time: Timestamp) -> RewindScope {
    RewindScope { target_time: time, bucket: None, prefix: None }
}

pub fn run_rewind(test_index: &mut TestIndex, scope: RewindScope) -> Rewind {
    start_rewind(test_index, scope).expect("the target time is covered by the undo log");
    finish_rewind(test_index)
}

/// Runs the steps of the rewind job to completion. Submits every command twice, to check that retries are harmless.
pub fn finish_rewind(test_index: &mut TestIndex) -> Rewind {
    finish_rewind_with_taken_names(test_index, |_| false)
}

/// Like [`finish_rewind`], but behaves as if the control plane had refused to reserve the names of deleted buckets for
/// which `is_taken` returns true.
pub fn finish_rewind_with_taken_names(test_index: &mut TestIndex, is_taken: impl Fn(&str) -> bool) -> Rewind {
    for claim in 1_000..2_000 {
        let stored_rewind = latest_rewind(test_index).expect("a rewind has been started");
        let Rewind { id, applied_page_count, scope, position, ended_at: None, .. } = &stored_rewind else {
            return stored_rewind;
        };
        let rewind::PlannedRewindPage { mut page, effects } =
            rewind::plan_page(&test_index.store, account(1), scope, position).expect("in-memory read");
        if let (RewindPageAction::Bucket { claim: page_claim, name }, [RewindEffect::Recreate]) =
            (&mut page.action, &effects[..])
        {
            if is_taken(name) {
                page.next_position = RewindPosition::after_bucket(name);
                page.action = RewindPageAction::RecordFailure(format!("bucket {name}: the name is taken"));
            } else {
                *page_claim = Some(ClaimId(claim + 1_000 * u64::from(*id)));
            }
        }

        let command = Command::Undo(UndoCommand::ApplyRewindPage {
            account: account(1),
            id: *id,
            expected_page_count: *applied_page_count,
            page,
        });
        test_index.run_ok(command.clone());
        test_index.run_ok(command);
    }

    panic!("the rewind did not finish")
}

pub fn latest_rewind(test_index: &TestIndex) -> Option<Rewind> {
    keys::undo::latest_rewind(account(1)).get(&test_index.store).expect("in-memory read")
}

pub fn start_rewind(test_index: &mut TestIndex, scope: RewindScope) -> Outcome {
    let id = latest_rewind(test_index).map_or(0, |latest_rewind| latest_rewind.id + 1);
    let day_length_ms = 86_400_000;
    let managed_key_id = Some(super::named_keys::test_named_key(1).id);
    test_index.run(Command::Rewind(RewindCommand::Begin {
        account: account(1),
        id,
        scope,
        day_length_ms,
        managed_key_id,
    }))
}

pub fn with_undo_log(mut test_index: TestIndex) -> TestIndex {
    test_index.run_ok(Command::Undo(UndoCommand::SetDefaultDays { days: 7, settings_version: 1 }));
    test_index
}
