//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::control_plane::{AccountMove, BeginMove, Cell, KeptCopy, Moves, ProposedMove};

pub const DRAIN: Endpoint<(), Cell, 1> =
    Endpoint::post("/v1/cells/{cell}/drain", "Move the cell's accounts away, then close it for good.");
pub const BEGIN: Endpoint<BeginMove, AccountMove, 1> =
    Endpoint::post("/v1/accounts/{account}/move", "Move the account to another cell. May be repeated.");
pub const SHOW: Endpoint<(), AccountMove, 1> =
    Endpoint::get("/v1/accounts/{account}/move", "The account's latest move.");
pub const CANCEL: Endpoint<(), AccountMove, 1> =
    Endpoint::post("/v1/accounts/{account}/move/cancel", "Give up a move that is not decided yet.");
pub const UNDO: Endpoint<(), AccountMove, 1> =
    Endpoint::post("/v1/accounts/{account}/move/undo", "Move the account back to the cell that keeps its copy.");
pub const RELEASE: Endpoint<(), Vec<KeptCopy>, 1> = Endpoint::post(
    "/v1/accounts/{account}/move/release",
    "Delete the account's kept copies as soon as its cell has read all of its bytes.",
)
.admin()
.query(&[("force", "true deletes them now, and removed standbys too, even if they are the last copies")]);
pub const LIST: Endpoint<(), Moves> =
    Endpoint::get("/v1/moves", "Moves of accounts, and the copies that they have left.");
pub const PROPOSALS: Endpoint<(), Vec<ProposedMove>> =
    Endpoint::get("/v1/moves/proposals", "Moves of accounts that take more than their share.");
