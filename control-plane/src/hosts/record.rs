//! Invitations. Hosts themselves are in [`crate::directory::record::hosts`], because provisioners read them.

use crate::directory::{
    format::{Record, V10, V12},
    record::hosts::WorkerRole,
};
use bulkhead_hosting::wire::Roles;
use bulkhead_model::{Az, Timestamp};
use bulkhead_replica::later_fields;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub az: Az,
    pub roles: Roles,
    pub expires: Timestamp,
    /// The digest of the token of the host that has used it.
    pub used_by: Option<String>,
    pub worker: Option<WorkerRole>,
}

impl Record for Invitation {
    const WHAT: &'static str = "invitation";
    const NEWEST: u8 = V12;

    later_fields! { |_| V10; worker: V12 }
}
