//! API endpoints for moves, drains and the successors of cells.

use crate::{AccountMove, Cell, KeptCopy, MoveOverview, MoveRequest, Operation, ProposedMove};
use bulkhead_model::{
    CellId,
    api::{control_plane::ResourceAmounts, typed_endpoint::Endpoint},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const DRAIN: Endpoint<(), Cell, 1> =
    Endpoint::post("/v1/cells/{cell}/drain", "Move all accounts out of the cell, then close it permanently.");
pub const START: Endpoint<MoveRequest, AccountMove, 1> =
    Endpoint::post("/v1/accounts/{account}/move", "Move the account to another cell. Safe to retry.");
pub const SHOW: Endpoint<(), AccountMove, 1> =
    Endpoint::get("/v1/accounts/{account}/move", "Show the account's latest move.");
pub const CANCEL: Endpoint<(), AccountMove, 1> =
    Endpoint::post("/v1/accounts/{account}/move/cancel", "Cancel a move before its cutover completes.");
pub const UNDO: Endpoint<(), AccountMove, 1> =
    Endpoint::post("/v1/accounts/{account}/move/undo", "Move the account back to the cell that has its kept copy.");
pub const RELEASE_COPIES: Endpoint<(), Vec<KeptCopy>, 1> = Endpoint::post(
    "/v1/accounts/{account}/move/release",
    "Delete the account's kept copies after verifying the data in its current cell.",
)
.require_admin()
.with_query_params(&[(
    "force",
    "if true, delete kept copies and removed standbys without verification, even if no other copy exists",
)]);
pub const LIST: Endpoint<(), MoveOverview> = Endpoint::get("/v1/moves", "List moves and kept copies.");
pub const LIST_PROPOSALS: Endpoint<(), Vec<ProposedMove>> =
    Endpoint::get("/v1/moves/proposals", "List proposed moves for accounts that exceed their share of a cell.");
pub const DRAIN_BLOCKERS: Endpoint<(), Vec<String>, 1> =
    Endpoint::get("/v1/cells/{cell}/drain/blockers", "List what a drain of the cell must wait for, other than moves.");
pub const PLAN_SUCCESSOR: Endpoint<StampSuccessor, SuccessorPlan, 1> = Endpoint::post_with_read_access(
    "/v1/cells/{cell}/successor/plan",
    "Check that a new cell could replace this cell. Changes nothing.",
);
pub const STAMP_SUCCESSOR: Endpoint<StampSuccessor, Operation, 1> = Endpoint::post(
    "/v1/cells/{cell}/successor",
    "Stamp the cell that will receive this cell's accounts when it is drained. Safe to retry.",
)
.require_admin()
.with_status(202);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StampSuccessor {
    /// The name of the new cell.
    pub name: CellId,
    pub blueprint: String,
    /// The blueprint itself (TOML), if the control plane does not have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blueprint_text: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SuccessorPlan {
    /// The blueprint of the new cell, as TOML.
    pub blueprint_text: String,
    /// The capacity that the old cell's accounts and copies use or reserve.
    pub required: ResourceAmounts,
    /// Configuration that refers to the old cell, and how to change it.
    pub warnings: Vec<String>,
}
