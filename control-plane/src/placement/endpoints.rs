//! Endpoint definitions shared by the server and the CLI.

use crate::http::endpoint::Endpoint;
use bulkhead_api::FleetOverview;

pub const FLEET: Endpoint<(), FleetOverview> =
    Endpoint::get("/v1/fleet", "Get the usage, capacity and next automatic step of every cell.");
