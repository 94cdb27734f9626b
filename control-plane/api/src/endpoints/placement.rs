//! API endpoints for the fleet's capacity.

use crate::FleetOverview;
use bulkhead_model::api::typed_endpoint::Endpoint;

pub const FLEET: Endpoint<(), FleetOverview> =
    Endpoint::get("/v1/fleet", "Get the usage, capacity and next automatic step of every cell.");
