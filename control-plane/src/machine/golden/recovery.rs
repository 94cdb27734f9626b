//! Golden bytes of the tombstones and the hold of a recovery, which version 12 added.

use super::{Lines, account, cell, key};
use crate::directory::{
    command::{DisasterCommand, hold::HoldCommand, recovery::AdoptedCell},
    record::{
        fleet::Hold,
        gone::StoredTombstone,
        moves::{CopyRecord, Phase},
    },
};
use bulkhead_model::{
    ClaimId, Epoch, NodeId, Timestamp,
    api::control_plane::Figures,
    tombstone::{Deleted, Tombstone},
};

#[test]
fn tombstones_and_holds_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    let tombstone = |what| Tombstone { account: account(), what, epoch: Epoch(2) };
    let bucket = Deleted::Bucket { name: "abc".into(), claim: ClaimId(7) };
    for (name, what) in [("Account", Deleted::Account), ("Key", Deleted::Key(key())), ("Bucket", bucket)] {
        lines.add(&format!("Tombstone.{name}"), &StoredTombstone { tombstone: tombstone(what), at: Timestamp(300) });
    }
    lines.add("Hold", &Hold { unheard: [cell()].into() });
    lines.command("AddTombstones", DisasterCommand::AddTombstones(vec![tombstone(Deleted::Account)]));
    let account = account();
    let epoch = Epoch(2);
    let copy = CopyRecord::of_standby(Epoch(1), Phase::Following, None);
    let placeholder = AdoptedCell {
        cell: cell(),
        blueprint: String::new(),
        blueprint_hash: String::new(),
        region: String::new(),
        capacity: Figures::default(),
        nodes: Vec::new(),
        last_node: NodeId(9),
        created: Timestamp(300),
        waived: false,
    };
    for (name, command) in [
        ("AwaitCells", HoldCommand::AwaitCells { unheard: [cell()].into() }),
        ("LiftHold", HoldCommand::LiftHold),
        ("RecordCell", HoldCommand::RecordCell(placeholder)),
        ("RelocateAccount", HoldCommand::RelocateAccount { account, seen: Epoch(1), to: cell(), epoch }),
        ("RecordCopy", HoldCommand::RecordCopy { account, seen: Some(epoch), cell: cell(), copy }),
    ] {
        lines.command(name, DisasterCommand::Hold(command));
    }
    lines.assert_pinned(include_str!("v12_recovery.txt"));
}
