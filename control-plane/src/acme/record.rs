//! The stored state of an ACME certificate.

use crate::directory::format::V12;
use bulkhead_model::Timestamp;
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeRecord {
    #[serde(rename = "sealed")]
    pub encrypted_state: String,
    #[serde(rename = "written")]
    pub written_at: Timestamp,
}

records! { V12; AcmeRecord => "state of an ACME certificate"; }
