//! The calls of this subject, as the server and the command line share them.

use crate::{bootstrap::CellAt, http::endpoint::Endpoint};
use bulkhead_model::api::control_plane::{AtStake, Operation, Recovery, WrittenOffAccount};

pub const AT_STAKE: Endpoint<(), AtStake, 1> =
    Endpoint::get("/v1/cells/{cell}/write-off", "What is given up if the cell is written off.");
pub const WRITE_OFF: Endpoint<(), Operation, 1> = Endpoint::post(
    "/v1/cells/{cell}/write-off",
    "Give up a cell whose data is lost, with its accounts. Refused while a node has data.",
)
.admin()
.status(202);
pub const WRITTEN_OFF: Endpoint<(), Vec<WrittenOffAccount>, 1> =
    Endpoint::get("/v1/cells/{cell}/written-off", "The accounts that were written off with the cell.")
        .query(&[("after", "only accounts after this one")]);
pub const SNAPSHOT: Endpoint<(), ()> =
    Endpoint::get("/v1/backup", "A snapshot of the directory, for `bulkhead control-plane recover`.").admin();
pub const SHOW: Endpoint<(), Recovery> =
    Endpoint::get("/v1/recovery", "Whether the directory agrees with the cells, and what two accounts claim.");
pub const FINISH: Endpoint<(), Recovery> =
    Endpoint::post("/v1/recovery/finish", "Publish routing and allow failovers although cells do not answer.").admin();
pub const ADD_NODE: Endpoint<CellAt, Recovery> =
    Endpoint::post("/v1/recovery/nodes", "Give a recovery the address of a node that it cannot find.").admin();
