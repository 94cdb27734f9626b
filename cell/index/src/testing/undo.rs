//! Helpers that run undo log expiry and rewinds (returns to an earlier time) in a [`TestIndex`].

use super::{TestIndex, account};
use crate::{
    command::{Command, Outcome},
    keys,
    rewind::{self, Rewind, RewindCommand, RewindPosition, RewindScope, RewindWork},
    undo::{self, UndoCommand, UndoSize},
};
use bulkhead_model::{ClaimId, Timestamp, api::cell::RewindEffect};
use std::time::Duration;

pub fn log_size(test_index: &TestIndex, account_number: u64) -> UndoSize {
    keys::undo::log(account(account_number)).get(&test_index.store).expect("in-memory read").unwrap_or_default().size
}

/// Advances the clock by a second. Returns the time before the advance, at which all earlier commands are visible.
pub fn advance_time(test_index: &mut TestIndex) -> Timestamp {
    let now = test_index.time.max(test_index.view().last_command_time().expect("in-memory read"));
    test_index.time = now.plus(SECOND);
    now
}

pub const SECOND: Duration = Duration::from_secs(1);

/// Runs the commands of the undo expiry job until none is due.
pub fn expire_due_records(test_index: &mut TestIndex, limit: Option<UndoSize>) {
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

pub fn run_rewind(test_index: &mut TestIndex, target: RewindScope) -> Rewind {
    start_rewind(test_index, target).expect("the target time is covered by the undo log");
    finish_rewind(test_index)
}

/// Runs the steps of the rewind job to completion. Submits every command twice, to check that retries are harmless.
pub fn finish_rewind(test_index: &mut TestIndex) -> Rewind {
    finish_rewind_with_taken_names(test_index, |_| false)
}

/// Like [`finish_rewind`], but simulates that the control plane rejects the bucket names for which `is_taken` returns
/// true.
pub fn finish_rewind_with_taken_names(test_index: &mut TestIndex, is_taken: impl Fn(&str) -> bool) -> Rewind {
    for claim in 1_000..2_000 {
        let stored_rewind = last_rewind(test_index).expect("a rewind has been started");
        let Rewind { id, applied_page_count: step, scope: target, position, ended_at: None, .. } = &stored_rewind
        else {
            return stored_rewind;
        };
        let rewind::PlannedRewindPage { mut page, effects } =
            rewind::plan_page(&test_index.store, account(1), target, position).expect("in-memory read");
        if let (RewindWork::Bucket { claim: page_claim, name }, [RewindEffect::BringBack]) =
            (&mut page.work, &effects[..])
        {
            if is_taken(name) {
                page.next_position = RewindPosition::after_bucket(name);
                page.work = RewindWork::RecordFailure(format!("bucket {name}: the name is taken"));
            } else {
                *page_claim = Some(ClaimId(claim + 1_000 * u64::from(*id)));
            }
        }

        let command = Command::Undo(UndoCommand::ApplyRewindPage {
            account: account(1),
            id: *id,
            expected_page_count: *step,
            page,
        });
        test_index.run_ok(command.clone());
        test_index.run_ok(command);
    }

    panic!("the rewind did not finish")
}

pub fn last_rewind(test_index: &TestIndex) -> Option<Rewind> {
    keys::undo::latest_rewind(account(1)).get(&test_index.store).expect("in-memory read")
}

pub fn start_rewind(test_index: &mut TestIndex, target: RewindScope) -> Outcome {
    let id = last_rewind(test_index).map_or(0, |last_rewind| last_rewind.id + 1);
    let day_ms = 86_400_000;
    let managed_key = Some(super::named_keys::key(1).id);
    test_index.run(Command::Rewind(RewindCommand::Begin {
        account: account(1),
        id,
        scope: target,
        day_ms,
        managed_key_id: managed_key,
    }))
}

pub fn with_undo_log(mut test_index: TestIndex) -> TestIndex {
    test_index.run_ok(Command::Undo(UndoCommand::SetDefaultDays { days: 7, settings_version: 1 }));
    test_index
}
