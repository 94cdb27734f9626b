//! API endpoints for transfer workers.

use bulkhead_model::{Timestamp, api::typed_endpoint::Endpoint};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

pub const LIST: Endpoint<(), Vec<Worker>> = Endpoint::get("/v1/workers", "List transfer workers.");
pub const REMOVE: Endpoint<(), (), 1> = Endpoint::delete("/v1/workers/{name}", "Remove a worker that is down.");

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
