//! The state machine of a move, as stored in the directory. Pure.
//!
//! ```text
//!          Fence           Switch             Finish
//! Copying ───────► Fencing ───────► Switched ───────► Done
//!   ▲ │               │
//!   │ └── Retreat ────┴─► Resuming ─┬─► Failed        never after Switch: the target may serve
//!   └──────────── Resumed ──────────┘
//! ```

use bulkhead_model::{CellId, ClaimId, Epoch};
use serde::{Deserialize, Serialize};

/// Stored by the directory: the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Move {
    pub from: CellId,
    pub to: CellId,
    /// The account's epoch when the move began.
    pub began: Epoch,
    /// The epoch at which the source serves, or is to serve again. The target gets the next one.
    pub epoch: Epoch,
    /// The copy that the target has kept from an earlier move, and from which this one continues.
    pub keeps: Option<Epoch>,
    pub step: Step,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Step {
    /// The source serves, and the target catches up.
    Copying,
    /// The source may be fenced.
    Fencing,
    /// The account belongs to the target, which may not know that yet. `claims` is the last claim on a bucket name before that.
    Switched {
        claims: ClaimId,
    },
    /// The account stays in the source, which may still be fenced. The move is retried unless `gives_up` is set.
    Resuming {
        gives_up: Option<String>,
    },
    /// `pause_ms` is unknown if the mover changed during the cutover.
    Done {
        pause_ms: Option<u64>,
    },
    Failed {
        why: String,
    },
}

/// Sent through the directory's log: the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Event {
    /// The source is about to be fenced.
    Fence,
    /// Commits the cutover: the source is fenced and the target matches it.
    Switch,
    /// Aborts the cutover, or the whole move if `gives_up` is set.
    Retreat { gives_up: Option<String> },
    /// The source serves again.
    Resumed,
    /// The target serves, and the source knows it.
    Finish { pause_ms: Option<u64> },
}

impl Move {
    /// A move of an account that `from` serves at `epoch`.
    pub fn new(from: CellId, to: CellId, epoch: Epoch, keeps: Option<Epoch>) -> Self {
        Self { from, to, began: epoch, epoch, keeps, step: Step::Copying }
    }

    /// Applies an event from a caller that observed epoch `seen`. Returns `None` if the event is stale or invalid. `claims` is the latest bucket name
    /// claim.
    pub fn after(&self, seen: Epoch, event: Event, claims: ClaimId) -> Option<Self> {
        if seen != self.epoch {
            return None;
        }
        let mut epoch = self.epoch;
        let step = match (event, &self.step) {
            (Event::Fence, Step::Copying) => Step::Fencing,
            (Event::Switch, Step::Fencing) => Step::Switched { claims },
            (Event::Retreat { gives_up }, Step::Copying | Step::Fencing | Step::Resuming { gives_up: None }) => {
                epoch = Epoch(epoch.0 + 2);
                Step::Resuming { gives_up }
            }
            (Event::Resumed, Step::Resuming { gives_up: None }) => Step::Copying,
            (Event::Resumed, Step::Resuming { gives_up: Some(why) }) => Step::Failed { why: why.clone() },
            (Event::Finish { pause_ms }, Step::Switched { .. }) => Step::Done { pause_ms },
            (Event::Fence | Event::Switch | Event::Retreat { .. } | Event::Resumed | Event::Finish { .. }, _) => {
                return None;
            }
        };
        Some(Self { epoch, step, ..self.clone() })
    }

    /// The cell that the account belongs to, and its epoch there.
    pub fn home(&self) -> (&CellId, Epoch) {
        match self.step {
            Step::Switched { .. } | Step::Done { .. } => (&self.to, Epoch(self.epoch.0 + 1)),
            Step::Copying | Step::Fencing | Step::Resuming { .. } | Step::Failed { .. } => (&self.from, self.epoch),
        }
    }

    /// The cell and epoch to publish to routers, or `None` to keep the current route. An unfenced source serves its old epoch until it receives the
    /// new one, so the new epoch is published only after that.
    pub fn published(&self) -> Option<(&CellId, Epoch)> {
        (!matches!(self.step, Step::Resuming { .. })).then(|| self.home())
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.step, Step::Done { .. } | Step::Failed { .. })
    }

    /// The number of aborted cutovers.
    pub fn retreats(&self) -> u64 {
        self.epoch.0.saturating_sub(self.began.0) / 2
    }
}
