//! Tests of where a recovery places accounts, and of the copies that it records.

use super::*;
use crate::{
    directory::command::{CreateAccount, DisasterCommand},
    limits::standbys::EPOCHS_SKIPPED_ON_HOLD,
    machine::tests::{DirectoryFixture, account_id, cell_id, key_id},
    recovery::rules::compare::tests::stored_account,
    transfers::standbys::command::StandbyCommand,
};
use bulkhead_model::{
    FleetId,
    api::cell::StoredAccount,
    tombstone::{DeletedResource, Tombstone},
};

type Reports = BTreeMap<CellId, OwnershipReport>;

/// A directory with the cells c1, c2 and c3 that is being recovered.
fn recovering_fleet() -> DirectoryFixture {
    let mut fleet = DirectoryFixture::with_cells(&["c1", "c2", "c3"], 10);
    fleet.apply_ok(Command::Recover(RecoveryStep::Begin { fleet: FleetId(7), snapshot_hash: None }));
    fleet
}

fn report(served_epoch: Option<u64>, copy: Option<StoredCopy>) -> OwnershipReport {
    let accounts = served_epoch.map(|epoch| (account_id(1), Epoch(epoch))).into_iter().collect();
    OwnershipReport { accounts: Some(accounts), copies: Some(Vec::from_iter(copy)), ..OwnershipReport::default() }
}

fn copy(kind: CopyKind, epoch: u64, follows: Option<&str>) -> Option<StoredCopy> {
    let account = StoredAccount { epoch: Epoch(epoch), ..stored_account(1) };
    Some(StoredCopy { account, kind, source_cell: follows.map(cell_id), is_complete: true })
}

fn reports<const N: usize>(entries: [(&str, OwnershipReport); N]) -> Reports {
    entries.into_iter().map(|(name, report)| (cell_id(name), report)).collect()
}

/// Applies plans until a plan has no commands, and returns that plan.
fn apply_plans(fleet: &mut DirectoryFixture, reports: &Reports) -> Plan {
    for _ in 0..5 {
        let plan = plan(&fleet.store, reports, Timestamp(9)).expect("readable");
        if plan.commands.is_empty() {
            return plan;
        }
        plan.commands.into_iter().for_each(|command| fleet.apply_ok(command));
    }
    panic!("planning did not finish after five rounds");
}

fn cell_and_epoch(fleet: &DirectoryFixture) -> Option<(CellId, u64)> {
    read::account(&fleet.store, account_id(1)).expect("readable").map(|record| (record.cell, record.epoch.0))
}

fn copy_record(fleet: &DirectoryFixture, name: &str) -> CopyRecord {
    read::moves::account_copy(&fleet.store, account_id(1), &cell_id(name)).expect("readable").expect("recorded")
}

fn account_counts(fleet: &DirectoryFixture) -> Vec<u64> {
    read::cells(&fleet.store).expect("readable").into_iter().map(|(_, cell)| cell.account_count).collect()
}

fn purge(fleet: &mut DirectoryFixture, epoch: u64) {
    let tombstone = Tombstone { account: account_id(1), resource: DeletedResource::Account, epoch: Epoch(epoch) };
    fleet.apply_ok(DisasterCommand::AddTombstones(vec![tombstone]));
}

#[test]
fn account_moved_to_lost_cell_keeps_copies_and_fails_over_at_higher_epoch() {
    let mut fleet = recovering_fleet().with_account(1);
    let kept_copy = copy(CopyKind::Move, 1, None);
    let standby = copy(CopyKind::Standby, 1, Some("c2"));
    apply_plans(&mut fleet, &reports([("c1", report(None, kept_copy)), ("c3", report(None, standby))]));
    assert_eq!((cell_and_epoch(&fleet), account_counts(&fleet)), (Some((cell_id("c2"), 1)), vec![1, 1, 1]));
    assert_eq!(
        (copy_record(&fleet, "c1").state, copy_record(&fleet, "c3").standby_phase()),
        (CopyState::Following, Some(StandbyPhase::Following))
    );

    fleet.apply_ok(DisasterCommand::Hold(HoldCommand::AwaitCells { awaited_cells: [cell_id("c2")].into() }));
    fleet.apply_ok(StandbyCommand::FailOver { account: account_id(1), to: cell_id("c3") });
    let (owning_cell, epoch) = cell_and_epoch(&fleet).expect("the account exists");
    assert_eq!((owning_cell, epoch % EPOCHS_SKIPPED_ON_HOLD), (cell_id("c3"), 2));
    assert!(epoch > EPOCHS_SKIPPED_ON_HOLD);
}

#[test]
fn account_with_only_a_standby_is_recorded_in_followed_cell() {
    let mut fleet = recovering_fleet();
    let standby_of = |name| reports([("c3", report(None, copy(CopyKind::Standby, 4, Some(name))))]);
    assert_eq!(
        plan(&fleet.store, &standby_of("c9"), Timestamp(9)).expect("readable").unknown_cells,
        [cell_id("c9")].into()
    );

    apply_plans(&mut fleet, &standby_of("c2"));
    assert_eq!(
        (cell_and_epoch(&fleet), copy_record(&fleet, "c3").standby_phase()),
        (Some((cell_id("c2"), 4)), Some(StandbyPhase::Following))
    );
}

#[test]
fn account_without_tombstone_stays_while_a_cell_is_down_or_has_a_copy() {
    let empty = || report(None, None);
    let mut fleet = recovering_fleet().with_account(1);
    apply_plans(&mut fleet, &reports([("c1", empty()), ("c3", empty())]));
    assert_eq!(cell_and_epoch(&fleet), Some((cell_id("c2"), 1)));

    let standby = report(None, copy(CopyKind::Standby, 1, Some("c1")));
    let plan = apply_plans(&mut fleet, &reports([("c1", empty()), ("c2", empty()), ("c3", standby)]));
    assert_eq!(
        (cell_and_epoch(&fleet).is_some(), plan.conflicts),
        (true, vec![unserved_account_message(account_id(1), &cell_id("c3"))])
    );

    apply_plans(&mut fleet, &reports([("c1", empty()), ("c2", empty()), ("c3", empty())]));
    assert_eq!((cell_and_epoch(&fleet), account_counts(&fleet)), (None, vec![0, 0, 0]));
}

#[test]
fn later_tombstone_wins_over_cell_that_still_serves_account() {
    let mut fleet = recovering_fleet().with_account(1);
    purge(&mut fleet, 2);
    apply_plans(&mut fleet, &reports([("c1", report(Some(1), None)), ("c3", report(None, None))]));
    assert_eq!(
        (cell_and_epoch(&fleet), copy_record(&fleet, "c1").standby_phase()),
        (None, Some(StandbyPhase::Deposed))
    );
}

#[test]
fn tombstone_at_an_earlier_epoch_wins_unless_a_copy_is_newer() {
    for (epoch, is_kept) in [(1, false), (3, true)] {
        let mut fleet = recovering_fleet().with_account(1);
        let raise_epoch = HoldCommand::RelocateAccount {
            account: account_id(1),
            expected_epoch: Epoch(1),
            to: cell_id("c1"),
            epoch: Epoch(3),
        };

        fleet.apply_ok(DisasterCommand::Hold(raise_epoch));
        purge(&mut fleet, 2);
        let standby = report(None, copy(CopyKind::Standby, epoch, Some("c1")));

        apply_plans(&mut fleet, &reports([("c1", report(None, None)), ("c2", report(None, None)), ("c3", standby)]));

        assert_eq!(cell_and_epoch(&fleet).is_some(), is_kept, "a copy at epoch {epoch}");
    }
}

#[test]
fn deletion_follows_an_account_to_the_cell_with_the_later_epoch() {
    let mut fleet = recovering_fleet().with_account(1);
    fleet.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });

    apply_plans(&mut fleet, &reports([("c1", report(None, None)), ("c2", report(Some(2), None))]));

    assert_eq!(cell_and_epoch(&fleet), Some((cell_id("c2"), 2)));
}

#[test]
fn copy_with_later_epoch_wins_over_cell_that_still_serves_account() {
    let mut fleet = recovering_fleet().with_account(1);
    let standby = copy(CopyKind::Standby, 2, Some("c2"));
    apply_plans(&mut fleet, &reports([("c1", report(Some(1), None)), ("c3", report(None, standby))]));
    assert_eq!(cell_and_epoch(&fleet), Some((cell_id("c2"), 2)));
    assert_eq!(
        (copy_record(&fleet, "c1").standby_phase(), copy_record(&fleet, "c3").standby_phase()),
        (Some(StandbyPhase::Deposed), Some(StandbyPhase::Following))
    );
}

#[test]
fn incomplete_copy_cannot_take_over_and_possible_last_copy_is_kept() {
    let mut fleet = recovering_fleet().with_account(1);
    let standby = |is_complete| {
        let held_copy = copy(CopyKind::Standby, 1, Some("c1")).map(|held_copy| StoredCopy { is_complete, ..held_copy });
        reports([("c3", report(None, held_copy))])
    };

    apply_plans(&mut fleet, &standby(true));
    apply_plans(&mut fleet, &standby(false));
    assert_eq!(copy_record(&fleet, "c3").standby_phase(), Some(StandbyPhase::Copying));
    fleet.apply_ok(StandbyCommand::RemoveStandby { account: account_id(1), cell: cell_id("c3") });
    apply_plans(&mut fleet, &standby(true));
    assert_eq!(
        (copy_record(&fleet, "c3").standby_phase(), account_counts(&fleet)),
        (Some(StandbyPhase::Following), vec![1, 0, 1])
    );
}

#[test]
fn stale_kept_copy_is_never_recorded_as_current() {
    let mut fleet = recovering_fleet().with_account(1);
    let reports = reports([("c2", report(None, copy(CopyKind::Move, 1, None)))]);
    apply_plans(&mut fleet, &reports);
    for state in [CopyState::Stale, CopyState::Unwanted] {
        let account = account_id(1);
        let cell = cell_id("c2");
        let first_epoch = Epoch(1);
        fleet.apply_ok(MoveCommand::NoteCopy { account, cell, copy_epoch: first_epoch, state, last_error: None });
        apply_plans(&mut fleet, &reports);
        assert_eq!(copy_record(&fleet, "c2").state, CopyState::Stale);
    }
}

#[test]
fn completed_creation_is_kept_and_unrecorded_fence_is_found() {
    let mut fleet = recovering_fleet();
    let StoredAccount { display_name, email, limits, .. } = stored_account(1);
    let candidates = vec![cell_id("c1")];
    fleet.apply_ok(Command::CreateAccount(CreateAccount {
        account: account_id(1),
        display_name,
        email,
        candidates,
        key: key_id(1),
        limits,
    }));

    let plan = apply_plans(&mut fleet, &reports([("c1", report(Some(1), copy(CopyKind::Fenced, 1, None)))]));
    let state = read::account(&fleet.store, account_id(1)).expect("readable").map(|record| record.state);
    assert_eq!(
        (state, plan.fenced_accounts),
        (Some(AccountState::Active), vec![(cell_id("c1"), account_id(1), Epoch(1))])
    );
}

#[test]
fn standby_that_follows_another_cell_is_not_recorded_as_healthy() {
    for (source, has_error) in [("c1", false), ("c2", true)] {
        let mut fleet = recovering_fleet().with_account(1);
        let standby = report(None, copy(CopyKind::Standby, 1, Some(source)));

        apply_plans(&mut fleet, &reports([("c1", report(Some(1), None)), ("c3", standby)]));

        assert_eq!(copy_record(&fleet, "c3").last_error.is_some(), has_error, "it follows {source}");
    }
}
