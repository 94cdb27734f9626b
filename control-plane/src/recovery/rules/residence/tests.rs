//! Tests of where a recovery places accounts, and of the copies that it records.

use super::*;
use crate::{
    directory::command::{CreateAccount, DisasterCommand},
    limits::standbys::EPOCHS_SKIPPED_ON_HOLD,
    machine::tests::{Fleet, account, cell, key},
    recovery::rules::compare::tests::held,
    transfers::standbys::command::StandbyCommand,
};
use bulkhead_model::{
    FleetId,
    api::cell::HeldAccount,
    tombstone::{Deleted, Tombstone},
};

type Reports = BTreeMap<CellId, Report>;

/// A directory with the cells c1, c2 and c3 that is being recovered.
fn recovering() -> Fleet {
    let mut fleet = Fleet::with_cells(&["c1", "c2", "c3"], 10);
    fleet.ok(Command::Recover(RecoveryStep::Begin { fleet: FleetId(7), copy: None }));
    fleet
}

fn report(serves: Option<u64>, copy: Option<HeldCopy>) -> Report {
    let accounts = serves.map(|epoch| (account(1), Epoch(epoch))).into_iter().collect();
    Report { accounts: Some(accounts), copies: Some(Vec::from_iter(copy)), ..Report::default() }
}

fn copy(kind: CopyKind, epoch: u64, follows: Option<&str>) -> Option<HeldCopy> {
    let account = HeldAccount { epoch: Epoch(epoch), ..held(1) };
    Some(HeldCopy { account, kind, follows: follows.map(cell), is_complete: true })
}

fn reports<const N: usize>(all: [(&str, Report); N]) -> Reports {
    all.into_iter().map(|(name, report)| (cell(name), report)).collect()
}

/// Applies plans until one has no commands, and returns that one.
fn settle(fleet: &mut Fleet, reports: &Reports) -> Plan {
    for _ in 0..5 {
        let plan = plan(&fleet.store, reports, Timestamp(9)).expect("readable");
        if plan.commands.is_empty() {
            return plan;
        }
        plan.commands.into_iter().for_each(|command| fleet.ok(command));
    }
    panic!("the plans do not end");
}

fn home(fleet: &Fleet) -> Option<(CellId, u64)> {
    read::account(&fleet.store, account(1)).expect("readable").map(|known| (known.cell, known.epoch.0))
}

fn record(fleet: &Fleet, name: &str) -> CopyRecord {
    read::moves::copy(&fleet.store, account(1), &cell(name)).expect("readable").expect("recorded")
}

fn counts(fleet: &Fleet) -> Vec<u64> {
    read::cells(&fleet.store).expect("readable").into_iter().map(|(_, cell)| cell.accounts).collect()
}

fn purge(fleet: &mut Fleet, epoch: u64) {
    let tombstone = Tombstone { account: account(1), what: Deleted::Account, epoch: Epoch(epoch) };
    fleet.ok(DisasterCommand::AddTombstones(vec![tombstone]));
}

#[test]
fn an_account_that_moved_to_a_lost_cell_keeps_its_copies_and_fails_over_above_any_epoch_of_that_cell() {
    let mut fleet = recovering().with_account(1);
    let kept = copy(CopyKind::Move, 1, None);
    let standby = copy(CopyKind::Standby, 1, Some("c2"));
    settle(&mut fleet, &reports([("c1", report(None, kept)), ("c3", report(None, standby))]));
    assert_eq!((home(&fleet), counts(&fleet)), (Some((cell("c2"), 1)), vec![1, 1, 1]));
    assert_eq!(
        (record(&fleet, "c1").state, record(&fleet, "c3").phase()),
        (CopyState::Following, Some(Phase::Following))
    );

    fleet.ok(DisasterCommand::Hold(HoldCommand::AwaitCells { unheard: [cell("c2")].into() }));
    fleet.ok(StandbyCommand::FailOver { account: account(1), to: cell("c3") });
    let (home, epoch) = home(&fleet).expect("the account exists");
    assert_eq!((home, epoch % EPOCHS_SKIPPED_ON_HOLD), (cell("c3"), 2));
    assert!(epoch > EPOCHS_SKIPPED_ON_HOLD);
}

#[test]
fn an_account_of_which_only_a_standby_is_left_is_recorded_in_the_cell_that_the_standby_follows() {
    let mut fleet = recovering();
    let following = |name| reports([("c3", report(None, copy(CopyKind::Standby, 4, Some(name))))]);
    assert_eq!(
        plan(&fleet.store, &following("c9"), Timestamp(9)).expect("readable").unknown_cells,
        [cell("c9")].into()
    );
    settle(&mut fleet, &following("c2"));
    assert_eq!((home(&fleet), record(&fleet, "c3").phase()), (Some((cell("c2"), 4)), Some(Phase::Following)));
}

#[test]
fn an_account_without_a_tombstone_stays_while_a_cell_is_silent_or_has_a_copy() {
    let empty = || report(None, None);
    let mut fleet = recovering().with_account(1);
    settle(&mut fleet, &reports([("c1", empty()), ("c3", empty())]));
    assert_eq!(home(&fleet), Some((cell("c2"), 1)));

    let standby = report(None, copy(CopyKind::Standby, 1, Some("c1")));
    let plan = settle(&mut fleet, &reports([("c1", empty()), ("c2", empty()), ("c3", standby)]));
    assert_eq!((home(&fleet).is_some(), plan.conflicts), (true, vec![without_home(account(1), &cell("c3"))]));

    settle(&mut fleet, &reports([("c1", empty()), ("c2", empty()), ("c3", empty())]));
    assert_eq!((home(&fleet), counts(&fleet)), (None, vec![0, 0, 0]));
}

#[test]
fn a_later_tombstone_wins_against_a_cell_that_still_serves_the_account() {
    let mut fleet = recovering().with_account(1);
    purge(&mut fleet, 2);
    settle(&mut fleet, &reports([("c1", report(Some(1), None)), ("c3", report(None, None))]));
    assert_eq!((home(&fleet), record(&fleet, "c1").phase()), (None, Some(Phase::Deposed)));
}

#[test]
fn tombstone_at_an_earlier_epoch_wins_unless_a_copy_is_newer() {
    for (epoch, is_kept) in [(1, false), (3, true)] {
        let mut fleet = recovering().with_account(1);
        let raise =
            HoldCommand::RelocateAccount { account: account(1), seen: Epoch(1), to: cell("c1"), epoch: Epoch(3) };
        fleet.ok(DisasterCommand::Hold(raise));
        purge(&mut fleet, 2);
        let standby = report(None, copy(CopyKind::Standby, epoch, Some("c1")));

        settle(&mut fleet, &reports([("c1", report(None, None)), ("c2", report(None, None)), ("c3", standby)]));

        assert_eq!(home(&fleet).is_some(), is_kept, "a copy at epoch {epoch}");
    }
}

#[test]
fn deletion_follows_an_account_to_the_cell_with_the_later_epoch() {
    let mut fleet = recovering().with_account(1);
    fleet.ok(Command::BeginDeleteAccount { account: account(1) });

    settle(&mut fleet, &reports([("c1", report(None, None)), ("c2", report(Some(2), None))]));

    assert_eq!(home(&fleet), Some((cell("c2"), 2)));
}

#[test]
fn a_copy_with_a_later_epoch_wins_against_a_cell_that_still_serves_the_account() {
    let mut fleet = recovering().with_account(1);
    let standby = copy(CopyKind::Standby, 2, Some("c2"));
    settle(&mut fleet, &reports([("c1", report(Some(1), None)), ("c3", report(None, standby))]));
    assert_eq!(home(&fleet), Some((cell("c2"), 2)));
    assert_eq!(
        (record(&fleet, "c1").phase(), record(&fleet, "c3").phase()),
        (Some(Phase::Deposed), Some(Phase::Following))
    );
}

#[test]
fn an_incomplete_copy_is_not_offered_for_a_failover_and_an_unwanted_one_is_kept_if_it_may_be_the_last() {
    let mut fleet = recovering().with_account(1);
    let standby = |is_complete| {
        let held = copy(CopyKind::Standby, 1, Some("c1")).map(|held| HeldCopy { is_complete, ..held });
        reports([("c3", report(None, held))])
    };
    settle(&mut fleet, &standby(true));
    settle(&mut fleet, &standby(false));
    assert_eq!(record(&fleet, "c3").phase(), Some(Phase::Copying));
    fleet.ok(StandbyCommand::RemoveStandby { account: account(1), cell: cell("c3") });
    settle(&mut fleet, &standby(true));
    assert_eq!((record(&fleet, "c3").phase(), counts(&fleet)), (Some(Phase::Following), vec![1, 0, 1]));
}

#[test]
fn the_copy_that_a_move_left_is_not_taken_for_current_once_it_is_known_to_be_stale() {
    let mut fleet = recovering().with_account(1);
    let reports = reports([("c2", report(None, copy(CopyKind::Move, 1, None)))]);
    settle(&mut fleet, &reports);
    for state in [CopyState::Stale, CopyState::Unwanted] {
        let account = account(1);
        let cell = cell("c2");
        let began = Epoch(1);
        fleet.ok(MoveCommand::NoteCopy { account, cell, began, state, trouble: None });
        settle(&mut fleet, &reports);
        assert_eq!(record(&fleet, "c2").state, CopyState::Stale);
    }
}

#[test]
fn a_creation_that_has_succeeded_since_is_not_undone_and_a_forgotten_fence_is_found() {
    let mut fleet = recovering();
    let HeldAccount { display_name, email, limits, .. } = held(1);
    let candidates = vec![cell("c1")];
    fleet.ok(Command::CreateAccount(CreateAccount {
        account: account(1),
        display_name,
        email,
        candidates,
        key: key(1),
        limits,
    }));
    let plan = settle(&mut fleet, &reports([("c1", report(Some(1), copy(CopyKind::Fenced, 1, None)))]));
    let state = read::account(&fleet.store, account(1)).expect("readable").map(|known| known.state);
    assert_eq!((state, plan.fenced), (Some(AccountState::Active), vec![(cell("c1"), account(1), Epoch(1))]));
}

#[test]
fn standby_that_follows_another_cell_is_not_recorded_as_healthy() {
    for (source, has_trouble) in [("c1", false), ("c2", true)] {
        let mut fleet = recovering().with_account(1);
        let standby = report(None, copy(CopyKind::Standby, 1, Some(source)));

        settle(&mut fleet, &reports([("c1", report(Some(1), None)), ("c3", standby)]));

        assert_eq!(record(&fleet, "c3").trouble.is_some(), has_trouble, "it follows {source}");
    }
}
