//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::control_plane::Operation;

pub const LIST: Endpoint<(), Vec<Operation>> = Endpoint::get("/v1/operations", "The latest operations.");
pub const SHOW: Endpoint<(), Operation, 1> = Endpoint::get("/v1/operations/{operation}", "One operation.");
