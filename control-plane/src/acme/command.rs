//! Directory commands for ACME certificates. Their stored formats must not change.

use crate::directory::{command::DirectoryCommand, format::V12};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcmeCommand {
    /// Stores the encrypted state `sealed` if the current state equals `expected`. Idempotent.
    ReplaceAcmeState {
        id: String,
        #[serde(rename = "seen")]
        expected: Option<String>,
        sealed: String,
    },
}

impl DirectoryCommand for AcmeCommand {
    const TAG: Option<u32> = Some(65);

    fn version(&self) -> u8 {
        V12
    }
}
