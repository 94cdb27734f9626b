//! Directory commands for ACME certificates. Their stored formats must not change.

use crate::directory::command::DirectoryCommand;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcmeCommand {
    /// Stores `encrypted_state` under `id` if the current state equals `expected`. Idempotent.
    ReplaceAcmeState { id: String, expected: Option<String>, encrypted_state: String },
}

impl DirectoryCommand for AcmeCommand {
    const TAG: Option<u32> = Some(65);
}
