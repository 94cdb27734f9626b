//! What a cell holds, as the control plane compares it with its directory.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use super::super::control_plane::{Figures, Quota};
use crate::{AccessKeyId, AccountId, AccountLimits, ClaimId, Epoch, FleetId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Makes the cell a member of a fleet, once and for good. Idempotent; refused with `409` when it belongs to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinFleet {
    pub fleet: FleetId,
}

/// An account that the cell holds, with everything that the directory also knows of it. Its users and their keys are the cell's alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeldAccount {
    pub account: AccountId,
    pub display_name: String,
    pub email: String,
    pub epoch: Epoch,
    /// The keys of its root user.
    pub keys: Vec<AccessKeyId>,
    pub limits: AccountLimits,
    pub limits_version: u64,
    pub quota: Quota,
    /// What the cell keeps for it.
    #[serde(default)]
    pub reserved: Figures,
    pub suspended: bool,
    pub disabled_keys: Vec<AccessKeyId>,
    pub settings_version: u64,
}

/// A bucket that the cell holds, and the claim that gave it its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeldBucket {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
}

/// One of the accounts that hold the most in a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LargeAccount {
    pub account: AccountId,
    pub bytes: u64,
    pub objects: u64,
}
