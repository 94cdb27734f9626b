//! Golden bytes of tombstones and of the directory's hold (the state in which a recovered directory waits for cells),
//! which directory format 12 added. The labels in the golden file never change, so some are former names of types and
//! variants.

use super::{GoldenLines, sample_account_id, sample_cell_id, sample_key_id};
use crate::directory::{
    command::{DisasterRecoveryCommand, hold::HoldCommand, recovery::ImportedCell},
    record::{
        disaster_recovery::StoredTombstone,
        fleet::DirectoryHold,
        moves::{CopyRecord, StandbyPhase},
    },
};
use bulkhead_model::{
    ClaimId, Epoch, NodeId, Timestamp,
    api::control_plane::ResourceAmounts,
    tombstone::{DeletedResource, Tombstone},
};

#[test]
fn tombstone_and_hold_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let tombstone = |resource| Tombstone { account: sample_account_id(), resource, epoch: Epoch(2) };
    let bucket = DeletedResource::Bucket { name: "abc".into(), claim: ClaimId(7) };
    for (name, resource) in [
        ("Account", DeletedResource::Account),
        ("Key", DeletedResource::AccessKey(sample_key_id())),
        ("Bucket", bucket),
    ] {
        lines.add(
            &format!("Tombstone.{name}"),
            &StoredTombstone { tombstone: tombstone(resource), recorded_at: Timestamp(300) },
        );
    }

    lines.add("Hold", &DirectoryHold { awaited_cells: [sample_cell_id()].into() });
    lines.add_command(
        "AddTombstones",
        DisasterRecoveryCommand::AddTombstones(vec![tombstone(DeletedResource::Account)]),
    );
    let account = sample_account_id();
    let epoch = Epoch(2);
    let copy = CopyRecord::for_standby(Epoch(1), StandbyPhase::Following, None);

    let placeholder_cell = ImportedCell {
        cell: sample_cell_id(),
        blueprint: String::new(),
        blueprint_hash: String::new(),
        region: String::new(),
        capacity: ResourceAmounts::default(),
        nodes: Vec::new(),
        last_node_id: NodeId(9),
        created: Timestamp(300),
        is_certificate_waived: false,
    };

    for (name, command) in [
        ("AwaitCells", HoldCommand::SetAwaitedCells { awaited_cells: [sample_cell_id()].into() }),
        ("LiftHold", HoldCommand::LiftHold),
        ("RecordCell", HoldCommand::RecordCell(placeholder_cell)),
        (
            "RelocateAccount",
            HoldCommand::RelocateAccount { account, expected_epoch: Epoch(1), to: sample_cell_id(), epoch },
        ),
        ("RecordCopy", HoldCommand::RecordCopy { account, expected_epoch: Some(epoch), cell: sample_cell_id(), copy }),
    ] {
        lines.add_command(name, DisasterRecoveryCommand::Hold(command));
    }

    lines.assert_matches(include_str!("v12_recovery.txt"));
}
