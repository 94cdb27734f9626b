//! Invitations. Hosts themselves are in [`crate::directory::record::hosts`], because provisioners read them.

use crate::directory::{format::V10, record::hosts::Roles};
use bulkhead_model::{Az, Timestamp};
use bulkhead_replica::records;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub az: Az,
    pub roles: Roles,
    pub expires: Timestamp,
    /// The digest of the token of the host that has used it.
    pub used_by: Option<String>,
}

records! { V10; Invitation => "invitation"; }
