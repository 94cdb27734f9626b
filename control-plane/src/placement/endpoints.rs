//! Endpoint definitions shared by the server and the CLI.

use crate::http::endpoint::Endpoint;
use bulkhead_api::Fleet;

pub const FLEET: Endpoint<(), Fleet> =
    Endpoint::get("/v1/fleet", "Get the usage, capacity and next automatic step of every cell.");
