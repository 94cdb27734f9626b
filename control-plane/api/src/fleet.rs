//! Usage and capacity of cells, the placement of accounts, and the next step of the fleet.

use crate::CellState;
use bulkhead_model::{AccountId, CellId, Timestamp, api::control_plane::Dimension};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether a cell is certified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CellCertificate {
    /// No certificate: the cell takes no accounts.
    #[default]
    None,
    /// No certificate, and the control plane's configuration demands none. For tests, and only with cells of the blueprint `dev`.
    Waived,
    Held {
        build: String,
        /// Hex SHA-256 of the document, which `GET /v1/cells/{cell}/certificate` gives.
        digest: String,
        issued_at: Timestamp,
        expires_at: Timestamp,
    },
}

/// A cell that was compared when an account was placed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Considered {
    pub cell: CellId,
    /// The dimension with the least headroom, and that headroom in thousandths of the soft limit.
    pub scarcest: Dimension,
    pub free_permille: u64,
    /// Why the cell was ruled out, if it was.
    pub refused: Option<String>,
}

/// How the cell of an account was chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Placed {
    pub at: Timestamp,
    /// In ring order; the first cell with the most headroom was chosen.
    pub considered: Vec<Considered>,
    /// Cells that were not candidates, and why: closed, without a certificate, in another region, or not near on the ring.
    pub left_out: Vec<(CellId, String)>,
}

/// The cell of an account, and why it was chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explained {
    pub account_id: AccountId,
    pub cell: CellId,
    pub regions: Vec<String>,
    pub apart: Option<String>,
    /// `None` for accounts that are older than this record.
    pub placed: Option<Placed>,
}

/// An overview of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fleet {
    pub cells: Vec<FleetCell>,
    /// The headroom of the region that has the least.
    pub headroom_percent: u64,
    /// The headroom below which a region gets its next cell; `None` when the control plane does not stamp cells by itself.
    pub floor_percent: Option<u64>,
    /// What the control plane will do next in that region, or waits for.
    pub next: String,
    /// The headroom of each region and blueprint. Empty from older builds.
    #[serde(default)]
    pub headroom: Vec<BlueprintHeadroom>,
}

/// Headroom of the cells of one blueprint in one region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlueprintHeadroom {
    pub region: String,
    pub blueprint: String,
    /// Free capacity of its open cells together, in percent of one of them. A cell that is being stamped counts as 100.
    pub percent: u64,
    /// What the control plane will do next, or waits for.
    pub next: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FleetCell {
    pub cell: CellId,
    pub region: String,
    pub blueprint: String,
    pub state: CellState,
    /// When the cell is down: why, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down: Option<String>,
    pub certificate: CellCertificate,
    /// The build that its nodes run; `None` when no node answered lately.
    pub build: Option<String>,
    /// Ready nodes, out of `nodes`.
    pub ready: u64,
    pub nodes: u64,
    pub dimensions: Vec<FleetDimension>,
    /// A drain is moving the cell's accounts to other cells.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drain_running: bool,
    /// What it will do next, or waits for.
    pub next: String,
}

/// One dimension of one cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FleetDimension {
    pub dimension: Dimension,
    /// Reservations plus the usage outside them. For requests, the larger of the reserved and the measured rate.
    pub used: u64,
    pub capacity: u64,
    /// Above it the cell takes no new accounts.
    pub soft_limit: u64,
}
