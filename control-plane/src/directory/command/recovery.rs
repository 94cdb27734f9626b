//! Commands that set the fleet's identity and rebuild the directory from snapshots and cells. Their encodings must not
//! change.

use bulkhead_api::CellNode;
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, FleetId, NodeId, Timestamp,
    api::{
        cell::StoredAccount,
        control_plane::{Quota, ResourceAmounts},
    },
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// Sets the fleet's identity, unless the directory already has one.
    InitialiseFleet { fleet: FleetId },
    /// Starts filling an empty directory from the snapshot with this hash, or from the cells alone if `snapshot_hash`
    /// is `None`.
    StartRecovery { fleet: FleetId, snapshot_hash: Option<String> },
    /// Imports rows of the snapshot.
    ImportSnapshotRows { rows: Vec<ImportedRow> },
    /// Records that all rows of the snapshot have been imported.
    FinishImport,
    /// Marks the directory as out of date and starts a recovery. Proposed when the cells hold records that are missing
    /// from the directory, because the directory was restored from older data.
    MarkOutOfDate,
    /// Records a cell that is missing from the directory, or that the directory has in an earlier state.
    ImportCell(ImportedCell),
    /// Imports the accounts of a cell. For accounts that already exist, imports newer access keys, limits and settings.
    /// Skips anything that belongs to another account or cell.
    ImportAccounts { cell: CellId, accounts: Vec<ImportedAccount> },
    /// Imports buckets. Skips names that belong to other accounts.
    ImportBuckets { buckets: Vec<ImportedBucket> },
    /// Removes bucket names that the cells do not have. Only during a recovery.
    DropBuckets { buckets: Vec<(String, ClaimId)> },
    /// Removes access keys and accounts that the cells do not have. Only during a recovery.
    DropKeysAndAccounts { keys: Vec<AccessKeyId>, accounts: Vec<AccountId> },
    /// Ends the comparison with the cells, so that the routing table is published. If the directory has a hold, the
    /// recovery continues until that is released. `last_claim` is the highest id of a bucket name reservation that any
    /// cell has seen. Ids up to it are never issued again.
    FinishComparison { last_claim: ClaimId },
    /// Raises the routing table's version, because a router already has a later version than the directory.
    AdvanceRoutingVersion { to: u64 },
}

/// A record of a snapshot, in its stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedRow {
    /// The index of its column family in [`crate::directory::keys::FAMILIES`].
    pub family: u8,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

/// A cell as its own nodes describe it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedCell {
    pub cell: CellId,
    pub blueprint: String,
    pub blueprint_hash: String,
    pub region: String,
    pub capacity: ResourceAmounts,
    pub nodes: Vec<CellNode>,
    /// The highest node id that may have been used.
    pub last_node_id: NodeId,
    pub created: Timestamp,
    /// Whether the configuration exempts the cell from needing a certificate.
    pub is_certificate_waived: bool,
}

/// An account as its cell reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedAccount {
    pub account: AccountId,
    pub display_name: String,
    pub email: String,
    pub epoch: Epoch,
    pub keys: Vec<AccessKeyId>,
    pub limits: AccountLimits,
    pub limits_version: u64,
    pub quota: Quota,
    pub reserved: ResourceAmounts,
    pub suspended: bool,
    pub disabled_keys: Vec<AccessKeyId>,
    pub settings_version: u64,
}

/// A bucket as its cell reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedBucket {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
}

pub fn to_imported_account(account: &StoredAccount, keys: Vec<AccessKeyId>) -> ImportedAccount {
    ImportedAccount {
        account: account.account_id,
        display_name: account.display_name.clone(),
        email: account.email.clone(),
        epoch: account.epoch,
        keys,
        limits: account.limits,
        limits_version: account.limits_version,
        quota: account.quota,
        reserved: account.reserved,
        suspended: account.suspended,
        disabled_keys: account.disabled_keys.clone(),
        settings_version: account.settings_version,
    }
}
