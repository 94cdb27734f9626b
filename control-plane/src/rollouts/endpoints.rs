//! The calls of this subject, as the server and the command line share them.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::{
    directory::record::rollout::{BuildRollout, Pace, Proof},
    http::endpoint::Endpoint,
    provision::builds::About,
};
use bulkhead_model::CellId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::PathBuf};

pub const STATUS: Endpoint<(), RolloutStatus> =
    Endpoint::get("/v1/rollout", "The last rollout, and the builds that run.");
pub const START: Endpoint<StartRollout, RolloutStatus> =
    Endpoint::post("/v1/rollout", "Bring a build to all processes, in waves.").admin().status(202);
pub const PAUSE: Endpoint<(), RolloutStatus> = Endpoint::post("/v1/rollout/pause", "Restart no further process.");
pub const RESUME: Endpoint<(), RolloutStatus> = Endpoint::post("/v1/rollout/resume", "Go on after a pause.");
pub const ROLL_BACK: Endpoint<(), RolloutStatus> =
    Endpoint::post("/v1/rollout/rollback", "Give every process the build that it had before.");
pub const FINISH: Endpoint<(), RolloutStatus> =
    Endpoint::post("/v1/rollout/finish", "Let the build write its new formats. There is no rollback then.").admin();

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartRollout {
    /// The output of the build's `bulkhead about`. Its program must be in `builds/` of a machine of the control plane.
    pub about: About,
    pub pace: Pace,
    /// Certify the build in a new cell first, unless it is certified for the blueprint.
    pub new_cell: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RolloutStatus {
    /// The last rollout.
    pub rollout: Option<BuildRollout>,
    /// The processes that run, by their build.
    pub builds: BTreeMap<String, Vec<String>>,
    pub proofs: Vec<Proof>,
    /// The cells that run a build which is not proven for their blueprint.
    pub unproven: Vec<CellId>,
    /// The directory with `builds/` on the machine that answers.
    pub home: PathBuf,
}
