//! Endpoint definitions shared by the server and the CLI.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::control_plane::Fleet;

pub const FLEET: Endpoint<(), Fleet> =
    Endpoint::get("/v1/fleet", "Get the usage, capacity and next automatic step of every cell.");
