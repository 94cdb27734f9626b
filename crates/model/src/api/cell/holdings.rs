//! What a cell holds, as the control plane compares it with its directory.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use super::super::control_plane::{Figures, Quota};
use crate::{AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, FleetId};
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

/// An account of which the cell has rows that it does not serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldCopy {
    /// Its epoch is the one at which the copy began, or at which the account was fenced.
    pub account: HeldAccount,
    pub kind: CopyKind,
    /// The cell from which the copy gets its changes. Unknown for the copy that a move has left.
    pub follows: Option<CellId>,
    /// The copy has all rows, as of some moment.
    pub is_complete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyKind {
    /// The source of a move that has not heard the outcome. Also listed as a [`HeldAccount`].
    Fenced,
    Standby,
    /// The target of a move, or the copy that a move has left in its source.
    Move,
    /// A backup that is being restored or checked.
    Restore,
}

/// What a cell knows about the fleet's configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldConfiguration {
    /// The text that the control plane last stored in the cell. The cell does not interpret it.
    pub notes: Option<String>,
    /// The cell's value of `cell.undo-days`.
    pub undo_days: u16,
    /// The accounts for whose backups the cell keeps a change feed.
    pub backed_up: Vec<AccountId>,
}
