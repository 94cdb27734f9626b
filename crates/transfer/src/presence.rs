//! The state of an account in one cell (its *presence*), and the commands from the control plane that change it during
//! a move. The state machine performs no I/O.
//!
//! ```text
//!            Prepare          Activate             Fence
//!  Absent ───────────► Copy ───────────► Serving ◄────────► Fenced
//!     ▲                │  ▲                        Resume     │
//!     └─── Discard ────┘  └─────────── KeepAsCopy ────────────┘
//! ```
//!
//! Each command specifies an epoch of the account, and every move increases the epoch. Duplicate or delayed commands
//! therefore have no effect.

use bulkhead_model::Epoch;
use serde::{Deserialize, Serialize};

/// The state of an account in one cell. It is stored by cells, so the format must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum AccountPresence {
    /// The cell does not have the account. Moves that started at or before epoch `last_epoch` can no longer bring it to
    /// this cell.
    #[error("the cell does not have the account")]
    Absent {
        #[serde(rename = "after")]
        last_epoch: Epoch,
    },
    #[error("the cell serves the account at epoch {epoch}")]
    Serving { epoch: Epoch },
    /// The cell has all of the account's data, but serves neither reads nor writes.
    #[error("the account is fenced at epoch {epoch}")]
    Fenced { epoch: Epoch },
    /// The cell has a copy that only imports can change. `start_epoch` is the account's epoch when the copy was
    /// started, and distinguishes it from earlier copies.
    #[error("the cell has a copy of the account, created at epoch {start_epoch}")]
    Copy {
        #[serde(rename = "began")]
        start_epoch: Epoch,
    },
}

/// A command that changes an account's presence. It is written to the Raft logs of cells, so the format is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PresenceCommand {
    /// The target starts a copy. It reuses the copy that was started at `kept_copy_epoch` if that exists, and otherwise
    /// starts empty.
    Prepare { start_epoch: Epoch, kept_copy_epoch: Option<Epoch> },
    /// The source stops serving the account at this epoch.
    Fence { epoch: Epoch },
    /// The source serves again, at this new epoch.
    Resume { epoch: Epoch },
    /// The target starts to serve the account from its copy, at this new epoch.
    Activate { start_epoch: Epoch, epoch: Epoch },
    /// The source, which is fenced at this epoch, no longer owns the account. Its data becomes a copy.
    KeepAsCopy { epoch: Epoch },
    /// Deletes the copy that was started at `start_epoch` or earlier.
    Discard { start_epoch: Epoch },
}

impl AccountPresence {
    /// The presence after a command, which is unchanged if the command was already applied. `None` if the command is
    /// rejected.
    pub fn apply_command(self, command: PresenceCommand) -> Option<Self> {
        use AccountPresence::{Absent, Copy, Fenced, Serving};
        let unchanged_if = |is_already_applied: bool| is_already_applied.then_some(self);
        match (command, self) {
            (PresenceCommand::Prepare { start_epoch, .. }, Copy { start_epoch: current_epoch }) => {
                (current_epoch <= start_epoch).then_some(Copy { start_epoch })
            }
            // A cell that was never told the outcome of an earlier move is still fenced, and can be the target of a
            // later one.
            (PresenceCommand::Prepare { start_epoch, .. }, Absent { last_epoch } | Fenced { epoch: last_epoch }) => {
                (last_epoch < start_epoch).then_some(Copy { start_epoch })
            }
            (PresenceCommand::Prepare { .. }, Serving { .. }) => None,

            (PresenceCommand::Fence { epoch }, Serving { epoch: current_epoch } | Fenced { epoch: current_epoch }) => {
                (current_epoch == epoch).then_some(Fenced { epoch })
            }
            (PresenceCommand::Fence { .. }, Absent { .. } | Copy { .. }) => None,

            (PresenceCommand::Resume { epoch }, Serving { epoch: current_epoch } | Fenced { epoch: current_epoch }) => {
                Some(if current_epoch < epoch { Serving { epoch } } else { self })
            }
            // The account was deleted, so there is nothing to resume.
            (PresenceCommand::Resume { .. }, Absent { .. }) => Some(self),
            (PresenceCommand::Resume { .. }, Copy { .. }) => None,

            (PresenceCommand::Activate { start_epoch, epoch }, Copy { start_epoch: current_epoch }) => {
                (current_epoch == start_epoch).then_some(Serving { epoch })
            }
            (
                PresenceCommand::Activate { epoch, .. },
                Serving { epoch: current_epoch }
                | Fenced { epoch: current_epoch }
                | Absent { last_epoch: current_epoch },
            ) => unchanged_if(current_epoch >= epoch),

            (PresenceCommand::KeepAsCopy { epoch }, Fenced { epoch: current_epoch }) => {
                (current_epoch == epoch).then_some(Copy { start_epoch: epoch })
            }
            (
                PresenceCommand::KeepAsCopy { epoch },
                Copy { start_epoch: current_epoch } | Absent { last_epoch: current_epoch },
            ) => unchanged_if(current_epoch >= epoch),
            (PresenceCommand::KeepAsCopy { .. }, Serving { .. }) => None,

            (
                PresenceCommand::Discard { start_epoch },
                Copy { start_epoch: current_epoch } | Absent { last_epoch: current_epoch },
            ) if current_epoch <= start_epoch => Some(Absent { last_epoch: start_epoch }),
            (PresenceCommand::Discard { .. }, Absent { .. } | Serving { .. } | Fenced { .. } | Copy { .. }) => {
                Some(self)
            }
        }
    }

    /// Whether the cell has rows of the account that it must not serve.
    pub fn is_stored_but_not_served(self) -> bool {
        match self {
            Self::Fenced { .. } | Self::Copy { .. } => true,
            Self::Absent { .. } | Self::Serving { .. } => false,
        }
    }
}
