//! Definitions of the API endpoints for managing cells.

use crate::{Cell, CellLoad, CellNodeJobs, CellStorage, NodeQuarantine, Operation, StampCell};
use bulkhead_model::api::{
    cell::{AddDisk, CellLifecycle, NodeDisk, RemoveDisk, ReplaceDisk},
    typed_endpoint::Endpoint,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

pub const STAMP: Endpoint<StampCell, Operation> =
    Endpoint::post("/v1/cells", "Stamp a cell from a blueprint. Safe to retry.").with_status(202);
pub const LIST: Endpoint<(), Vec<Cell>> = Endpoint::get("/v1/cells", "List cells.");
pub const SHOW: Endpoint<(), Cell, 1> = Endpoint::get("/v1/cells/{cell}", "Get a cell.");
pub const RESUME: Endpoint<(), Operation, 1> =
    Endpoint::post("/v1/cells/{cell}/resume", "Retry stamping a failed cell.").with_status(202);
pub const TEAR_DOWN: Endpoint<(), Operation, 1> =
    Endpoint::post("/v1/cells/{cell}/teardown", "Remove a cell that has never held an account.")
        .require_admin()
        .with_status(202);
pub const CLOSE: Endpoint<(), Cell, 1> = Endpoint::post("/v1/cells/{cell}/close", "Close the cell to new accounts.");
pub const OPEN: Endpoint<(), Cell, 1> = Endpoint::post("/v1/cells/{cell}/open", "Open the cell to new accounts.");
pub const RETIRE: Endpoint<(), Operation, 1> =
    Endpoint::post("/v1/cells/{cell}/retire", "Remove a drained cell.").require_admin().with_status(202);
pub const CERTIFICATE: Endpoint<(), serde_json::Value, 1> =
    Endpoint::get("/v1/cells/{cell}/certificate", "Get the cell's signed certificate.");
pub const CERTIFICATION_TRACE: Endpoint<(), serde_json::Value, 1> = Endpoint::get(
    "/v1/cells/{cell}/certificate/trace",
    "Get the measurements behind the cell's certificate. Only the node that ran the load test has them.",
);
pub const SET_CERTIFICATE: Endpoint<serde_json::Value, Cell, 1> =
    Endpoint::put("/v1/cells/{cell}/certificate", "Verify and store a certificate for the cell.");
pub const REPLACE_NODE: Endpoint<(), Cell, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/replace", "Replace a node. The new node gets a new id.")
        .with_status(202);
pub const STORAGE: Endpoint<(), CellStorage, 1> =
    Endpoint::get("/v1/cells/{cell}/storage", "Get the storage status of each node.");
pub const ADD_DISK: Endpoint<AddDisk, NodeDisk, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/disks", "Add a disk to a running node.")
        .audited_as(&[("AddDisk", "disk add")]);
pub const REPLACE_DISK: Endpoint<ReplaceDisk, NodeDisk, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/disks/replace", "Replace a disk whose chunks all have other copies.")
        .audited_as(&[("ReplaceDisk", "disk replace"), ("TakeDiskOffline", "disk replace")]);
pub const REPLACE_LOST_DISK: Endpoint<ReplaceDisk, NodeDisk, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/disks/replace-lost", "Replace a disk even if it held a last copy.")
        .require_admin()
        .audited_as(&[("ReplaceLostDisk", "disk replace --lost")]);
pub const REMOVE_DISK: Endpoint<RemoveDisk, NodeDisk, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/disks/remove", "Remove a disk whose chunks all have other copies.")
        .audited_as(&[("RemoveDisk", "disk remove")]);
pub const REMOVE_LOST_DISK: Endpoint<RemoveDisk, NodeDisk, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/disks/remove-lost", "Remove a disk even if it held a last copy.")
        .require_admin()
        .audited_as(&[("RemoveLostDisk", "disk remove --lost")]);
pub const LOAD: Endpoint<(), CellLoad, 1> = Endpoint::get("/v1/cells/{cell}/load", "Get the load on each node.");
pub const JOBS: Endpoint<(), Vec<CellNodeJobs>, 1> =
    Endpoint::get("/v1/cells/{cell}/jobs", "List the background jobs of each node.");
pub const LIFECYCLE_RULE_RESULTS: Endpoint<(), CellLifecycle, 1> =
    Endpoint::get("/v1/cells/{cell}/lifecycle", "Get the results of lifecycle rules in the cell.");
pub const QUARANTINE: Endpoint<(), Vec<NodeQuarantine>, 1> =
    Endpoint::get("/v1/cells/{cell}/quarantine", "List request shapes that are quarantined for crashing a node.");
pub const LIFT_QUARANTINE: Endpoint<(), (), 2> =
    Endpoint::delete("/v1/cells/{cell}/quarantine/{shape}", "Lift the quarantine of a request shape.");
pub const REPLACE_LOST_NODE: Endpoint<(), Cell, 2> =
    Endpoint::post("/v1/cells/{cell}/nodes/{node}/replace-lost", "Replace a node that has lost its data.")
        .require_admin()
        .with_status(202);
pub const BLUEPRINT: Endpoint<(), CellBlueprint, 1> =
    Endpoint::get("/v1/cells/{cell}/blueprint", "Get the blueprint from which the cell was stamped.");
pub const LAST_CERTIFICATION: Endpoint<(), AttemptResult, 1> =
    Endpoint::get("/v1/cells/{cell}/certificate/attempt", "Get the cell's latest load test result on this node.");
pub const PROVISIONER: Endpoint<(), ProvisionerInfo> =
    Endpoint::get("/v1/provisioner", "Get the kind of machines on which new cells run.");

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellBlueprint {
    /// The blueprint, as TOML.
    pub text: String,
    /// The limits of an account that has none of its own.
    pub account_limits: bulkhead_model::EffectiveLimits,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProvisionerInfo {
    /// Whether cells run on hosts, as in a fleet that was created with `bulkhead init`.
    pub has_hosts: bool,
    /// The blueprint that automatically stamped cells get. Without hosts, it is also the default of `cell stamp`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_blueprint: Option<String>,
}

/// The result of a load test, whether the cell passed or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttemptResult {
    /// The signed measurements, as JSON.
    pub certificate: String,
    /// The cell's blueprint, as TOML.
    pub blueprint: String,
    /// The HTML report, on the machine that answered.
    pub report_file: PathBuf,
}
