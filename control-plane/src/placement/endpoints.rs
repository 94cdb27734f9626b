//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::control_plane::Fleet;

pub const FLEET: Endpoint<(), Fleet> =
    Endpoint::get("/v1/fleet", "Usage and capacity of every cell, and the next step.");
