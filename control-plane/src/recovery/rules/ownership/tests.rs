//! Tests of where a recovery places accounts, and of the copies that it records.

use super::*;
use crate::{
    directory::command::DisasterRecoveryCommand,
    limits::standbys::EPOCHS_SKIPPED_ON_HOLD,
    machine::tests::{DirectoryFixture, account_id, cell_id},
    recovery::rules::compare::tests::stored_account,
    transfers::standbys::command::StandbyCommand,
};
use bulkhead_model::{
    FleetId,
    api::cell::StoredAccount,
    tombstone::{DeletedResource, Tombstone},
};

type Reports = BTreeMap<CellId, OwnershipReport>;

/// Returns a directory that is being recovered and has the cells c1, c2 and c3.
fn recovering_fixture() -> DirectoryFixture {
    let mut fixture = DirectoryFixture::with_cells(&["c1", "c2", "c3"], 10);
    fixture.apply_ok(Command::Recover(RecoveryStep::StartRecovery { fleet: FleetId(7), snapshot_hash: None }));
    fixture
}

fn report(served_epoch: Option<u64>, copy: Option<StoredCopy>) -> OwnershipReport {
    let accounts = served_epoch.map(|epoch| (account_id(1), Epoch(epoch))).into_iter().collect();
    OwnershipReport { accounts: Some(accounts), copies: Vec::from_iter(copy), ..OwnershipReport::default() }
}

fn copy(kind: CopyKind, epoch: u64, source_cell: Option<&str>) -> Option<StoredCopy> {
    let account = StoredAccount { epoch: Epoch(epoch), ..stored_account(1) };
    Some(StoredCopy { account, kind, source_cell: source_cell.map(cell_id), is_complete: true })
}

fn reports<const N: usize>(entries: [(&str, OwnershipReport); N]) -> Reports {
    entries.into_iter().map(|(name, report)| (cell_id(name), report)).collect()
}

/// Applies plans until a plan has no commands, and returns that plan.
fn apply_plans(fixture: &mut DirectoryFixture, reports: &Reports) -> OwnershipPlan {
    for _ in 0..5 {
        let plan = plan(&fixture.store, reports, Timestamp(9)).expect("readable");
        if plan.commands.is_empty() {
            return plan;
        }
        plan.commands.into_iter().for_each(|command| fixture.apply_ok(command));
    }
    panic!("planning did not finish after five rounds");
}

fn cell_and_epoch(fixture: &DirectoryFixture) -> Option<(CellId, u64)> {
    read::account(&fixture.store, account_id(1)).expect("readable").map(|record| (record.cell, record.epoch.0))
}

fn copy_record(fixture: &DirectoryFixture, name: &str) -> CopyRecord {
    read::moves::account_copy(&fixture.store, account_id(1), &cell_id(name)).expect("readable").expect("recorded")
}

fn account_counts(fixture: &DirectoryFixture) -> Vec<u64> {
    read::cells(&fixture.store).expect("readable").into_iter().map(|(_, cell)| cell.account_count).collect()
}

fn add_account_tombstone(fixture: &mut DirectoryFixture, epoch: u64) {
    let tombstone = Tombstone { account: account_id(1), resource: DeletedResource::Account, epoch: Epoch(epoch) };
    fixture.apply_ok(DisasterRecoveryCommand::AddTombstones(vec![tombstone]));
}

#[test]
fn account_moved_to_lost_cell_keeps_copies_and_fails_over_at_higher_epoch() {
    let mut fixture = recovering_fixture().with_account(1);
    let kept_copy = copy(CopyKind::Move, 1, None);
    let standby = copy(CopyKind::Standby, 1, Some("c2"));
    apply_plans(&mut fixture, &reports([("c1", report(None, kept_copy)), ("c3", report(None, standby))]));
    assert_eq!((cell_and_epoch(&fixture), account_counts(&fixture)), (Some((cell_id("c2"), 1)), vec![1, 1, 1]));
    assert_eq!(
        (copy_record(&fixture, "c1").state, copy_record(&fixture, "c3").standby_phase()),
        (CopyState::Following, Some(StandbyPhase::Following))
    );

    fixture.apply_ok(DisasterRecoveryCommand::Hold(HoldCommand::SetAwaitedCells {
        awaited_cells: [cell_id("c2")].into(),
    }));
    fixture.apply_ok(StandbyCommand::FailOver { account: account_id(1), to: cell_id("c3") });
    let (owning_cell, epoch) = cell_and_epoch(&fixture).expect("the account exists");
    assert_eq!((owning_cell, epoch % EPOCHS_SKIPPED_ON_HOLD), (cell_id("c3"), 2));
    assert!(epoch > EPOCHS_SKIPPED_ON_HOLD);
}

#[test]
fn account_with_only_a_standby_is_recorded_in_followed_cell() {
    let mut fixture = recovering_fixture();
    let reports_with_standby_following = |name| reports([("c3", report(None, copy(CopyKind::Standby, 4, Some(name))))]);
    assert_eq!(
        plan(&fixture.store, &reports_with_standby_following("c9"), Timestamp(9)).expect("readable").unknown_cells,
        [cell_id("c9")].into()
    );

    apply_plans(&mut fixture, &reports_with_standby_following("c2"));
    assert_eq!(
        (cell_and_epoch(&fixture), copy_record(&fixture, "c3").standby_phase()),
        (Some((cell_id("c2"), 4)), Some(StandbyPhase::Following))
    );
}

#[test]
fn account_without_tombstone_stays_while_a_cell_is_down_or_has_a_copy() {
    let empty = || report(None, None);
    let mut fixture = recovering_fixture().with_account(1);
    apply_plans(&mut fixture, &reports([("c1", empty()), ("c3", empty())]));
    assert_eq!(cell_and_epoch(&fixture), Some((cell_id("c2"), 1)));

    let standby = report(None, copy(CopyKind::Standby, 1, Some("c1")));
    let plan = apply_plans(&mut fixture, &reports([("c1", empty()), ("c2", empty()), ("c3", standby)]));
    assert_eq!(
        (cell_and_epoch(&fixture).is_some(), plan.conflicts),
        (true, vec![unserved_account_message(account_id(1), &cell_id("c3"))])
    );

    apply_plans(&mut fixture, &reports([("c1", empty()), ("c2", empty()), ("c3", empty())]));
    assert_eq!((cell_and_epoch(&fixture), account_counts(&fixture)), (None, vec![0, 0, 0]));
}

#[test]
fn later_tombstone_wins_over_cell_that_still_serves_account() {
    let mut fixture = recovering_fixture().with_account(1);
    add_account_tombstone(&mut fixture, 2);
    apply_plans(&mut fixture, &reports([("c1", report(Some(1), None)), ("c3", report(None, None))]));
    assert_eq!(
        (cell_and_epoch(&fixture), copy_record(&fixture, "c1").standby_phase()),
        (None, Some(StandbyPhase::Deposed))
    );
}

#[test]
fn tombstone_at_an_earlier_epoch_wins_unless_a_copy_is_newer() {
    for (epoch, contents, source, is_kept) in [
        (1, "complete", "c1", false),
        (3, "complete", "c1", true),
        (3, "partial", "c1", true),
        (3, "empty", "c1", false),
        (3, "empty", "c9", true),
    ] {
        let mut fixture = recovering_fixture().with_account(1);
        let raise_epoch = HoldCommand::RelocateAccount {
            account: account_id(1),
            expected_epoch: Epoch(1),
            to: cell_id("c1"),
            epoch: Epoch(3),
        };

        fixture.apply_ok(DisasterRecoveryCommand::Hold(raise_epoch));
        add_account_tombstone(&mut fixture, 2);
        let mut standby = copy(CopyKind::Standby, epoch, Some(source)).expect("a copy");
        standby.is_complete = contents == "complete";
        if contents == "empty" {
            standby.account.email.clear();
        }
        let standby = report(None, Some(standby));

        apply_plans(&mut fixture, &reports([("c1", report(None, None)), ("c2", report(None, None)), ("c3", standby)]));

        assert_eq!(cell_and_epoch(&fixture).is_some(), is_kept, "{contents} copy from {source} at epoch {epoch}");
    }
}

#[test]
fn deletion_follows_an_account_to_the_cell_with_the_later_epoch() {
    let mut fixture = recovering_fixture().with_account(1);
    fixture.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });

    apply_plans(&mut fixture, &reports([("c1", report(None, None)), ("c2", report(Some(2), None))]));

    assert_eq!(cell_and_epoch(&fixture), Some((cell_id("c2"), 2)));
}

#[test]
fn copy_with_later_epoch_wins_over_cell_that_still_serves_account() {
    let mut fixture = recovering_fixture().with_account(1);
    let standby = copy(CopyKind::Standby, 2, Some("c2"));
    apply_plans(&mut fixture, &reports([("c1", report(Some(1), None)), ("c3", report(None, standby))]));
    assert_eq!(cell_and_epoch(&fixture), Some((cell_id("c2"), 2)));
    assert_eq!(
        (copy_record(&fixture, "c1").standby_phase(), copy_record(&fixture, "c3").standby_phase()),
        (Some(StandbyPhase::Deposed), Some(StandbyPhase::Following))
    );
}

#[test]
fn incomplete_copy_cannot_take_over_and_possible_last_copy_is_kept() {
    let mut fixture = recovering_fixture().with_account(1);
    let standby = |is_complete| {
        let stored_copy =
            copy(CopyKind::Standby, 1, Some("c1")).map(|stored_copy| StoredCopy { is_complete, ..stored_copy });
        reports([("c3", report(None, stored_copy))])
    };

    apply_plans(&mut fixture, &standby(true));
    apply_plans(&mut fixture, &standby(false));
    assert_eq!(copy_record(&fixture, "c3").standby_phase(), Some(StandbyPhase::Copying));
    fixture.apply_ok(StandbyCommand::RemoveStandby { account: account_id(1), cell: cell_id("c3") });
    apply_plans(&mut fixture, &standby(true));
    assert_eq!(
        (copy_record(&fixture, "c3").standby_phase(), account_counts(&fixture)),
        (Some(StandbyPhase::Following), vec![1, 0, 1])
    );
}

#[test]
fn stale_kept_copy_is_never_recorded_as_current() {
    let mut fixture = recovering_fixture().with_account(1);
    let reports = reports([("c2", report(None, copy(CopyKind::Move, 1, None)))]);
    apply_plans(&mut fixture, &reports);
    for state in [CopyState::Stale, CopyState::Unwanted] {
        let account = account_id(1);
        let cell = cell_id("c2");
        let copy_start_epoch = Epoch(1);
        fixture.apply_ok(MoveCommand::RecordCopyState {
            account,
            cell,
            copy_epoch: copy_start_epoch,
            state,
            last_error: None,
        });
        apply_plans(&mut fixture, &reports);
        assert_eq!(copy_record(&fixture, "c2").state, CopyState::Stale);
    }
}

#[test]
fn completed_creation_is_kept_and_unrecorded_fence_is_found() {
    let mut fixture = recovering_fixture();
    fixture.create_account(1, &["c1"]).expect("the cell has capacity");

    let plan = apply_plans(&mut fixture, &reports([("c1", report(Some(1), copy(CopyKind::FencedSource, 1, None)))]));
    let state = read::account(&fixture.store, account_id(1)).expect("readable").map(|record| record.state);
    assert_eq!(
        (state, plan.fenced_accounts),
        (Some(AccountState::Active), vec![(cell_id("c1"), account_id(1), Epoch(1))])
    );
}

#[test]
fn standby_that_follows_another_cell_is_not_recorded_as_healthy() {
    for (source, has_error) in [("c1", false), ("c2", true)] {
        let mut fixture = recovering_fixture().with_account(1);
        let standby = report(None, copy(CopyKind::Standby, 1, Some(source)));

        apply_plans(&mut fixture, &reports([("c1", report(Some(1), None)), ("c3", standby)]));

        assert_eq!(copy_record(&fixture, "c3").last_error.is_some(), has_error, "it follows {source}");
    }
}
