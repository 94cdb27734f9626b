//! The tombstones and the control plane's notes, which format 14 has added.

use super::Lines;
use crate::{
    command::{Command, Envelope},
    recovery::{FleetNotes, StoredTombstone},
};
use bulkhead_model::{
    AccountId, ClaimId, Epoch, Timestamp,
    tombstone::{Deleted, Tombstone},
};

#[test]
fn tombstones_and_notes_have_the_bytes_they_were_released_with() {
    let mut lines = Lines(Vec::new());
    let account = AccountId::new(123_456_789_012).expect("twelve digits");
    let what = Deleted::Bucket { name: "abc".into(), claim: ClaimId(7) };
    lines.add("Tombstone", &StoredTombstone(Tombstone { account, what, epoch: Epoch(2) }));
    lines.add("FleetNotes", &FleetNotes("n".into()));
    let command = Command::PutFleetNotes("n".into());
    lines.add(
        "Command.PutFleetNotes",
        &Envelope { time: Timestamp(1), request: None, routed: None, cause: None, command },
    );
    assert_eq!(lines.0, include_str!("v14_recovery.txt").lines().collect::<Vec<_>>());
}
