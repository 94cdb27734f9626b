//! Golden test for the record of the cell's private key, which format 14 added.

use super::GoldenLines;
use crate::{
    command::{Command, CommandEnvelope},
    move_state::{MoveCommand, TransferPrivateKey},
};
use bulkhead_model::Timestamp;

#[test]
fn private_key_matches_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let key = TransferPrivateKey(vec![7]);
    lines.add("PrivateKey", &key);
    let command = Command::Move(MoveCommand::CreateTransferPrivateKey(key));
    lines.add("Command", &CommandEnvelope::new(Timestamp(1), command));
    lines.assert_matches("PrivateKey 0e0107\nCommand 0e010000270a0107");
}
