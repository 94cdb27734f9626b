//! API endpoints for long-running operations.

use crate::Operation;
use bulkhead_model::api::typed_endpoint::Endpoint;

pub const LIST: Endpoint<(), Vec<Operation>> = Endpoint::get("/v1/operations", "List recent operations.");
pub const SHOW: Endpoint<(), Operation, 1> = Endpoint::get("/v1/operations/{operation}", "Get an operation.");
