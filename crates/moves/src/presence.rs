//! The state of an account in one cell (its *presence*), and the orders that change it. Pure.
//!
//! ```text
//!            Prepare          Activate             Fence
//!  Absent ───────────► Copy ───────────► Serving ◄────────► Fenced
//!     ▲                │  ▲                        Resume     │
//!     └─── Discard ────┘  └────────────── Keep ───────────────┘
//! ```
//!
//! Each order specifies an epoch of the account, and every move increases the epoch. Duplicate or delayed orders therefore have no effect.

use bulkhead_model::Epoch;
use serde::{Deserialize, Serialize};

/// Stored by cells: the format is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum Presence {
    /// Moves that began up to epoch `after` cannot bring the account here any more.
    #[error("the cell does not have the account")]
    Absent { after: Epoch },
    #[error("the cell serves the account at epoch {epoch}")]
    Serving { epoch: Epoch },
    /// The cell has all of the account, and neither reads nor writes it.
    #[error("the account is fenced at epoch {epoch}")]
    Fenced { epoch: Epoch },
    /// Only imports change the account. `began` is the account's epoch when the copy began, and tells it from earlier copies.
    #[error("the cell has a copy of the account, created at epoch {began}")]
    Copy { began: Epoch },
}

/// Sent through the logs of cells: the format is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Order {
    /// The target starts a copy. It reuses the copy `keeps` if that exists, and otherwise starts empty.
    Prepare { began: Epoch, keeps: Option<Epoch> },
    /// The source stops serving this epoch.
    Fence { epoch: Epoch },
    /// The source serves again, at this new epoch.
    Resume { epoch: Epoch },
    /// The target serves its copy at this new epoch.
    Activate { began: Epoch, epoch: Epoch },
    /// The source, fenced at this epoch, has lost the account. What it has is a copy from now on.
    Keep { epoch: Epoch },
    /// Deletes this copy, or an earlier one.
    Discard { began: Epoch },
}

impl Presence {
    /// The presence after an order, which is the same if the order was carried out before. `None` if the order is refused.
    pub fn after(self, order: Order) -> Option<Self> {
        use Presence::{Absent, Copy, Fenced, Serving};
        let unchanged_if = |is_done: bool| is_done.then_some(self);
        match (order, self) {
            (Order::Prepare { began, .. }, Copy { began: own }) => (own <= began).then_some(Copy { began }),
            // A source that missed the end of an earlier move is still fenced.
            (Order::Prepare { began, .. }, Absent { after: last } | Fenced { epoch: last }) => {
                (last < began).then_some(Copy { began })
            }
            (Order::Prepare { .. }, Serving { .. }) => None,

            (Order::Fence { epoch }, Serving { epoch: own } | Fenced { epoch: own }) => {
                (own == epoch).then_some(Fenced { epoch })
            }
            (Order::Fence { .. }, Absent { .. } | Copy { .. }) => None,

            (Order::Resume { epoch }, Serving { epoch: own } | Fenced { epoch: own }) => {
                Some(if own < epoch { Serving { epoch } } else { self })
            }
            // The account was deleted, so there is nothing to resume.
            (Order::Resume { .. }, Absent { .. }) => Some(self),
            (Order::Resume { .. }, Copy { .. }) => None,

            (Order::Activate { began, epoch }, Copy { began: own }) => (own == began).then_some(Serving { epoch }),
            (Order::Activate { epoch, .. }, Serving { epoch: own } | Fenced { epoch: own } | Absent { after: own }) => {
                unchanged_if(own >= epoch)
            }

            (Order::Keep { epoch }, Fenced { epoch: own }) => (own == epoch).then_some(Copy { began: epoch }),
            (Order::Keep { epoch }, Copy { began: own } | Absent { after: own }) => unchanged_if(own >= epoch),
            (Order::Keep { .. }, Serving { .. }) => None,

            (Order::Discard { began }, Copy { began: own } | Absent { after: own }) if own <= began => {
                Some(Absent { after: began })
            }
            (Order::Discard { .. }, Absent { .. } | Serving { .. } | Fenced { .. } | Copy { .. }) => Some(self),
        }
    }

    /// Whether the cell has rows of the account that it must not serve.
    pub fn is_withheld(self) -> bool {
        match self {
            Self::Fenced { .. } | Self::Copy { .. } => true,
            Self::Absent { .. } | Self::Serving { .. } => false,
        }
    }
}
