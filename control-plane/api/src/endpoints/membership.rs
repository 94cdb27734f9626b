//! API endpoints for the control plane's own nodes.

use crate::ControlPlaneStatus;
use bulkhead_model::api::{
    cell::{Member, NodeJobs},
    typed_endpoint::Endpoint,
};

pub const REPLACE_NODE: Endpoint<Member, ControlPlaneStatus, 1> =
    Endpoint::post("/v1/nodes/{node}/replace", "Replace a node of the control plane that has lost its data.")
        .require_admin();
pub const STATUS: Endpoint<(), ControlPlaneStatus> =
    Endpoint::get("/v1/status", "Get the status of this control plane node.").allow_machine_token();
pub const JOBS: Endpoint<(), NodeJobs> =
    Endpoint::get("/v1/jobs", "List the background jobs of this control plane node.");
