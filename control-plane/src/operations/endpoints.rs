//! Endpoint definitions shared by the server and the CLI.

use crate::http::endpoint::Endpoint;
use bulkhead_api::Operation;

pub const LIST: Endpoint<(), Vec<Operation>> = Endpoint::get("/v1/operations", "List recent operations.");
pub const SHOW: Endpoint<(), Operation, 1> = Endpoint::get("/v1/operations/{operation}", "Get an operation.");
