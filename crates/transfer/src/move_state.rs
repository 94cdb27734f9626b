//! The pure state machine of an account's move between cells, as stored in the control plane's directory. A *fenced*
//! source has stopped serving the account.
//!
//! ```text
//!          Fence           Switch             Finish
//! Copying ───────► Fencing ───────► Switched ───────► Done
//!   ▲ │               │
//!   │ └─── Abort ─────┴─► Resuming ─┬─► Failed        never after Switch: the target may serve
//!   └──────────── Resumed ──────────┘
//! ```

use bulkhead_model::{CellId, ClaimId, Epoch};
use serde::{Deserialize, Serialize};

/// The state of one move. It is stored by the directory, so the format must not change.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Move {
    pub from: CellId,
    pub to: CellId,
    /// The account's epoch when the move started.
    #[serde(rename = "began")]
    pub start_epoch: Epoch,
    /// The epoch at which the source serves the account, or will resume serving it. The target gets the next epoch, so
    /// each aborted cutover increases this one by 2.
    pub epoch: Epoch,
    /// The start epoch of the copy that the target has kept from an earlier move, if this move continues from that
    /// copy.
    #[serde(rename = "keeps")]
    pub kept_copy_epoch: Option<Epoch>,
    pub step: MoveStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MoveStep {
    /// The source serves the account while the target's copy catches up.
    Copying,
    /// The cutover has started, and the source may already be fenced.
    Fencing,
    /// The account belongs to the target, which may not have been notified yet. `last_claim_id` is the last claim
    /// (numbered reservation) of a bucket name before the switch.
    Switched {
        #[serde(rename = "claims")]
        last_claim_id: ClaimId,
    },
    /// The account stays in the source, which may still be fenced. The move is retried unless `fatal_error` is set.
    Resuming {
        #[serde(rename = "gives_up")]
        fatal_error: Option<String>,
    },
    /// The move has succeeded. `pause_ms` is how long requests were paused, or `None` if another controller took over
    /// the move during the cutover.
    Done { pause_ms: Option<u64> },
    Failed {
        #[serde(rename = "why")]
        reason: String,
    },
}

/// An input to the state machine. It is written to the directory's Raft log, so the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MoveEvent {
    /// The source is about to be fenced.
    Fence,
    /// Commits the cutover: the source is fenced and the target matches it.
    Switch,
    /// Aborts the cutover, or the whole move if `fatal_error` is set.
    #[serde(rename = "Retreat")]
    Abort {
        #[serde(rename = "gives_up")]
        fatal_error: Option<String>,
    },
    /// The source serves again.
    Resumed,
    /// The target serves the account, and the source has been notified.
    Finish { pause_ms: Option<u64> },
}

impl Move {
    /// A move of an account that `from` serves at `epoch`.
    pub fn new(from: CellId, to: CellId, epoch: Epoch, kept_copy_epoch: Option<Epoch>) -> Self {
        Self { from, to, start_epoch: epoch, epoch, kept_copy_epoch, step: MoveStep::Copying }
    }

    /// Applies an event from a caller that last saw `observed_epoch`. Returns `None` if the event is stale or invalid.
    /// `last_claim_id` is the latest claim of a bucket name.
    pub fn apply_event(&self, observed_epoch: Epoch, event: MoveEvent, last_claim_id: ClaimId) -> Option<Self> {
        if observed_epoch != self.epoch {
            return None;
        }

        let mut epoch = self.epoch;
        let step = match (event, &self.step) {
            (MoveEvent::Fence, MoveStep::Copying) => MoveStep::Fencing,
            (MoveEvent::Switch, MoveStep::Fencing) => MoveStep::Switched { last_claim_id },
            (
                MoveEvent::Abort { fatal_error },
                MoveStep::Copying | MoveStep::Fencing | MoveStep::Resuming { fatal_error: None },
            ) => {
                epoch = Epoch(epoch.0 + 2);
                MoveStep::Resuming { fatal_error }
            }
            (MoveEvent::Resumed, MoveStep::Resuming { fatal_error: None }) => MoveStep::Copying,
            (MoveEvent::Resumed, MoveStep::Resuming { fatal_error: Some(reason) }) => {
                MoveStep::Failed { reason: reason.clone() }
            }
            (MoveEvent::Finish { pause_ms }, MoveStep::Switched { .. }) => MoveStep::Done { pause_ms },
            (
                MoveEvent::Fence
                | MoveEvent::Switch
                | MoveEvent::Abort { .. }
                | MoveEvent::Resumed
                | MoveEvent::Finish { .. },
                _,
            ) => {
                return None;
            }
        };

        Some(Self { epoch, step, ..self.clone() })
    }

    /// The cell that the account belongs to, and its epoch there.
    pub fn current_owner(&self) -> (&CellId, Epoch) {
        match self.step {
            MoveStep::Switched { .. } | MoveStep::Done { .. } => (&self.to, Epoch(self.epoch.0 + 1)),
            MoveStep::Copying | MoveStep::Fencing | MoveStep::Resuming { .. } | MoveStep::Failed { .. } => {
                (&self.from, self.epoch)
            }
        }
    }

    /// The cell and epoch to publish to routers, or `None` to keep the current route. After an abort, a source that was
    /// never fenced serves its old epoch until it is resumed, so the new epoch is published only after that.
    pub fn route_to_publish(&self) -> Option<(&CellId, Epoch)> {
        (!matches!(self.step, MoveStep::Resuming { .. })).then(|| self.current_owner())
    }

    pub fn is_finished(&self) -> bool {
        matches!(self.step, MoveStep::Done { .. } | MoveStep::Failed { .. })
    }

    /// The number of aborted cutovers.
    pub fn aborted_cutovers(&self) -> u64 {
        self.epoch.0.saturating_sub(self.start_epoch.0) / 2
    }
}
