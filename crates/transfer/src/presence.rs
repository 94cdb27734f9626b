//! The state of an account in one cell (its *presence*), and the orders (commands from the control plane) that change
//! it during a move. The state machine is pure.
//!
//! ```text
//!            Prepare          Activate             Fence
//!  Absent ───────────► Copy ───────────► Serving ◄────────► Fenced
//!     ▲                │  ▲                        Resume     │
//!     └─── Discard ────┘  └─────────── KeepAsCopy ────────────┘
//! ```
//!
//! Each order specifies an epoch of the account, and every move increases the epoch. Duplicate or delayed orders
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
pub enum PresenceOrder {
    /// The target starts a copy. It reuses the copy that was started at `kept_copy_epoch` if that exists, and otherwise
    /// starts empty.
    Prepare {
        #[serde(rename = "began")]
        start_epoch: Epoch,
        #[serde(rename = "keeps")]
        kept_copy_epoch: Option<Epoch>,
    },
    /// The source stops serving this epoch.
    Fence { epoch: Epoch },
    /// The source serves again, at this new epoch.
    Resume { epoch: Epoch },
    /// The target serves its copy at this new epoch.
    Activate {
        #[serde(rename = "began")]
        start_epoch: Epoch,
        epoch: Epoch,
    },
    /// The source, which is fenced at this epoch, no longer owns the account. Its data becomes a copy.
    #[serde(rename = "Keep")]
    KeepAsCopy { epoch: Epoch },
    /// Deletes this copy, or an earlier one.
    Discard {
        #[serde(rename = "began")]
        start_epoch: Epoch,
    },
}

impl AccountPresence {
    /// The presence after an order, which is unchanged if the order was already applied. `None` if the order is
    /// rejected.
    pub fn apply_order(self, order: PresenceOrder) -> Option<Self> {
        use AccountPresence::{Absent, Copy, Fenced, Serving};
        let unchanged_if = |is_done: bool| is_done.then_some(self);
        match (order, self) {
            (PresenceOrder::Prepare { start_epoch, .. }, Copy { start_epoch: current_epoch }) => {
                (current_epoch <= start_epoch).then_some(Copy { start_epoch })
            }
            // A cell that was never told the outcome of an earlier move is still fenced, and can be the target of a
            // later one.
            (PresenceOrder::Prepare { start_epoch, .. }, Absent { last_epoch } | Fenced { epoch: last_epoch }) => {
                (last_epoch < start_epoch).then_some(Copy { start_epoch })
            }
            (PresenceOrder::Prepare { .. }, Serving { .. }) => None,

            (PresenceOrder::Fence { epoch }, Serving { epoch: current_epoch } | Fenced { epoch: current_epoch }) => {
                (current_epoch == epoch).then_some(Fenced { epoch })
            }
            (PresenceOrder::Fence { .. }, Absent { .. } | Copy { .. }) => None,

            (PresenceOrder::Resume { epoch }, Serving { epoch: current_epoch } | Fenced { epoch: current_epoch }) => {
                Some(if current_epoch < epoch { Serving { epoch } } else { self })
            }
            // The account was deleted, so there is nothing to resume.
            (PresenceOrder::Resume { .. }, Absent { .. }) => Some(self),
            (PresenceOrder::Resume { .. }, Copy { .. }) => None,

            (PresenceOrder::Activate { start_epoch, epoch }, Copy { start_epoch: current_epoch }) => {
                (current_epoch == start_epoch).then_some(Serving { epoch })
            }
            (
                PresenceOrder::Activate { epoch, .. },
                Serving { epoch: current_epoch }
                | Fenced { epoch: current_epoch }
                | Absent { last_epoch: current_epoch },
            ) => unchanged_if(current_epoch >= epoch),

            (PresenceOrder::KeepAsCopy { epoch }, Fenced { epoch: current_epoch }) => {
                (current_epoch == epoch).then_some(Copy { start_epoch: epoch })
            }
            (
                PresenceOrder::KeepAsCopy { epoch },
                Copy { start_epoch: current_epoch } | Absent { last_epoch: current_epoch },
            ) => unchanged_if(current_epoch >= epoch),
            (PresenceOrder::KeepAsCopy { .. }, Serving { .. }) => None,

            (
                PresenceOrder::Discard { start_epoch },
                Copy { start_epoch: current_epoch } | Absent { last_epoch: current_epoch },
            ) if current_epoch <= start_epoch => Some(Absent { last_epoch: start_epoch }),
            (PresenceOrder::Discard { .. }, Absent { .. } | Serving { .. } | Fenced { .. } | Copy { .. }) => Some(self),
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
