//! The directory command that starts, advances and finishes a rotation.

use crate::directory::{
    command::DirectoryCommand,
    record::secrets::{Rotation, SecretHistory},
};
use serde::{Deserialize, Serialize};

/// Stores both records, unless they have changed since `history` was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateSecrets {
    pub history: SecretHistory,
    pub rotation: Option<Rotation>,
}

impl DirectoryCommand for UpdateSecrets {
    const TAG: Option<u32> = Some(77);

    fn name(&self) -> String {
        "UpdateSecrets".into()
    }
}
