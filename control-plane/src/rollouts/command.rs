//! Directory commands for rollouts.

use crate::{
    directory::{
        command::DirectoryCommand,
        format::{V10, V12, encode},
        record::rollout::{BuildProof, BuildRollout},
    },
    limits::RECORD_BYTES_MAX_V11,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutCommand {
    StartRollout(Box<BuildRollout>),
    /// Replaces the rollout's record with `next`, unless the stored record's version differs from `next.version`.
    #[serde(rename = "StepRollout")]
    UpdateRollout {
        next: Box<BuildRollout>,
        #[serde(rename = "step")]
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

    fn min_format_version(&self) -> u8 {
        let (Self::StartRollout(record) | Self::UpdateRollout { next: record, .. }) = self else { return V10 };
        if encode(&**record).len() > RECORD_BYTES_MAX_V11 { V12 } else { V10 }
    }
}
