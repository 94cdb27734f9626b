//! The record of a transfer worker that has connected to the control plane.

use crate::directory::format::V12;
use bulkhead_model::Timestamp;
use bulkhead_replica::records;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRecord {
    /// `None` for a worker that runs beside the control plane.
    pub region: Option<String>,
    pub admin: SocketAddr,
    pub build: String,
    pub down_since: Option<Timestamp>,
}

records! { V12; WorkerRecord => "transfer worker"; }
