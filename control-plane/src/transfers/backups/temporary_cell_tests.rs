//! Tests that a temporary cell is never opened, and that the cell of a drill exists only as long as the drill.

use super::command::BackupCommand;
use crate::{
    directory::{
        command::{Command, placement::RequestCellForPurpose},
        read,
        record::placement::CellPurpose,
    },
    machine::tests::{DirectoryFixture, account_id, cell_id, node},
    transfers::moves::apply::tests::new_restore,
};
use bulkhead_api::{CellState, RestoreKind, RestoreOutcome};
use bulkhead_model::{Epoch, Timestamp, api::control_plane::ResourceAmounts};

const REMOVING: CellState = CellState::Dismantling { release_name: true };

fn request(name: &str, purpose: CellPurpose) -> RequestCellForPurpose {
    RequestCellForPurpose {
        cell: cell_id(name),
        blueprint: "temporary".into(),
        blueprint_hash: "h2".into(),
        region: "eu".into(),
        capacity: ResourceAmounts { accounts: 10, ..ResourceAmounts::default() },
        purpose,
    }
}

fn begin_drill(account: u64, name: &str) -> BackupCommand {
    let restore = new_restore(account, RestoreKind::Drill { to: Some(cell_id(name)) }, Timestamp(0));
    let cell = Box::new(request(name, CellPurpose::Drill));
    BackupCommand::BeginDrillInTemporaryCell { restore, copy_epoch: Epoch(1), cell }
}

fn finish_drill(fixture: &mut DirectoryFixture, account: u64) {
    let account = account_id(account);
    let record = read::backups::running_restore(&fixture.store, account).expect("readable").expect("running");
    let started_at = record.restore.started_at;
    let outcome = RestoreOutcome::default();
    fixture.apply_ok(BackupCommand::RecordRestoreProgress { account, started_at, outcome, is_final: true });
}

fn start_nodes(fixture: &mut DirectoryFixture, name: &str) {
    fixture.apply_ok(Command::SetCellNodes { cell: cell_id(name), nodes: vec![node()] });
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        fixture.advance_cell_state(name, to).expect("the transition is valid");
    }
}

#[test]
fn drill_cell_skips_certification_stays_out_of_service_and_is_removed_with_its_drill() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
    fixture.apply_ok(begin_drill(1, "d1"));
    start_nodes(&mut fixture, "d1");

    assert_eq!(fixture.cell_record("d1").state, CellState::Draining);
    assert!(fixture.advance_cell_state("d1", CellState::Active).is_err());
    assert!(fixture.create_account(2, &["d1"]).is_err());

    finish_drill(&mut fixture, 1);
    assert_eq!(fixture.cell_record("d1").state, REMOVING);
}

#[test]
fn second_drill_cell_is_rejected_until_the_first_is_removed() {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1).with_account(2);
    fixture.apply_ok(begin_drill(1, "d1"));
    finish_drill(&mut fixture, 1);
    assert!(fixture.apply(begin_drill(2, "d2")).is_err());

    fixture.apply_ok(Command::RemoveCellRecord { cell: cell_id("d1") });
    fixture.apply_ok(begin_drill(2, "d2"));
}

#[test]
fn trial_cell_is_removed_instead_of_opened_even_without_a_rollout() {
    let mut fixture = DirectoryFixture::default();
    fixture.apply_ok(request("t1", CellPurpose::Trial));
    start_nodes(&mut fixture, "t1");

    let expected_state_entered_at = fixture.cell_record("t1").state_entered_at;
    fixture.apply_ok(Command::WaiveCertificate { cell: cell_id("t1"), expected_state_entered_at });
    assert_eq!(fixture.cell_record("t1").state, REMOVING);
}
