//! Golden bytes of tombstones and of the recovery hold (the state in which a recovered directory waits for cells),
//! which version 12 added.

use super::{GoldenLines, account, cell, key};
use crate::directory::{
    command::{DisasterCommand, hold::HoldCommand, recovery::AdoptedCell},
    record::{
        deleted_or_lost::StoredTombstone,
        fleet::Hold,
        moves::{CopyRecord, StandbyPhase},
    },
};
use bulkhead_model::{
    ClaimId, Epoch, NodeId, Timestamp,
    api::control_plane::Stats,
    tombstone::{DeletedResource, Tombstone},
};

#[test]
fn tombstone_and_hold_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let tombstone = |resource| Tombstone { account: account(), resource, epoch: Epoch(2) };
    let bucket = DeletedResource::Bucket { name: "abc".into(), claim: ClaimId(7) };
    for (name, resource) in
        [("Account", DeletedResource::Account), ("Key", DeletedResource::Key(key())), ("Bucket", bucket)]
    {
        lines.add(
            &format!("Tombstone.{name}"),
            &StoredTombstone { tombstone: tombstone(resource), recorded_at: Timestamp(300) },
        );
    }

    lines.add("Hold", &Hold { awaited_cells: [cell()].into() });
    lines.add_command("AddTombstones", DisasterCommand::AddTombstones(vec![tombstone(DeletedResource::Account)]));
    let account = account();
    let epoch = Epoch(2);
    let copy = CopyRecord::for_standby(Epoch(1), StandbyPhase::Following, None);

    let placeholder = AdoptedCell {
        cell: cell(),
        blueprint: String::new(),
        blueprint_hash: String::new(),
        region: String::new(),
        capacity: Stats::default(),
        nodes: Vec::new(),
        last_node: NodeId(9),
        created: Timestamp(300),
        waived: false,
    };

    for (name, command) in [
        ("AwaitCells", HoldCommand::AwaitCells { awaited_cells: [cell()].into() }),
        ("LiftHold", HoldCommand::LiftHold),
        ("RecordCell", HoldCommand::RecordCell(placeholder)),
        ("RelocateAccount", HoldCommand::RelocateAccount { account, expected_epoch: Epoch(1), to: cell(), epoch }),
        ("RecordCopy", HoldCommand::RecordCopy { account, expected_epoch: Some(epoch), cell: cell(), copy }),
    ] {
        lines.add_command(name, DisasterCommand::Hold(command));
    }

    lines.assert_matches(include_str!("v12_recovery.txt"));
}
