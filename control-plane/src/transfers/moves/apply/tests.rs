//! Tests of how the directory decides moves and drains, and how it reserves and releases capacity.

use crate::{
    directory::{
        command::{Command, CommandOutcome, DisasterCommand, Rejection},
        read,
        record::{CertificateSummary, moves::CopyState},
    },
    machine::tests::{DirectoryFixture, account_id, cell_id},
    transfers::{backups::command::BackupCommand, moves::command::MoveCommand},
};
use bulkhead_api::{BackupPoint, BackupRestore, CellState, RestoreKind, RestoreOutcome};
use bulkhead_model::{Epoch, Timestamp, api::control_plane::ResourceAmounts};
use bulkhead_transfer::{Move, MoveEvent, MoveStep};

pub const FINISH: MoveEvent = MoveEvent::Finish { pause_ms: None };

pub fn fleet() -> DirectoryFixture {
    let mut fleet = DirectoryFixture::with_cells(&["c1", "c2", "c3"], 100).add_cells(&["small"], 1).with_account(1);
    fleet.caller = Some("ada".into());
    for name in ["c1", "c2", "c3", "small"] {
        let blueprint_hash = "h1".into();
        let build = "1".into();
        let digest = "d".into();
        let certificate_summary =
            CertificateSummary { blueprint_hash, build, digest, issued: Timestamp(0), expires: Timestamp(1 << 40) };
        fleet.apply_ok(Command::CertifyCell { cell: cell_id(name), certificate_summary, document: "{}".into() });
    }

    fleet
}

pub fn start_move(fleet: &mut DirectoryFixture, to: &str) -> CommandOutcome {
    let stored_usage = ResourceAmounts { bytes: 300, ..ResourceAmounts::default() };
    fleet.apply(MoveCommand::BeginMove {
        account: account_id(1),
        to: cell_id(to),
        observed_load: ResourceAmounts::default(),
        stored_usage,
    })
}

pub fn advance(fleet: &mut DirectoryFixture, expected_epoch: u64, events: impl IntoIterator<Item = MoveEvent>) -> Move {
    for event in events {
        let command = MoveCommand::AdvanceMove {
            account: account_id(1),
            expected_epoch: Epoch(expected_epoch),
            event,
            keep_seconds: 60,
        };
        fleet.apply_ok(command);
    }

    crate::transfers::moves::read::latest_move(&fleet.store, account_id(1)).expect("readable").expect("begun").state
}

pub fn cell_and_epoch(fleet: &DirectoryFixture) -> (String, u64) {
    let record = read::account(&fleet.store, account_id(1)).expect("readable").expect("created");
    (record.cell.to_string(), record.epoch.0)
}

pub fn copy_state_in(fleet: &DirectoryFixture, name: &str) -> Option<CopyState> {
    read::moves::account_copy(&fleet.store, account_id(1), &cell_id(name)).expect("readable").map(|copy| copy.state)
}

fn forget_copy(fleet: &mut DirectoryFixture, name: &str, copy_epoch: u64) {
    fleet.apply_ok(MoveCommand::ForgetCopy {
        account: account_id(1),
        cell: cell_id(name),
        copy_epoch: Epoch(copy_epoch),
    });
}

#[test]
fn only_switch_changes_account_cell_and_it_is_irreversible() {
    let mut fleet = fleet();
    start_move(&mut fleet, "c2").expect("the target has capacity");
    assert_eq!(
        advance(&mut fleet, 1, [MoveEvent::Switch, FINISH]).step,
        MoveStep::Copying,
        "a switch is ignored before the fence"
    );

    advance(&mut fleet, 1, [MoveEvent::Fence]);
    assert_eq!(cell_and_epoch(&fleet), ("c1".into(), 1));
    let state = advance(&mut fleet, 1, [MoveEvent::Switch, MoveEvent::Abort { fatal_error: None }]);
    assert!(matches!(state.step, MoveStep::Switched { .. }), "{state:?}");
    assert_eq!(cell_and_epoch(&fleet), ("c2".into(), 2));
    advance(&mut fleet, 1, [FINISH]);
    assert_eq!((copy_state_in(&fleet, "c1"), fleet.cell_record("c1").account_count), (Some(CopyState::Following), 1));
    forget_copy(&mut fleet, "c1", 1);
    assert_eq!((fleet.cell_record("c1").account_count, fleet.cell_record("c2").account_count), (0, 1));
}

#[test]
fn switch_after_aborted_cutover_is_ignored() {
    let mut fleet = fleet();
    start_move(&mut fleet, "c2").expect("the target has capacity");
    advance(&mut fleet, 1, [MoveEvent::Fence, MoveEvent::Abort { fatal_error: None }]);
    advance(&mut fleet, 3, [MoveEvent::Resumed, MoveEvent::Fence]);
    assert_eq!(
        advance(&mut fleet, 1, [MoveEvent::Switch]).step,
        MoveStep::Fencing,
        "the switch belongs to the first, aborted cutover"
    );

    assert_eq!(cell_and_epoch(&fleet), ("c1".into(), 3));
}

#[test]
fn abandoned_move_leaves_target_unchanged() {
    let mut fleet = fleet();
    let initial_cell = fleet.cell_record("c2");
    start_move(&mut fleet, "c2").expect("the target has capacity");
    assert_eq!(fleet.cell_record("c2").reserved.bytes, initial_cell.reserved.bytes + 300);
    advance(&mut fleet, 1, [MoveEvent::Abort { fatal_error: Some("cancelled".into()) }]);
    assert_eq!(advance(&mut fleet, 3, [MoveEvent::Resumed]).step, MoveStep::Failed { reason: "cancelled".into() });
    assert_eq!(copy_state_in(&fleet, "c2"), Some(CopyState::Unwanted));
    forget_copy(&mut fleet, "c2", 1);
    assert_eq!(fleet.cell_record("c2"), initial_cell);
}

#[test]
fn account_being_deleted_is_not_switched() {
    let mut fleet = fleet();
    start_move(&mut fleet, "c2").expect("the target has capacity");
    fleet.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    let state = advance(&mut fleet, 1, [MoveEvent::Fence, MoveEvent::Switch]);
    assert_eq!(state.step, MoveStep::Resuming { fatal_error: Some("it is being deleted".into()) });
    assert_eq!(cell_and_epoch(&fleet).0, "c1");
}

#[test]
fn move_back_reuses_kept_copy_unless_account_moved_again() {
    let mut fleet = fleet();
    for (to, epoch, reused_copy_epoch) in [("c2", 1, None), ("c1", 2, Some(Epoch(1))), ("c3", 3, None), ("c2", 4, None)]
    {
        start_move(&mut fleet, to).expect("the target has capacity");
        assert_eq!(
            advance(&mut fleet, epoch, [MoveEvent::Fence, MoveEvent::Switch, FINISH]).kept_copy,
            reused_copy_epoch,
            "to {to}"
        );
    }

    assert_eq!(["c1", "c2", "c3"].map(|name| fleet.cell_record(name).account_count), [1, 1, 1]);
}

#[test]
fn rejected_move_reports_reason() {
    let mut fleet = fleet();
    fleet.apply_ok(MoveCommand::BeginDrain { cell: cell_id("c3") });
    let reason = |fleet: &mut DirectoryFixture, to| match start_move(fleet, to) {
        Err(Rejection::CannotMove { reason, .. }) => reason,
        other => panic!("a move to {to}: {other:?}"),
    };

    assert_eq!(reason(&mut fleet, "c1"), "cell c1: the account is there already");
    assert_eq!(reason(&mut fleet, "c3"), "cell c3: it is being drained");
    assert!(reason(&mut fleet, "small").contains("accounts"));
    start_move(&mut fleet, "c2").expect("the target has capacity");
    start_move(&mut fleet, "c2").expect("starting the same move again succeeds");
    assert!(reason(&mut fleet, "small").starts_with("it is already moving to cell c2"));
    assert_eq!(fleet.cell_record("c2").account_count, 1);
}

#[test]
fn drain_finishes_when_last_copy_is_deleted() {
    let mut fleet = fleet();
    let end_drain = || MoveCommand::EndDrain { cell: cell_id("c1") };
    fleet.apply_ok(MoveCommand::BeginDrain { cell: cell_id("c1") });
    start_move(&mut fleet, "c2").expect("the target has capacity");
    advance(&mut fleet, 1, [MoveEvent::Fence, MoveEvent::Switch, FINISH]);
    fleet.apply_ok(end_drain());
    assert!(matches!(fleet.cell_record("c1").state, CellState::Closed { .. }));
    forget_copy(&mut fleet, "c1", 1);
    fleet.apply_ok(end_drain());
    assert_eq!(fleet.cell_record("c1").state, CellState::Draining);
}

fn fleet_draining_during_restore() -> DirectoryFixture {
    let mut fleet = fleet();
    let at = Timestamp(1);
    let restore = BackupRestore {
        account_id: account_id(2),
        point: BackupPoint {
            at,
            chain: "c".into(),
            last_index_number: 0,
            cell: cell_id("c1"),
            objects: 0,
            bytes: 0,
            written_bytes: 0,
        },
        kind: RestoreKind::Account { to: Some(cell_id("c2")) },
        skip_damaged: false,
        started_at: at,
        finished_at: None,
        outcome: RestoreOutcome::default(),
    };

    fleet.apply_ok(MoveCommand::BeginDrain { cell: cell_id("c2") });
    fleet.apply_ok(BackupCommand::BeginRestore { restore, destination: Some((cell_id("c2"), Epoch(1_001))) });
    fleet
}

#[test]
fn legacy_end_drain_command_ignores_running_restore() {
    let mut fleet = fleet_draining_during_restore();
    fleet.apply_ok(MoveCommand::EndDrain { cell: cell_id("c2") });
    assert_eq!(fleet.cell_record("c2").state, CellState::Draining);
}

#[test]
fn drain_does_not_finish_during_restore_into_cell() {
    let mut fleet = fleet_draining_during_restore();
    fleet.apply_ok(DisasterCommand::FinishDrain { cell: cell_id("c2") });
    assert!(matches!(fleet.cell_record("c2").state, CellState::Closed { .. }));
    let record = read::backups::running_restore(&fleet.store, account_id(2)).expect("readable").expect("a restore");
    let BackupRestore { started_at, outcome, .. } = record.restore;
    fleet.apply_ok(BackupCommand::NoteRestore { account: account_id(2), started_at, outcome, is_final: true });
    fleet.apply_ok(DisasterCommand::FinishDrain { cell: cell_id("c2") });
    assert_eq!(fleet.cell_record("c2").state, CellState::Draining);
}
