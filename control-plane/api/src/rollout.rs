//! The formats that a build reads, the last rollout of a build, and the builds that are proven to work with a
//! blueprint. The directory stores the last two as the API returns them.

use crate::hosts::protocol::ProcessInstance;
use bulkhead_model::{CellId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BuildRollout {
    pub build: String,
    #[serde(rename = "pace")]
    pub criteria: RolloutCriteria,
    /// Whether the build writes a format that the previous build cannot read.
    #[serde(rename = "has_new_format")]
    pub has_new_data_format: bool,
    pub state: RolloutState,
    /// The waves that have not finished, starting with the current one.
    pub waves: Vec<Wave>,
    /// The build of each process when the rollout started.
    #[serde(rename = "before")]
    pub initial_builds: BTreeMap<String, String>,
    #[serde(rename = "usual")]
    pub previous_build: String,
    /// The processes that were given the build, in order.
    #[serde(rename = "reached")]
    pub updated_processes: Vec<UpdatedProcess>,
    /// The restart that is in progress, if any.
    pub restart: Option<Restart>,
    /// The durations of the most recent restarts, including those of earlier rollouts.
    #[serde(rename = "restart_seconds")]
    pub recent_restart_seconds: Vec<u64>,
    /// A description, for operators, of what the rollout is doing or waiting for.
    pub progress: String,
    /// The operation that records the rollout's steps.
    pub operation: u64,
    /// Counts the changes of this record.
    pub version: u64,
}

/// The conditions for finishing a wave and the whole rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Pace")]
pub struct RolloutCriteria {
    pub bake_seconds: u64,
    /// The number of requests of each kind that the new build must have served.
    #[serde(rename = "requests")]
    pub requests_min: u64,
    /// Whether the rollout finishes automatically after the last wave, so that new formats are written without
    /// `rollout finish`.
    #[serde(rename = "finishes")]
    pub finishes_automatically: bool,
}

/// The state of a rollout. In the API, `AwaitingFinish` has the name `done`.
///
/// ```text
///  Paused ◄─► Running ◄─► AwaitingFinish      `rollout finish` resumes it, to update processes that have joined since
///                └─► Finished
///  any of these ─► RollingBack ─► RolledBack  from Finished only if the build has no new data format
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    Running,
    Paused,
    /// Every process runs the build, but still writes the old formats.
    #[serde(rename = "done")]
    AwaitingFinish,
    Finished,
    RollingBack {
        #[serde(rename = "why")]
        reason: String,
    },
    RolledBack {
        #[serde(rename = "why")]
        reason: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Wave {
    /// A temporary cell, modelled on an existing cell, is stamped with the build, certified and removed.
    NewCell {
        cell: CellId,
        #[serde(rename = "like")]
        template_cell: CellId,
    },
    /// One node is updated first, and its errors and latency are compared with those of the other nodes of its cell.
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
#[schemars(rename = "Reached")]
pub struct UpdatedProcess {
    pub process: String,
    /// The first instance (one run of the process) that was observed running the build. If a different instance appears
    /// without a reboot of the machine, the process has crashed.
    pub instance: Option<ProcessInstance>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restart {
    pub process: String,
    /// The instance that the restart replaces.
    #[serde(rename = "of")]
    pub instance: Option<ProcessInstance>,
    pub since: Timestamp,
}

/// Evidence that a build has worked as expected with a blueprint. The record is kept after the cell is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Proof")]
pub struct BuildProof {
    pub build: String,
    pub blueprint_hash: String,
    pub cell: CellId,
    #[serde(rename = "at")]
    pub proven_at: Timestamp,
    /// The digest of the cell's certificate. `None` if the build has only passed a wave of a rollout in the cell, which
    /// shows nothing about capacity.
    #[serde(rename = "certificate")]
    pub certificate_digest: Option<String>,
}

/// All proofs, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildProofs(pub Vec<BuildProof>);

bulkhead_model::records! { 10; BuildRollout => "rollout", BuildProofs => "proofs of builds"; }

impl BuildProofs {
    pub fn find(&self, build: &str, blueprint_hash: &str) -> Option<&BuildProof> {
        self.0.iter().find(|proof| proof.build == build && proof.blueprint_hash == blueprint_hash)
    }

    pub fn is_certified(&self, build: &str, blueprint_hash: &str) -> bool {
        self.find(build, blueprint_hash).is_some_and(|proof| proof.certificate_digest.is_some())
    }

    /// Returns whether `proof` is new, or adds a certificate to an existing proof that has none.
    pub fn is_new_or_adds_certificate(&self, proof: &BuildProof) -> bool {
        let existing = self.find(&proof.build, &proof.blueprint_hash);
        existing.is_none_or(|existing| existing.certificate_digest.is_none() && proof.certificate_digest.is_some())
    }
}

impl BuildRollout {
    /// Returns whether the rollout may still restart processes.
    pub fn is_in_progress(&self) -> bool {
        matches!(self.state, RolloutState::Running | RolloutState::Paused | RolloutState::RollingBack { .. })
    }

    /// Returns the build that is on trial: it can still be rolled back, so it must not write new formats yet.
    pub fn trial_build(&self) -> Option<&str> {
        (self.state != RolloutState::Finished).then_some(&self.build)
    }

    /// Returns whether a cell exists only to be certified with the build.
    pub fn is_certification_cell(&self, id: &CellId) -> bool {
        self.is_in_progress() && matches!(self.waves.first(), Some(Wave::NewCell { cell, .. }) if cell == id)
    }

    pub fn has_updated(&self, process: &str) -> bool {
        self.updated_processes.iter().any(|updated_process| updated_process.process == process)
    }

    pub fn is_restarting(&self, process: &str) -> bool {
        self.restart.as_ref().is_some_and(|restart| restart.process == process)
    }

    /// Returns the build that a process should run. If the process is a cell node, `cell` is its cell.
    pub fn desired_build(&self, process: &str, cell: Option<&CellId>) -> &str {
        // Until the rollout is finished, a new cell gets the old build. Otherwise it would start with the new data
        // format, and could not be rolled back.
        let is_finished = self.state == RolloutState::Finished;
        if is_finished || self.has_updated(process) || cell.is_some_and(|cell| self.is_certification_cell(cell)) {
            return &self.build;
        }
        self.initial_builds.get(process).unwrap_or(&self.previous_build)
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

/// A program's build id, and the storage formats that it can read for a cell's index and for the control plane's
/// directory. Printed by `bulkhead about`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "About")]
pub struct BuildInfo {
    pub build: String,
    #[serde(rename = "index")]
    pub index_formats: FormatRange,
    #[serde(rename = "directory")]
    pub directory_formats: FormatRange,
}

impl fmt::Display for BuildInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

/// The range of format versions at which a build can join a running fleet. It opens older data only in a
/// cold start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Formats")]
pub struct FormatRange {
    pub oldest: u8,
    pub newest: u8,
}

impl FormatRange {
    /// Returns whether the build supports a newer format than `stored_format`, the format in which the data is
    /// currently stored.
    ///
    /// # Errors
    /// Fails if the build cannot read `stored_format`, because it is too old or because an intermediate upgrade was
    /// skipped.
    pub fn supports_newer_format_than(self, stored_format: u8) -> Result<bool, String> {
        let Self { oldest, newest } = self;
        let advice = match stored_format {
            _ if stored_format > newest => "choose a newer build",
            _ if stored_format < oldest => "first roll out and finish a build that reads both",
            _ => return Ok(newest > stored_format),
        };
        Err(format!("writes format {stored_format}, but the build reads {oldest} to {newest}; {advice}"))
    }
}
