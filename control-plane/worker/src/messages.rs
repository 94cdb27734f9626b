//! The messages between a transfer worker and the control plane's leader. An *order* tells a worker to start a job,
//! renew its tickets or stop it. Orders contain credentials (tickets) and encryption keys, so they do not implement
//! `Debug`.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use super::task::TaskError;
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_transfer::ticket::Ticket;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Receives a [`WorkerPoll`] by `POST`, and returns [`WorkerOrders`].
pub const POLL_PATH: &str = "/v1/workers/{name}/poll";
/// Receives [`JobReports`] by `POST`.
pub const REPORT_PATH: &str = "/v1/workers/{name}/reports";

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WorkerPoll {
    pub region: Option<String>,
    pub admin: SocketAddr,
    pub build: String,
    /// A random number that identifies the worker's process.
    #[serde(rename = "instance")]
    pub instance_id: u64,
    /// The connection ID from the leader's last response. `received_order_count` is the number of orders received with
    /// that ID.
    #[serde(rename = "connection")]
    pub connection_id: Option<u64>,
    #[serde(rename = "received")]
    pub received_order_count: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct WorkerOrders {
    /// Identifies the connection. If it differs from the ID in the poll, the worker must stop all its jobs.
    #[serde(rename = "connection")]
    pub connection_id: u64,
    /// The orders that follow those already received.
    pub orders: Vec<JobOrder>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobOrder {
    Start {
        job: u64,
        kind: String,
        task: String,
        cells: Vec<CellAccess>,
        bytes_per_second: u64,
        #[serde(rename = "sent")]
        sent_at: Option<Timestamp>,
    },
    Renew {
        job: u64,
        cells: Vec<CellAccess>,
    },
    Stop {
        job: u64,
    },
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobCell")]
pub struct CellAccess {
    pub cell: CellId,
    pub account: AccountId,
    pub nodes: Vec<SocketAddr>,
    #[schemars(with = "String")]
    pub ticket: Ticket,
}

/// The job id and latest state of each job whose state has changed.
pub type JobReports = Vec<(u64, JobState)>;

/// The strings are the JSON form of the task's reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    Running { sequence: u64, report: String },
    Done(String),
    Failed(#[schemars(with = "serde_json::Value")] TaskError),
}

impl JobState {
    /// Returns a number that orders the states of one job. It is needed because a delayed report can arrive after a
    /// later one.
    pub fn sequence(&self) -> u64 {
        match self {
            Self::Running { sequence, .. } => *sequence,
            Self::Done(_) | Self::Failed(_) => u64::MAX,
        }
    }
}
