//! Tests of how the directory applies the commands of moves and drains, and how it reserves and releases capacity.

use crate::{
    directory::{
        command::{Command, CommandOutcome, DisasterRecoveryCommand, Rejection},
        read,
        record::moves::CopyState,
    },
    machine::tests::{DirectoryFixture, account_id, cell_id},
    transfers::{backups::command::BackupCommand, moves::command::MoveCommand},
};
use bulkhead_api::{BackupPoint, BackupRestore, CellState, RestoreKind, RestoreOutcome};
use bulkhead_model::{Epoch, Timestamp, api::control_plane::ResourceAmounts};
use bulkhead_transfer::{Move, MoveEvent, MoveStep};

pub const FINISH_EVENT: MoveEvent = MoveEvent::Finish { pause_ms: None };

pub fn fixture() -> DirectoryFixture {
    let mut fixture = DirectoryFixture::with_cells(&["c1", "c2", "c3"], 100).add_cells(&["small"], 1).with_account(1);
    fixture.caller = Some("ada".into());
    for name in ["c1", "c2", "c3", "small"] {
        fixture.certify(cell_id(name), "h1", "1", Timestamp(1 << 40)).expect("valid");
    }

    fixture
}

pub fn start_move(fixture: &mut DirectoryFixture, to: &str) -> CommandOutcome {
    let stored_usage = ResourceAmounts { bytes: 300, ..ResourceAmounts::default() };
    fixture.apply(MoveCommand::BeginMove {
        account: account_id(1),
        to: cell_id(to),
        observed_load: ResourceAmounts::default(),
        stored_usage,
    })
}

pub fn apply_move_events(
    fixture: &mut DirectoryFixture,
    expected_epoch: u64,
    events: impl IntoIterator<Item = MoveEvent>,
) -> Move {
    for event in events {
        let command = MoveCommand::AdvanceMove {
            account: account_id(1),
            expected_epoch: Epoch(expected_epoch),
            event,
            copy_retention_seconds: 60,
        };
        fixture.apply_ok(command);
    }

    crate::transfers::moves::read::latest_move(&fixture.store, account_id(1)).expect("readable").expect("begun").state
}

pub fn cell_and_epoch(fixture: &DirectoryFixture) -> (String, u64) {
    let record = read::account(&fixture.store, account_id(1)).expect("readable").expect("created");
    (record.cell.to_string(), record.epoch.0)
}

pub fn copy_state_in(fixture: &DirectoryFixture, name: &str) -> Option<CopyState> {
    read::moves::account_copy(&fixture.store, account_id(1), &cell_id(name)).expect("readable").map(|copy| copy.state)
}

fn delete_copy_record(fixture: &mut DirectoryFixture, name: &str, copy_epoch: u64) {
    fixture.apply_ok(MoveCommand::DeleteCopyRecord {
        account: account_id(1),
        cell: cell_id(name),
        copy_epoch: Epoch(copy_epoch),
    });
}

#[test]
fn only_switch_changes_account_cell_and_it_is_irreversible() {
    let mut fixture = fixture();
    start_move(&mut fixture, "c2").expect("the target has capacity");
    assert_eq!(
        apply_move_events(&mut fixture, 1, [MoveEvent::Switch, FINISH_EVENT]).step,
        MoveStep::Copying,
        "a switch is ignored before the fence"
    );

    apply_move_events(&mut fixture, 1, [MoveEvent::Fence]);
    assert_eq!(cell_and_epoch(&fixture), ("c1".into(), 1));
    let state = apply_move_events(&mut fixture, 1, [MoveEvent::Switch, MoveEvent::Abort { fatal_error: None }]);
    assert!(matches!(state.step, MoveStep::Switched { .. }), "{state:?}");
    assert_eq!(cell_and_epoch(&fixture), ("c2".into(), 2));
    apply_move_events(&mut fixture, 1, [FINISH_EVENT]);
    assert_eq!(
        (copy_state_in(&fixture, "c1"), fixture.cell_record("c1").account_count),
        (Some(CopyState::Following), 1)
    );
    delete_copy_record(&mut fixture, "c1", 1);
    assert_eq!((fixture.cell_record("c1").account_count, fixture.cell_record("c2").account_count), (0, 1));
}

#[test]
fn switch_after_aborted_cutover_is_ignored() {
    let mut fixture = fixture();
    start_move(&mut fixture, "c2").expect("the target has capacity");
    apply_move_events(&mut fixture, 1, [MoveEvent::Fence, MoveEvent::Abort { fatal_error: None }]);
    apply_move_events(&mut fixture, 3, [MoveEvent::Resumed, MoveEvent::Fence]);
    assert_eq!(
        apply_move_events(&mut fixture, 1, [MoveEvent::Switch]).step,
        MoveStep::Fencing,
        "the switch belongs to the first, aborted cutover"
    );

    assert_eq!(cell_and_epoch(&fixture), ("c1".into(), 3));
}

#[test]
fn abandoned_move_leaves_target_unchanged() {
    let mut fixture = fixture();
    let initial_cell = fixture.cell_record("c2");
    start_move(&mut fixture, "c2").expect("the target has capacity");
    assert_eq!(fixture.cell_record("c2").reserved.bytes, initial_cell.reserved.bytes + 300);
    apply_move_events(&mut fixture, 1, [MoveEvent::Abort { fatal_error: Some("cancelled".into()) }]);
    assert_eq!(
        apply_move_events(&mut fixture, 3, [MoveEvent::Resumed]).step,
        MoveStep::Failed { reason: "cancelled".into() }
    );
    assert_eq!(copy_state_in(&fixture, "c2"), Some(CopyState::Unwanted));
    delete_copy_record(&mut fixture, "c2", 1);
    assert_eq!(fixture.cell_record("c2"), initial_cell);
}

#[test]
fn account_being_deleted_is_not_switched() {
    let mut fixture = fixture();
    start_move(&mut fixture, "c2").expect("the target has capacity");
    fixture.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    let state = apply_move_events(&mut fixture, 1, [MoveEvent::Fence, MoveEvent::Switch]);
    assert_eq!(state.step, MoveStep::Resuming { fatal_error: Some("it is being deleted".into()) });
    assert_eq!(cell_and_epoch(&fixture).0, "c1");
}

#[test]
fn move_back_reuses_kept_copy_unless_account_moved_again() {
    let mut fixture = fixture();
    for (to, epoch, reused_copy_epoch) in [("c2", 1, None), ("c1", 2, Some(Epoch(1))), ("c3", 3, None), ("c2", 4, None)]
    {
        start_move(&mut fixture, to).expect("the target has capacity");
        assert_eq!(
            apply_move_events(&mut fixture, epoch, [MoveEvent::Fence, MoveEvent::Switch, FINISH_EVENT]).kept_copy_epoch,
            reused_copy_epoch,
            "to {to}"
        );
    }

    assert_eq!(["c1", "c2", "c3"].map(|name| fixture.cell_record(name).account_count), [1, 1, 1]);
}

#[test]
fn rejected_move_reports_reason() {
    let mut fixture = fixture();
    fixture.apply_ok(MoveCommand::BeginDrain { cell: cell_id("c3") });
    let rejection_reason = |fixture: &mut DirectoryFixture, to| match start_move(fixture, to) {
        Err(Rejection::CannotMove { reason, .. }) => reason,
        other => panic!("a move to {to}: {other:?}"),
    };

    assert_eq!(rejection_reason(&mut fixture, "c1"), "cell c1: the account is there already");
    assert_eq!(rejection_reason(&mut fixture, "c3"), "cell c3: it is being drained");
    assert!(rejection_reason(&mut fixture, "small").contains("accounts"));
    start_move(&mut fixture, "c2").expect("the target has capacity");
    start_move(&mut fixture, "c2").expect("starting the same move again succeeds");
    assert!(rejection_reason(&mut fixture, "small").starts_with("it is already moving to cell c2"));
    assert_eq!(fixture.cell_record("c2").account_count, 1);
}

#[test]
fn drain_finishes_when_last_copy_is_deleted() {
    let mut fixture = fixture();
    let end_drain = || MoveCommand::EndDrain { cell: cell_id("c1") };
    fixture.apply_ok(MoveCommand::BeginDrain { cell: cell_id("c1") });
    start_move(&mut fixture, "c2").expect("the target has capacity");
    apply_move_events(&mut fixture, 1, [MoveEvent::Fence, MoveEvent::Switch, FINISH_EVENT]);
    fixture.apply_ok(end_drain());
    assert!(matches!(fixture.cell_record("c1").state, CellState::Closed { .. }));
    delete_copy_record(&mut fixture, "c1", 1);
    fixture.apply_ok(end_drain());
    assert_eq!(fixture.cell_record("c1").state, CellState::Draining);
}

/// A restore that starts at the time `at`, from an empty backup of the account in c1.
pub fn new_restore(account_number: u64, kind: RestoreKind, at: Timestamp) -> BackupRestore {
    BackupRestore {
        account_id: account_id(account_number),
        backup_point: BackupPoint {
            at,
            chain: "c".into(),
            last_index_number: 0,
            cell: cell_id("c1"),
            objects: 0,
            bytes: 0,
            written_bytes: 0,
        },
        kind,
        skip_damaged: false,
        started_at: at,
        finished_at: None,
        outcome: RestoreOutcome::default(),
    }
}

fn fixture_draining_during_restore() -> DirectoryFixture {
    let mut fixture = fixture();
    let restore = new_restore(2, RestoreKind::Account { to: Some(cell_id("c2")) }, Timestamp(1));

    fixture.apply_ok(MoveCommand::BeginDrain { cell: cell_id("c2") });
    fixture.apply_ok(BackupCommand::BeginRestore { restore, destination: Some((cell_id("c2"), Epoch(1_001))) });
    fixture
}

#[test]
fn legacy_end_drain_command_ignores_running_restore() {
    let mut fixture = fixture_draining_during_restore();
    fixture.apply_ok(MoveCommand::EndDrain { cell: cell_id("c2") });
    assert_eq!(fixture.cell_record("c2").state, CellState::Draining);
}

#[test]
fn drain_does_not_finish_during_restore_into_cell() {
    let mut fixture = fixture_draining_during_restore();
    fixture.apply_ok(DisasterRecoveryCommand::FinishDrain { cell: cell_id("c2") });
    assert!(matches!(fixture.cell_record("c2").state, CellState::Closed { .. }));
    let record = read::backups::running_restore(&fixture.store, account_id(2)).expect("readable").expect("a restore");
    let BackupRestore { started_at, outcome, .. } = record.restore;
    fixture.apply_ok(BackupCommand::RecordRestoreProgress {
        account: account_id(2),
        started_at,
        outcome,
        is_final: true,
    });
    fixture.apply_ok(DisasterRecoveryCommand::FinishDrain { cell: cell_id("c2") });
    assert_eq!(fixture.cell_record("c2").state, CellState::Draining);
}
