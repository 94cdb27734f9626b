//! Usage and capacity of cells, placement of accounts, and the control plane's next planned action.

use crate::CellState;
use bulkhead_model::{AccountId, CellId, Timestamp, api::control_plane::ResourceKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether a cell is certified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CellCertificate {
    /// The cell has no certificate and accepts no accounts.
    #[default]
    None,
    /// The cell has no certificate, and the control plane's configuration does not require one. This is for tests, and
    /// applies only to cells of the blueprint `dev`.
    Waived,
    #[serde(rename = "held")]
    Issued {
        build: String,
        /// The hex SHA-256 of the document that `GET /v1/cells/{cell}/certificate` returns.
        digest: String,
        issued_at: Timestamp,
        expires_at: Timestamp,
    },
    /// The cell of a standalone server. It has one node and one copy of its data, and is never certified.
    Standalone,
}

/// A cell that was compared when an account was placed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Considered")]
pub struct PlacementCandidate {
    pub cell: CellId,
    /// The resource with the least free capacity. `free_permille` is that free capacity, in thousandths of the soft
    /// limit.
    #[serde(rename = "scarcest")]
    pub scarcest_dimension: ResourceKind,
    pub free_permille: u64,
    /// Why the cell was ruled out, if it was.
    #[serde(rename = "refused")]
    pub rejection_reason: Option<String>,
}

/// How the cell of an account was chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Placed")]
pub struct PlacementDecision {
    pub at: Timestamp,
    /// The candidate cells, in the order of the consistent hash ring. The first of the cells with the most free
    /// capacity was chosen.
    #[serde(rename = "considered")]
    pub candidates: Vec<PlacementCandidate>,
    /// Cells that were not candidates, each with the reason: closed, not certified, in another region, or too far away
    /// on the hash ring.
    #[serde(rename = "left_out")]
    pub excluded: Vec<(CellId, String)>,
}

/// The cell of an account, and why it was chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Explained")]
pub struct PlacementExplanation {
    pub account_id: AccountId,
    pub cell: CellId,
    pub regions: Vec<String>,
    #[serde(rename = "apart")]
    pub anti_affinity_group: Option<String>,
    /// `None` for accounts that were created before placement decisions were recorded.
    #[serde(rename = "placed")]
    pub placement: Option<PlacementDecision>,
}

/// An overview of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Fleet")]
pub struct FleetOverview {
    pub cells: Vec<FleetCell>,
    /// The lowest headroom of any region.
    pub headroom_percent: u64,
    /// The headroom below which a new cell is stamped in a region. `None` if the control plane does not stamp cells
    /// automatically.
    #[serde(rename = "floor_percent")]
    pub headroom_floor_percent: Option<u64>,
    /// The control plane's next action in the region with the lowest headroom, or the condition that it is waiting for.
    #[serde(rename = "next")]
    pub next_action: String,
    /// The headroom of each region and blueprint.
    pub headroom: Vec<BlueprintHeadroom>,
}

/// Headroom of the cells of one blueprint in one region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlueprintHeadroom {
    pub region: String,
    pub blueprint: String,
    /// The total free capacity of the open cells, as a percentage of one cell. A cell that is being stamped counts
    /// as 100.
    pub percent: u64,
    /// The control plane's next action, or the condition that it is waiting for.
    #[serde(rename = "next")]
    pub next_action: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FleetCell {
    pub cell: CellId,
    pub region: String,
    pub blueprint: String,
    pub state: CellState,
    /// If the cell is down, the reason and the recommended action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "down")]
    pub down_reason: Option<String>,
    pub certificate: CellCertificate,
    /// The build that the cell's nodes run. `None` if no node has responded recently.
    pub build: Option<String>,
    /// Ready nodes, out of `nodes`.
    #[serde(rename = "ready")]
    pub ready_nodes: u64,
    pub nodes: u64,
    pub dimensions: Vec<DimensionUsage>,
    /// Whether a drain is moving the cell's accounts to other cells.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drain_running: bool,
    /// The other cells that run on at least one of this cell's hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shares_hosts_with: Vec<CellId>,
    /// The next action for this cell, or the condition that it is waiting for.
    #[serde(rename = "next")]
    pub next_action: String,
}

/// The usage and capacity of one cell in one dimension, such as bytes or objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FleetDimension")]
pub struct DimensionUsage {
    pub dimension: ResourceKind,
    /// The capacity that accounts have reserved, plus the usage that no reservation covers. For requests, the larger of
    /// the reserved and the measured rate.
    pub used: u64,
    pub capacity: u64,
    /// The usage above which the cell accepts no new accounts.
    pub soft_limit: u64,
}
