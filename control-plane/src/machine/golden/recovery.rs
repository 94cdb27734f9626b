//! Golden bytes of the tombstones and the hold of a recovery, which version 12 added.

use super::{Lines, account, cell, key};
use crate::directory::{
    command::{DisasterCommand, Envelope, hold::HoldCommand, recovery::AdoptedCell},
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
    let envelope = |command| Envelope { time: Timestamp(300), command, who: Some("ci".into()) };
    lines.add("Command.AddTombstones", &envelope(DisasterCommand::AddTombstones(vec![tombstone(Deleted::Account)])));
    let (account, epoch, copy) = (account(), Epoch(2), CopyRecord::of_standby(Epoch(1), Phase::Following, None));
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
        lines.add(&format!("Command.{name}"), &envelope(DisasterCommand::Hold(command)));
    }
    let pinned: Vec<_> = include_str!("v12_recovery.txt").lines().collect();
    assert_eq!(lines.0, pinned, "now:\n{}\n", lines.0.join("\n"));
}
