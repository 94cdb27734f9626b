//! The records of the last rollout of a build, and of the builds that are proven. The API shows them as they are.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use bulkhead_hosting::run_file::Instance;
use bulkhead_model::{CellId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BuildRollout {
    pub build: String,
    pub pace: Pace,
    /// The build writes a format that the one before does not read.
    pub has_new_format: bool,
    pub state: RolloutState,
    /// The waves that have not ended, the current one first.
    pub waves: Vec<Wave>,
    /// The build of each process when the rollout began, and that of most nodes.
    pub before: BTreeMap<String, String>,
    pub usual: String,
    /// The processes that were given the build, in order.
    pub reached: Vec<Reached>,
    /// The one restart that is under way.
    pub restart: Option<Restart>,
    /// How long the last restarts took, also those of earlier rollouts.
    pub restart_seconds: Vec<u64>,
    /// The current step or wait, for operators.
    pub progress: String,
    /// The operation that has its steps.
    pub operation: u64,
    /// Counts the changes of this record.
    pub version: u64,
}

/// When a wave ends, and the rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pace {
    pub bake_seconds: u64,
    /// Requests of each kind that the new build must have answered.
    pub requests: u64,
    /// New formats are written after the last wave, without `rollout finish`.
    pub finishes: bool,
}

/// ```text
///  Paused ◄─► Running ◄─► Done         `finish` runs it again, for processes that have joined since
///                └─► Finished
///  any of these ─► RollingBack ─► RolledBack      from Finished only without a new format
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    Running,
    Paused,
    /// Every process has the build, and writes the old formats.
    Done,
    Finished,
    RollingBack {
        why: String,
    },
    RolledBack {
        why: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Wave {
    /// A cell like another is stamped with the build, certified and removed.
    NewCell {
        cell: CellId,
        like: CellId,
    },
    /// One node is compared with the others of its cell.
    FirstNode {
        cell: CellId,
        process: String,
    },
    Cells(Vec<CellId>),
    OtherCells,
    Routers,
    ControlPlane,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reached {
    pub process: String,
    /// As it was first seen with the build. Another instance in the same boot means that it has crashed.
    pub instance: Option<Instance>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restart {
    pub process: String,
    /// The instance that is to end.
    pub of: Option<Instance>,
    pub since: Timestamp,
}

/// A build did on a blueprint what is expected of it. The record outlives the cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Proof {
    pub build: String,
    pub blueprint_hash: String,
    pub cell: CellId,
    pub at: Timestamp,
    /// The digest of the certificate. Without one, the build has passed a wave of a rollout in the cell, which shows nothing about capacity.
    pub certificate: Option<String>,
}

/// The oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proofs(pub Vec<Proof>);

impl Proofs {
    pub fn find(&self, build: &str, blueprint_hash: &str) -> Option<&Proof> {
        self.0.iter().find(|proof| proof.build == build && proof.blueprint_hash == blueprint_hash)
    }

    /// Whether a proof says more than is known.
    pub fn lack(&self, proof: &Proof) -> bool {
        let known = self.find(&proof.build, &proof.blueprint_hash);
        known.is_none_or(|known| known.certificate.is_none() && proof.certificate.is_some())
    }
}

impl BuildRollout {
    /// Whether it still restarts processes.
    pub fn is_under_way(&self) -> bool {
        matches!(self.state, RolloutState::Running | RolloutState::Paused | RolloutState::RollingBack { .. })
    }

    /// The build that must not write new formats yet.
    pub fn on_trial(&self) -> Option<&str> {
        (self.state != RolloutState::Finished).then_some(&self.build)
    }

    /// Whether a cell is there only to be certified with the build.
    pub fn tries(&self, id: &CellId) -> bool {
        self.is_under_way() && matches!(self.waves.first(), Some(Wave::NewCell { cell, .. }) if cell == id)
    }

    pub fn has_reached(&self, process: &str) -> bool {
        self.reached.iter().any(|reached| reached.process == process)
    }

    pub fn restarts(&self, process: &str) -> bool {
        self.restart.as_ref().is_some_and(|restart| restart.process == process)
    }

    /// The build that a process is to run. `cell` is that of a node.
    pub fn build_of(&self, process: &str, cell: Option<&CellId>) -> &str {
        // Until then a new cell gets the old build: it would begin with the new format, and could not go back.
        let is_everywhere = self.state == RolloutState::Finished;
        if is_everywhere || self.has_reached(process) || cell.is_some_and(|cell| self.tries(cell)) {
            return &self.build;
        }
        self.before.get(process).unwrap_or(&self.usual)
    }
}

impl fmt::Display for Wave {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewCell { cell, .. } => write!(f, "the new cell {cell}"),
            Self::FirstNode { process, .. } => write!(f, "node {process}"),
            Self::Cells(cells) => match &cells[..] {
                [cell] => write!(f, "cell {cell}"),
                _ => write!(f, "{} more cells", cells.len()),
            },
            Self::OtherCells => f.write_str("the other cells"),
            Self::Routers => f.write_str("the routers"),
            Self::ControlPlane => f.write_str("the control plane"),
        }
    }
}
