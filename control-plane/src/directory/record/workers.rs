//! The records of transfer workers, and of the accounts whose S3 replication jobs are stalled.

use crate::directory::format::V12;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRecord {
    /// `None` for a worker that runs on the same machine as the control plane.
    pub region: Option<String>,
    pub admin_address: SocketAddr,
    pub build: String,
    pub down_since: Option<Timestamp>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StalledReplication {
    pub account_count: u64,
    /// The first few accounts, each with its error.
    pub account_errors: Vec<(AccountId, String)>,
}

records! { V12; WorkerRecord => "transfer worker", StalledReplication => "stalled replication"; }
