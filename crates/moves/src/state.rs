//! A move as the directory has it, and the events that advance it. Pure.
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
    /// The copy that the target has kept from an earlier move, and from which this one goes on.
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
    /// The account stays with the source, which may not know that yet. The move goes on, unless there is a reason to give it up.
    Resuming {
        gives_up: Option<String>,
    },
    /// `pause_ms` is unknown if another mover has finished than the one that fenced.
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
    /// The source is fenced, and the target equals it. This is the decision.
    Switch,
    /// The opposite decision.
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

    /// The move after an event of somebody who saw it at epoch `seen`; `None` if the event is late or illegal. `claims` is the directory's last claim.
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

    /// The home that routers are told; `None` while they keep the last one. A source that was never fenced serves on until it hears of its new epoch, so that
    /// epoch is published only afterwards.
    pub fn published(&self) -> Option<(&CellId, Epoch)> {
        (!matches!(self.step, Step::Resuming { .. })).then(|| self.home())
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.step, Step::Done { .. } | Step::Failed { .. })
    }

    /// How often the source had to serve again.
    pub fn retreats(&self) -> u64 {
        self.epoch.0.saturating_sub(self.began.0) / 2
    }
}
