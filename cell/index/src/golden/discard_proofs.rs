//! Golden tests for the commands that delete an account's copy given proof that this is safe, and for their rejection.
//! Format 14 added them. The labels must match the golden file, so some differ from the names of the commands.

use super::{GoldenLines, account};
use crate::{
    command::{Command, CommandEnvelope, Outcome, Rejection},
    move_state::MoveCommand,
};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_transfer::{PresenceCommand, call::PresenceCommandParams, copy_deletion::DiscardProof};

#[test]
fn discard_proofs_match_golden_bytes() {
    let mut lines = GoldenLines::default();
    let account = account();
    let epoch = Epoch(2);
    let delete_copy = |proof| MoveCommand::DeleteCopy { account, expected_import_step: 1, proof };
    let presence_command = PresenceCommand::Discard { start_epoch: epoch };
    let parameters = PresenceCommandParams::default();

    for (name, command) in [
        (
            "Provisional",
            MoveCommand::ChangePresence {
                account,
                presence_command,
                parameters,
                proof: DiscardProof::IncompleteOrRestored,
            },
        ),
        ("Tombstone", delete_copy(DiscardProof::Tombstone { epoch })),
        ("Verified", delete_copy(DiscardProof::Verified { cell: "c1".parse().expect("a valid cell id"), epoch })),
        ("Released", delete_copy(DiscardProof::ReleasedByAdmin)),
        ("BeginSeries", MoveCommand::StartImportSession { account, copy_start_epoch: epoch }),
    ] {
        let envelope = CommandEnvelope::new(Timestamp(3), Command::Move(command));
        lines.add(&format!("Command.{name}"), &envelope);
    }

    lines.add("Outcome.MayBeLastCopy", &Outcome::Err(Rejection::MayBeLastCopy));
    lines.assert_matches(include_str!("v14_discards.txt"));
}
