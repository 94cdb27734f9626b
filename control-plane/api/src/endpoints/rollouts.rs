//! The rollout endpoints.

use crate::rollout::{BuildInfo, BuildProof, BuildRollout, RolloutCriteria};
use bulkhead_model::{CellId, api::typed_endpoint::Endpoint};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::PathBuf};

pub const STATUS: Endpoint<(), RolloutStatus> =
    Endpoint::get("/v1/rollout", "Get the latest rollout and the running builds.");
pub const START: Endpoint<StartRollout, RolloutStatus> =
    Endpoint::post("/v1/rollout", "Upgrade all processes to a build, in waves.").require_admin().with_status(202);
pub const PAUSE: Endpoint<(), RolloutStatus> = Endpoint::post("/v1/rollout/pause", "Pause the rollout.");
pub const RESUME: Endpoint<(), RolloutStatus> = Endpoint::post("/v1/rollout/resume", "Resume a paused rollout.");
pub const ROLL_BACK: Endpoint<(), RolloutStatus> =
    Endpoint::post("/v1/rollout/rollback", "Roll every process back to its previous build.");
pub const FINISH: Endpoint<(), RolloutStatus> =
    Endpoint::post("/v1/rollout/finish", "Enable the build's new data formats, which prevents a rollback.")
        .require_admin();

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartRollout {
    /// The output of the build's `bulkhead about`. The executable must be in `builds/` on a control plane machine.
    #[serde(rename = "about")]
    pub build_info: BuildInfo,
    #[serde(rename = "pace")]
    pub criteria: RolloutCriteria,
    /// Certify the build in a new cell first, unless it is certified for the blueprint.
    #[serde(rename = "new_cell")]
    pub certify_in_new_cell: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RolloutStatus {
    /// The last rollout.
    pub rollout: Option<BuildRollout>,
    /// The running processes, grouped by build.
    #[serde(rename = "builds")]
    pub processes_by_build: BTreeMap<String, Vec<String>>,
    #[serde(rename = "proofs")]
    pub proven_builds: Vec<BuildProof>,
    /// The cells whose build has not been tested with their blueprint.
    #[serde(rename = "unproven")]
    pub unproven_cells: Vec<CellId>,
    /// The directory that contains `builds/` on the responding machine.
    #[serde(rename = "home")]
    pub builds_parent_dir: PathBuf,
    /// Whether the fleet runs on hosts, where a trial cell can share hosts with other cells.
    #[serde(default)]
    pub can_share_hosts: bool,
    /// Set by a standalone server, which is upgraded by a restart.
    #[serde(default)]
    pub server_upgrade: Option<ServerUpgradeStatus>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ServerUpgradeStatus {
    /// False while starting the previous program undoes the upgrade.
    pub is_finished: bool,
    /// The features that wait for the upgrade, and when the upgrade finishes.
    pub description: String,
}
