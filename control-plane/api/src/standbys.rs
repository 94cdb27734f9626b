//! Standbys of accounts in other regions, and failovers to them.

use bulkhead_model::{AccountId, CellId, Timestamp, api::control_plane::UnsentChange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Names a region, a cell, or both.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddStandby {
    #[serde(default)]
    pub region: Option<String>,
    #[serde(default)]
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
    /// The cell served the account until a failover, and has not answered since.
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
    pub home: Option<CellId>,
    pub cell: CellId,
    pub region: String,
    pub state: StandbyState,
    /// Changes that the standby lacks; `null` when a cell does not answer.
    pub lag_changes: Option<u64>,
    /// The age of the oldest of them.
    pub lag_ms: Option<u64>,
    pub in_sync: Option<InSync>,
    /// Why it does not follow.
    pub why: Option<String>,
}

/// The last time that the digests of an account and its standby were equal. Stored by the directory: the format is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InSync {
    /// The first entry of the account's change feed that neither had then.
    pub position: u64,
    pub at: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginFailover {
    /// Left out: the standby that is furthest.
    #[serde(default)]
    pub to: Option<CellId>,
    /// Switches at once, even if the account's cell answers. What was not copied yet is lost.
    #[serde(default)]
    pub force: bool,
}

/// The latest failover of an account that did not wait for its cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failover {
    pub account_id: AccountId,
    pub from: CellId,
    pub to: CellId,
    pub at: Timestamp,
    /// Nothing from before this was lost.
    pub in_sync: Option<InSync>,
    /// The number of changes that were not copied; `null` until the first cell is back.
    pub unsent: Option<u64>,
    /// Why the list is not complete.
    pub why: Option<String>,
    /// One page of them, the oldest first.
    pub changes: Vec<UnsentChange>,
    pub pages: u32,
}
