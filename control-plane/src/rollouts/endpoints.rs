//! The calls of this subject, as the server and the command line share them.

use crate::{
    http::endpoint::Endpoint,
    rollouts::api::{RolloutStatus, StartRollout},
};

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
