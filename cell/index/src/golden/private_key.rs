//! The cell's private key, which format 14 has added.

use super::Lines;
use crate::{
    command::{Command, Envelope},
    residence::{MoveCommand, PrivateKey},
};
use bulkhead_model::Timestamp;

#[test]
fn the_private_key_has_the_bytes_it_was_released_with() {
    let mut lines = Lines(Vec::new());
    let key = PrivateKey(vec![7]);
    lines.add("PrivateKey", &key);
    let command = Command::Move(MoveCommand::CreatePrivateKey(key));
    lines.add("Command", &Envelope { time: Timestamp(1), request: None, routed: None, cause: None, command });
    assert_eq!(lines.0, ["PrivateKey 0e0107", "Command 0e010000270a0107"]);
}
