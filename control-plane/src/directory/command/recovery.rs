//! Commands that set the fleet's identity and rebuild the directory from snapshots and cells. Formats are frozen.

use crate::limits::RECORD_BYTES_MAX_V11;
use bulkhead_api::CellNode;
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, FleetId, NodeId, Timestamp,
    api::{
        cell::HeldAccount,
        control_plane::{Figures, Quota},
    },
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// Gives the directory the identity of its fleet, unless it has one.
    Found { fleet: FleetId },
    /// Begins to fill an empty directory: from the copy with this hash, or else from the cells alone.
    Begin { fleet: FleetId, copy: Option<String> },
    /// Takes over rows of the copy.
    Import { rows: Vec<ImportedRow> },
    /// All rows of the copy are there.
    FinishImport,
    /// Cells hold what the directory lacks: older data was put back.
    Doubt,
    /// Records a cell that the directory lacks, or knows in an earlier state.
    AdoptCell(AdoptedCell),
    /// Takes over accounts of a cell, and newer keys, limits and settings of those that are known. Leaves out what belongs to others.
    AdoptAccounts { cell: CellId, accounts: Vec<AdoptedAccount> },
    /// Takes over buckets. Leaves out names that belong to others.
    AdoptBuckets { buckets: Vec<AdoptedBucket> },
    /// Removes bucket names that the cells do not have. Only during a recovery.
    DropBuckets { buckets: Vec<(String, ClaimId)> },
    /// Removes access keys and accounts that the cells do not have. Only during a recovery.
    DropAccounts { keys: Vec<AccessKeyId>, accounts: Vec<AccountId> },
    /// The directory agrees with its cells: ends a recovery. No claim up to the latest that a cell has seen is given out again.
    Trust { last_claim: ClaimId },
    /// A router knows a later version of the routing table: goes on from there.
    SkipVersions { to: u64 },
}

/// A record of a copy, as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedRow {
    /// The index of its family in [`crate::directory::keys::FAMILIES`].
    pub family: u8,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

impl ImportedRow {
    pub(super) fn is_large(&self) -> bool {
        self.value.len() > RECORD_BYTES_MAX_V11
    }
}

/// A cell as its own nodes describe it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedCell {
    pub cell: CellId,
    pub blueprint: String,
    pub blueprint_hash: String,
    pub region: String,
    pub capacity: Figures,
    pub nodes: Vec<CellNode>,
    /// Node ids up to this one may have been used.
    pub last_node: NodeId,
    pub created: Timestamp,
    /// The configuration requires no certificate.
    pub waived: bool,
}

/// An account as its cell has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedAccount {
    pub account: AccountId,
    pub display_name: String,
    pub email: String,
    pub epoch: Epoch,
    pub keys: Vec<AccessKeyId>,
    pub limits: AccountLimits,
    pub limits_version: u64,
    pub quota: Quota,
    pub reserved: Figures,
    pub suspended: bool,
    pub disabled_keys: Vec<AccessKeyId>,
    pub settings_version: u64,
}

/// A bucket as its cell has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedBucket {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
}

pub fn adopted(held: &HeldAccount, keys: Vec<AccessKeyId>) -> AdoptedAccount {
    AdoptedAccount {
        account: held.account,
        display_name: held.display_name.clone(),
        email: held.email.clone(),
        epoch: held.epoch,
        keys,
        limits: held.limits,
        limits_version: held.limits_version,
        quota: held.quota,
        reserved: held.reserved,
        suspended: held.suspended,
        disabled_keys: held.disabled_keys.clone(),
        settings_version: held.settings_version,
    }
}
