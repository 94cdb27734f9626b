//! The background jobs of a node.

use super::QueueScanResult;
use crate::{NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The key of an entry in [`JobStatus::progress`] that is present while the cell's root key cannot unwrap some account
/// keys.
pub const ROOT_KEY_UNUSABLE_COUNTER: &str = "root_key_unusable";

/// The status of a node's background jobs. Counts are reset when the process restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeJobs {
    pub node: NodeId,
    /// The node's clock when it responded. Ages are relative to it.
    pub now: Timestamp,
    /// The jobs, sorted by name.
    pub jobs: Vec<JobStatus>,
    /// The latest result of the `queues` job, which checks the message queues. Absent in a cell without queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queues: Option<QueueScanResult>,
}

/// One background job. It works in steps, with a pause after each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobStatus {
    pub job: String,
    pub state: JobState,
    /// The job's current activity. Empty if the job's name already describes it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[serde(rename = "doing")]
    pub activity: String,
    /// The job's progress, as named counts.
    #[serde(default)]
    pub progress: BTreeMap<String, u64>,
    /// When the job's last step started.
    #[serde(rename = "last_step")]
    pub last_step_at: Option<Timestamp>,
    /// Duration of the last complete step, in milliseconds.
    #[serde(default)]
    pub last_step_ms: Option<u64>,
    /// When the next step starts; `None` during a step.
    #[serde(rename = "next_step")]
    pub next_step_at: Option<Timestamp>,
    /// The number of consecutive failed steps, up to the latest step.
    #[serde(rename = "failures")]
    pub consecutive_failures: u32,
    /// The last step that failed, even if others have succeeded since.
    pub last_error: Option<JobFailure>,
}

/// Whether a job is currently running a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    Working,
    Waiting,
    /// The job does nothing until the node restarts.
    Ended,
}

/// Why and when a step failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobFailure {
    pub at: Timestamp,
    #[serde(rename = "why")]
    pub reason: String,
}
