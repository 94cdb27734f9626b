//! Directory commands for rollouts.

use crate::directory::{
    command::DirectoryCommand,
    record::rollout::{BuildProof, BuildRollout},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutCommand {
    StartRollout(Box<BuildRollout>),
    /// Replaces the rollout's record with `next`, unless the stored record's version differs from `next.version`.
    #[serde(rename = "StepRollout")]
    UpdateRollout {
        next: Box<BuildRollout>,
        step_description: Option<String>,
    },
    PauseRollout,
    ResumeRollout,
    RollBackRollout,
    FinishRollout,
    #[serde(rename = "ProveBuild")]
    RecordBuildProof(BuildProof),
}

impl DirectoryCommand for RolloutCommand {
    const TAG: Option<u32> = Some(61);
}
