//! The commands that delete a copy with a proof, and their refusal, which format 14 added.

use super::{Lines, account};
use crate::{
    command::{Command, Envelope, Outcome, Refusal},
    residence::MoveCommand,
};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_moves::{Order, call::Terms, discard::DiscardProof};

#[test]
fn proofs_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    let account = account();
    let epoch = Epoch(2);
    let forget = |proof| MoveCommand::ProvenForget { account, step: 1, proof };
    let order = Order::Discard { began: epoch };
    let terms = Terms::default();
    for (name, command) in [
        ("Provisional", MoveCommand::ProvenOrder { account, order, terms, proof: DiscardProof::Provisional }),
        ("Tombstone", forget(DiscardProof::Tombstone { epoch })),
        ("Verified", forget(DiscardProof::Verified { cell: "c1".parse().expect("a label"), epoch })),
        ("Released", forget(DiscardProof::Released)),
        ("BeginSeries", MoveCommand::BeginSeries { account, began: epoch }),
    ] {
        let envelope =
            Envelope { time: Timestamp(3), request: None, routed: None, cause: None, command: Command::Move(command) };
        lines.add(&format!("Command.{name}"), &envelope);
    }
    lines.add("Outcome.MayBeLastCopy", &Outcome::Err(Refusal::MayBeLastCopy));
    assert_eq!(lines.0, include_str!("v14_discards.txt").lines().collect::<Vec<_>>(), "now:\n{}\n", lines.0.join("\n"));
}
