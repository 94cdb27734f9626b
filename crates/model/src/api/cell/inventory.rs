//! A cell's inventory: the accounts, keys, buckets and copies that it contains. The control plane compares them with
//! its directory.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use super::super::control_plane::{Quota, ResourceAmounts};
use crate::{AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, FleetId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Makes the cell a permanent member of a fleet. Idempotent. Rejected with `409` if the cell belongs to another fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinFleet {
    pub fleet: FleetId,
}

/// An account that the cell holds, with the attributes that the directory also stores. Its users and their keys are
/// stored only in the cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HeldAccount")]
pub struct StoredAccount {
    #[serde(rename = "account")]
    pub account_id: AccountId,
    pub display_name: String,
    pub email: String,
    pub epoch: Epoch,
    /// The keys of its root user.
    pub keys: Vec<AccessKeyId>,
    pub limits: AccountLimits,
    pub limits_version: u64,
    pub quota: Quota,
    /// The capacity that the cell reserves for the account.
    pub reserved: ResourceAmounts,
    pub suspended: bool,
    pub disabled_keys: Vec<AccessKeyId>,
    pub settings_version: u64,
}

/// A bucket that the cell holds, and the claim (numbered name reservation) under which it was created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HeldBucket")]
pub struct StoredBucket {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
}

/// One of the largest accounts in a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LargeAccount {
    pub account: AccountId,
    pub bytes: u64,
    pub objects: u64,
}

/// An account whose data the cell stores but does not serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCopy {
    /// The account. Its epoch is the one that it had when the copy was started, or when the cell stopped serving it for
    /// a move.
    pub account: StoredAccount,
    pub kind: CopyKind,
    /// The cell from which the copy gets its changes. `None` for the copy that a move has left in its source cell.
    #[serde(rename = "follows")]
    pub source_cell: Option<CellId>,
    /// The copy has all of the account's metadata as of some point in time.
    pub is_complete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyKind {
    /// The source of a move, which has not yet been notified of the move's outcome. Also listed as a [`StoredAccount`].
    #[serde(rename = "fenced")]
    FencedSource,
    Standby,
    /// The target of a move, or the copy that a move has left in its source.
    Move,
    /// A backup that is being restored or checked.
    Restore,
}

/// The fleet's configuration as stored in a cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredConfiguration {
    /// The notes that the control plane last stored in the cell, from which it can recover its configuration. The cell
    /// does not interpret them.
    #[serde(rename = "notes")]
    pub recovery_notes_text: Option<String>,
    /// The cell's value of `cell.undo-days`.
    pub undo_days: u16,
    /// The accounts for whose backups the cell keeps a change feed.
    #[serde(rename = "backed_up")]
    pub backed_up_accounts: Vec<AccountId>,
}
