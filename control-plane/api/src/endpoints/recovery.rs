//! API endpoints for recovery and write-offs.

use crate::{CellNodeAddress, Operation, RecoveryStatus, WriteOffImpact, WrittenOffAccount};
use bulkhead_model::api::typed_endpoint::Endpoint;

pub const WRITE_OFF_IMPACT: Endpoint<(), WriteOffImpact, 1> =
    Endpoint::get("/v1/cells/{cell}/write-off", "Show what would be lost by writing off the cell.");
pub const WRITE_OFF: Endpoint<(), Operation, 1> = Endpoint::post(
    "/v1/cells/{cell}/write-off",
    "Write off a lost cell and its accounts. Fails if a running node still has data.",
)
.require_admin()
.with_status(202);
pub const LIST_WRITTEN_OFF_ACCOUNTS: Endpoint<(), Vec<WrittenOffAccount>, 1> =
    Endpoint::get("/v1/cells/{cell}/written-off", "List the accounts that were written off with the cell.")
        .with_query_params(&[("after", "start listing after this account id")]);
pub const DOWNLOAD_SNAPSHOT: Endpoint<(), ()> =
    Endpoint::get("/v1/backup", "Download a snapshot of the directory for `bulkhead control-plane recover`.")
        .require_admin();
pub const SHOW: Endpoint<(), RecoveryStatus> =
    Endpoint::get("/v1/recovery", "Show the status of the directory recovery, including conflicts.");
pub const FINISH: Endpoint<(), RecoveryStatus> = Endpoint::post(
    "/v1/recovery/finish",
    "Publish the routing table and allow failovers while some cells are unreachable.",
)
.require_admin();
pub const ADD_NODE: Endpoint<CellNodeAddress, RecoveryStatus> =
    Endpoint::post("/v1/recovery/nodes", "Add the address of a node that the recovery cannot find.").require_admin();
pub const DISCARD_UNSENT_WRITES: Endpoint<(), (), 1> =
    Endpoint::delete("/v1/cells/{cell}/unsent", "Give up the data of a written-off cell that has returned.")
        .require_admin();
