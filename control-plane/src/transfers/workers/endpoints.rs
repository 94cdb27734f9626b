//! API endpoints for transfer workers, shared by the server and the CLI.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::http::endpoint::Endpoint;
use bulkhead_model::Timestamp;
use bulkhead_worker::messages::{JobReports, POLL_PATH, REPORT_PATH, WorkerOrders, WorkerPoll};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

pub const LIST: Endpoint<(), Vec<Worker>> = Endpoint::get("/v1/workers", "List transfer workers.");
pub const REMOVE: Endpoint<(), (), 1> = Endpoint::delete("/v1/workers/{name}", "Remove a worker that is down.");
pub const POLL: Endpoint<WorkerPoll, WorkerOrders, 1> =
    Endpoint::post_with_read_access(POLL_PATH, "Wait for orders. Requires the worker's token.").allow_anonymous();
pub const REPORT: Endpoint<JobReports, (), 1> =
    Endpoint::post_with_read_access(REPORT_PATH, "Report the state of jobs. Requires the worker's token.")
        .allow_anonymous()
        .with_status(204);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Worker {
    pub name: String,
    pub region: String,
    /// The address of the worker's health checks and metrics.
    pub admin: SocketAddr,
    pub build: String,
    pub down_since: Option<Timestamp>,
    /// The number of running jobs. Only the control plane's leader reports it.
    #[serde(rename = "jobs")]
    pub job_count: Option<usize>,
}
