//! The record of a key for which a machine that is not a host has requested a certificate.

use bulkhead_model::{CellId, Timestamp};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Stored under the key's digest, so that the key can be revoked when only the machine's address is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnrolledKey {
    pub address: IpAddr,
    /// `None` for a router or a worker.
    pub cell: Option<CellId>,
    /// All certificates for the key have expired by this time.
    pub expires_at: Timestamp,
}

bulkhead_raft_store::records! { crate::directory::format::V13; EnrolledKey => "enrolled key"; }
