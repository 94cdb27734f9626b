//! Commands about rollouts of builds.

use crate::directory::record::rollout::{BuildRollout, Proof};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutCommand {
    StartRollout(Box<BuildRollout>),
    /// Replaces the record, unless it has changed since the version that `next` has.
    StepRollout {
        next: Box<BuildRollout>,
        step: Option<String>,
    },
    PauseRollout,
    ResumeRollout,
    RollBackRollout,
    FinishRollout,
    ProveBuild(Proof),
}
