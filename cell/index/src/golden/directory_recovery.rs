//! Golden tests for tombstones and for the fleet's recovery notes: text that the control plane stores in a cell to
//! rebuild its directory. Format 14 added both.

use super::GoldenLines;
use crate::{
    command::{Command, CommandEnvelope},
    directory_recovery::{DirectoryRecoveryNotes, StoredTombstone},
};
use bulkhead_model::{
    AccountId, ClaimId, Epoch, Timestamp,
    tombstone::{DeletedResource, Tombstone},
};

#[test]
fn tombstones_and_recovery_notes_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let account = AccountId::new(123_456_789_012).expect("a valid account id");
    let resource = DeletedResource::Bucket { name: "abc".into(), claim: ClaimId(7) };
    lines.add("Tombstone", &StoredTombstone(Tombstone { account, resource, epoch: Epoch(2) }));
    lines.add("FleetNotes", &DirectoryRecoveryNotes("n".into()));

    let command = Command::PutFleetRecoveryNotes("n".into());
    lines.add("Command.PutFleetNotes", &CommandEnvelope::new(Timestamp(1), command));
    lines.assert_matches(include_str!("v14_recovery.txt"));
}
