//! API endpoints for moves and drains, shared by the server and the CLI.

use crate::http::endpoint::Endpoint;
use bulkhead_api::{AccountMove, Cell, KeptCopy, MoveOverview, MoveRequest, ProposedMove};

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
