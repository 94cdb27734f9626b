//! Tests of how the directory decides moves and drains, and how it reserves and releases capacity.

use crate::{
    directory::{
        command::{Command, DisasterCommand, Outcome, Refusal},
        read,
        record::{Certified, moves::CopyState},
    },
    machine::tests::{Fleet, account, cell},
    transfers::{backups::command::BackupCommand, moves::command::MoveCommand},
};
use bulkhead_api::{BackupPoint, BackupRestore, CellState, RestoreOutcome, Restored};
use bulkhead_model::{Epoch, Timestamp, api::control_plane::Figures};
use bulkhead_moves::{Event, Move, Step};

pub const FINISH: Event = Event::Finish { pause_ms: None };

pub fn fleet() -> Fleet {
    let mut fleet = Fleet::with_cells(&["c1", "c2", "c3"], 100).and_cells(&["small"], 1).with_account(1);
    fleet.who = Some("ada".into());
    for name in ["c1", "c2", "c3", "small"] {
        let blueprint_hash = "h1".into();
        let build = "1".into();
        let digest = "d".into();
        let certified = Certified { blueprint_hash, build, digest, issued: Timestamp(0), expires: Timestamp(1 << 40) };
        fleet.ok(Command::CertifyCell { cell: cell(name), certified, document: "{}".into() });
    }
    fleet
}

pub fn begin(fleet: &mut Fleet, to: &str) -> Outcome {
    let holds = Figures { bytes: 300, ..Figures::default() };
    fleet.apply(MoveCommand::BeginMove { account: account(1), to: cell(to), seen: Figures::default(), holds })
}

pub fn advance(fleet: &mut Fleet, seen: u64, events: impl IntoIterator<Item = Event>) -> Move {
    for event in events {
        let command = MoveCommand::AdvanceMove { account: account(1), seen: Epoch(seen), event, keep_seconds: 60 };
        fleet.ok(command);
    }
    crate::transfers::moves::read::latest(&fleet.store, account(1)).expect("readable").expect("begun").state
}

pub fn home(fleet: &Fleet) -> (String, u64) {
    let known = read::account(&fleet.store, account(1)).expect("readable").expect("created");
    (known.cell.to_string(), known.epoch.0)
}

pub fn copy_in(fleet: &Fleet, name: &str) -> Option<CopyState> {
    read::moves::copy(&fleet.store, account(1), &cell(name)).expect("readable").map(|copy| copy.state)
}

fn forget_copy(fleet: &mut Fleet, name: &str, began: u64) {
    fleet.ok(MoveCommand::ForgetCopy { account: account(1), cell: cell(name), began: Epoch(began) });
}

#[test]
fn only_the_switch_changes_the_home_of_an_account_and_nothing_takes_it_back() {
    let mut fleet = fleet();
    begin(&mut fleet, "c2").expect("there is room");
    assert_eq!(advance(&mut fleet, 1, [Event::Switch, FINISH]).step, Step::Copying, "not before the fence");
    advance(&mut fleet, 1, [Event::Fence]);
    assert_eq!(home(&fleet), ("c1".into(), 1));
    let state = advance(&mut fleet, 1, [Event::Switch, Event::Retreat { gives_up: None }]);
    assert!(matches!(state.step, Step::Switched { .. }), "{state:?}");
    assert_eq!(home(&fleet), ("c2".into(), 2));
    advance(&mut fleet, 1, [FINISH]);
    assert_eq!((copy_in(&fleet, "c1"), fleet.cell("c1").accounts), (Some(CopyState::Following), 1));
    forget_copy(&mut fleet, "c1", 1);
    assert_eq!((fleet.cell("c1").accounts, fleet.cell("c2").accounts), (0, 1));
}

#[test]
fn a_switch_that_comes_after_a_retreat_does_nothing() {
    let mut fleet = fleet();
    begin(&mut fleet, "c2").expect("there is room");
    advance(&mut fleet, 1, [Event::Fence, Event::Retreat { gives_up: None }]);
    advance(&mut fleet, 3, [Event::Resumed, Event::Fence]);
    assert_eq!(advance(&mut fleet, 1, [Event::Switch]).step, Step::Fencing, "its proof was of the first fence");
    assert_eq!(home(&fleet), ("c1".into(), 3));
}

#[test]
fn a_move_that_is_given_up_leaves_the_target_as_it_was() {
    let mut fleet = fleet();
    let before = fleet.cell("c2");
    begin(&mut fleet, "c2").expect("there is room");
    assert_eq!(fleet.cell("c2").reserved.bytes, before.reserved.bytes + 300);
    advance(&mut fleet, 1, [Event::Retreat { gives_up: Some("cancelled".into()) }]);
    assert_eq!(advance(&mut fleet, 3, [Event::Resumed]).step, Step::Failed { why: "cancelled".into() });
    assert_eq!(copy_in(&fleet, "c2"), Some(CopyState::Unwanted));
    forget_copy(&mut fleet, "c2", 1);
    assert_eq!(fleet.cell("c2"), before);
}

#[test]
fn an_account_that_is_being_deleted_is_not_switched() {
    let mut fleet = fleet();
    begin(&mut fleet, "c2").expect("there is room");
    fleet.ok(Command::BeginDeleteAccount { account: account(1) });
    let state = advance(&mut fleet, 1, [Event::Fence, Event::Switch]);
    assert_eq!(state.step, Step::Resuming { gives_up: Some("it is being deleted".into()) });
    assert_eq!(home(&fleet).0, "c1");
}

#[test]
fn a_move_back_goes_on_from_the_kept_copy_unless_the_account_has_moved_on() {
    let mut fleet = fleet();
    for (to, epoch, keeps) in [("c2", 1, None), ("c1", 2, Some(Epoch(1))), ("c3", 3, None), ("c2", 4, None)] {
        begin(&mut fleet, to).expect("there is room");
        assert_eq!(advance(&mut fleet, epoch, [Event::Fence, Event::Switch, FINISH]).keeps, keeps, "to {to}");
    }
    assert_eq!(["c1", "c2", "c3"].map(|name| fleet.cell(name).accounts), [1, 1, 1]);
}

#[test]
fn a_move_is_refused_with_the_reason() {
    let mut fleet = fleet();
    fleet.ok(MoveCommand::BeginDrain { cell: cell("c3") });
    let why = |fleet: &mut Fleet, to| match begin(fleet, to) {
        Err(Refusal::CannotMove { why, .. }) => why,
        other => panic!("a move to {to}: {other:?}"),
    };
    assert_eq!(why(&mut fleet, "c1"), "cell c1: the account is there already");
    assert_eq!(why(&mut fleet, "c3"), "cell c3: it is being drained");
    assert!(why(&mut fleet, "small").contains("accounts"));
    begin(&mut fleet, "c2").expect("there is room");
    begin(&mut fleet, "c2").expect("it may be repeated");
    assert!(why(&mut fleet, "small").starts_with("it is already moving to cell c2"));
    assert_eq!(fleet.cell("c2").accounts, 1);
}

#[test]
fn a_drain_ends_when_the_last_copy_is_gone() {
    let mut fleet = fleet();
    let end = || MoveCommand::EndDrain { cell: cell("c1") };
    fleet.ok(MoveCommand::BeginDrain { cell: cell("c1") });
    begin(&mut fleet, "c2").expect("there is room");
    advance(&mut fleet, 1, [Event::Fence, Event::Switch, FINISH]);
    fleet.ok(end());
    assert!(matches!(fleet.cell("c1").state, CellState::Closed { .. }));
    forget_copy(&mut fleet, "c1", 1);
    fleet.ok(end());
    assert_eq!(fleet.cell("c1").state, CellState::Draining);
}

fn draining_during_a_restore() -> Fleet {
    let mut fleet = fleet();
    let at = Timestamp(1);
    let restore = BackupRestore {
        account_id: account(2),
        point: BackupPoint { at, chain: "c".into(), index: 0, cell: cell("c1"), objects: 0, bytes: 0, written: 0 },
        what: Restored::Account { to: Some(cell("c2")) },
        skip_damaged: false,
        began: at,
        ended: None,
        outcome: RestoreOutcome::default(),
    };
    fleet.ok(MoveCommand::BeginDrain { cell: cell("c2") });
    fleet.ok(BackupCommand::BeginRestore { restore, copy: Some((cell("c2"), Epoch(1_001))) });
    fleet
}

#[test]
fn the_older_command_ends_a_drain_during_a_restore_as_older_builds_do() {
    let mut fleet = draining_during_a_restore();
    fleet.ok(MoveCommand::EndDrain { cell: cell("c2") });
    assert_eq!(fleet.cell("c2").state, CellState::Draining);
}

#[test]
fn a_drain_does_not_end_while_a_restore_is_filling_the_cell() {
    let mut fleet = draining_during_a_restore();
    fleet.ok(DisasterCommand::FinishDrain { cell: cell("c2") });
    assert!(matches!(fleet.cell("c2").state, CellState::Closed { .. }));
    let running = read::backups::restoring(&fleet.store, account(2)).expect("readable").expect("a restore");
    let BackupRestore { began, outcome, .. } = running.restore;
    fleet.ok(BackupCommand::NoteRestore { account: account(2), began, outcome, ends: true });
    fleet.ok(DisasterCommand::FinishDrain { cell: cell("c2") });
    assert_eq!(fleet.cell("c2").state, CellState::Draining);
}
