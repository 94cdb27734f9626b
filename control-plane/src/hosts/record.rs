//! The record of an invitation, a short-lived token that lets one server join as a host. The records of hosts are in
//! [`crate::directory::record::hosts`], because provisioners read them.

use crate::directory::{
    format::{Record, V10, V12},
    record::hosts::WorkerRole,
};
use bulkhead_hosting::protocol::HostRoles;
use bulkhead_model::{Az, Timestamp};
use bulkhead_raft_store::fields_added_later;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub az: Az,
    pub roles: HostRoles,
    pub expires_at: Timestamp,
    /// The token digest of the host that has used the invitation.
    pub used_by: Option<String>,
    pub worker: Option<WorkerRole>,
}

impl Record for Invitation {
    const TYPE_NAME: &'static str = "invitation";
    const NEWEST_FORMAT: u8 = V12;

    fields_added_later! { |_| V10; worker: V12 }
}
