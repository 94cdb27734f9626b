//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::{
    cell::CellLifecycle,
    control_plane::{Cell, CellLoad, CellNodeJobs, CellStorage, NodeQuarantine, Operation, StampCell},
};

pub const STAMP: Endpoint<StampCell, Operation> =
    Endpoint::post("/v1/cells", "Stamp a cell from a blueprint. May be repeated.").status(202);
pub const LIST: Endpoint<(), Vec<Cell>> = Endpoint::get("/v1/cells", "All cells.");
pub const SHOW: Endpoint<(), Cell, 1> = Endpoint::get("/v1/cells/{cell}", "One cell.");
pub const RESUME: Endpoint<(), Operation, 1> =
    Endpoint::post("/v1/cells/{cell}/resume", "Retry stamping a failed cell.").status(202);
pub const TEAR_DOWN: Endpoint<(), Operation, 1> =
    Endpoint::post("/v1/cells/{cell}/teardown", "Remove a cell that never took an account.").admin().status(202);
pub const CLOSE: Endpoint<(), Cell, 1> = Endpoint::post("/v1/cells/{cell}/close", "Stop taking new accounts.");
pub const OPEN: Endpoint<(), Cell, 1> = Endpoint::post("/v1/cells/{cell}/open", "Take new accounts again.");
pub const RETIRE: Endpoint<(), Operation, 1> =
    Endpoint::post("/v1/cells/{cell}/retire", "Remove a drained cell.").admin().status(202);
pub const CERTIFICATE: Endpoint<(), serde_json::Value, 1> =
    Endpoint::get("/v1/cells/{cell}/certificate", "The cell's signed certificate.");
pub const SET_CERTIFICATE: Endpoint<serde_json::Value, Cell, 1> =
    Endpoint::put("/v1/cells/{cell}/certificate", "Store a certificate for the cell, if valid.");
pub const REPLACE_NODE: Endpoint<(), Cell, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/replace", "Replace a node by one with a new id.").status(202);
pub const STORAGE: Endpoint<(), CellStorage, 1> =
    Endpoint::get("/v1/cells/{cell}/storage", "Chunk storage of each node.");
pub const LOAD: Endpoint<(), CellLoad, 1> = Endpoint::get("/v1/cells/{cell}/load", "Load of each node.");
pub const JOBS: Endpoint<(), Vec<CellNodeJobs>, 1> =
    Endpoint::get("/v1/cells/{cell}/jobs", "Background jobs of each node.");
pub const LIFECYCLE: Endpoint<(), CellLifecycle, 1> =
    Endpoint::get("/v1/cells/{cell}/lifecycle", "What lifecycle rules did in the cell's buckets.");
pub const QUARANTINE: Endpoint<(), Vec<NodeQuarantine>, 1> =
    Endpoint::get("/v1/cells/{cell}/quarantine", "Requests refused because they crashed a node.");
pub const LIFT_QUARANTINE: Endpoint<(), (), 2> =
    Endpoint::delete("/v1/cells/{cell}/quarantine/{shape}", "Allow such a request again.");
pub const REPLACE_LOST_NODE: Endpoint<(), Cell, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/replace-lost", "Replace a node whose data is gone.")
        .admin()
        .status(202);
