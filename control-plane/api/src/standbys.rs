//! API types for standbys (continuously updated copies of accounts in other regions), and for failovers to them.

use bulkhead_model::{AccountId, CellId, Timestamp, api::control_plane::UnsentChange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Specifies where to add a standby: a region, a cell, or both.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddStandby {
    pub region: Option<String>,
    pub cell: Option<CellId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetRegions {
    /// The regions that may hold the account's data.
    pub regions: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StandbyState {
    /// The cell served the account until a failover, and has not responded since.
    Deposed,
    /// The first copy is being made. No failover is possible yet.
    Copying,
    Following,
    Deleting,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Standby {
    pub account_id: AccountId,
    /// The cell that serves the account.
    #[serde(rename = "home")]
    pub serving_cell: Option<CellId>,
    pub cell: CellId,
    pub region: String,
    pub state: StandbyState,
    /// The number of changes that the standby is missing. `null` if a cell does not respond.
    pub lag_changes: Option<u64>,
    /// The age of the oldest missing change.
    pub lag_ms: Option<u64>,
    #[serde(rename = "in_sync")]
    pub last_sync_point: Option<SyncPoint>,
    /// The reason that the standby is not receiving changes.
    #[serde(rename = "why")]
    pub stalled_reason: Option<String>,
    /// Whether the standby's cell shares a host with the account's cell. Such a standby does not count as protection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_hosts: bool,
}

/// The last time that checksums showed an account and its standby to have the same contents. The directory stores this
/// type, so its format must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "InSync")]
pub struct SyncPoint {
    /// The position of the next entry in the account's change feed at that time. Both sides had all earlier entries.
    #[serde(rename = "position")]
    pub feed_position: u64,
    pub at: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BeginFailover")]
pub struct FailoverRequest {
    /// The cell to fail over to. If omitted, the most up-to-date standby is used.
    pub to: Option<CellId>,
    /// Switches immediately, even if the account's cell responds. Changes that have not been copied yet are lost.
    #[serde(default)]
    pub force: bool,
}

/// The latest failover of an account that was made without waiting for the account's cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failover {
    pub account_id: AccountId,
    pub from: CellId,
    pub to: CellId,
    pub at: Timestamp,
    /// No change made before this point was lost.
    #[serde(rename = "in_sync")]
    pub last_sync_point: Option<SyncPoint>,
    /// The number of changes that were not copied. `null` until the deposed cell is back online.
    #[serde(rename = "unsent")]
    pub unsent_count: Option<u64>,
    /// The reason that the list of changes is incomplete.
    #[serde(rename = "why")]
    pub incomplete_reason: Option<String>,
    /// One page of the unsent changes, oldest first.
    pub changes: Vec<UnsentChange>,
    #[serde(rename = "pages")]
    pub page_count: u32,
}
