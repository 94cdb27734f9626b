//! Code shared by all routes: access control, errors, idempotency keys and the OpenAPI document.

pub mod access;
pub mod account_names;
mod directory_guards;
pub mod error;
pub mod extract;
mod idempotency;
pub mod machines;
pub mod openapi;
pub mod routes;
pub mod sessions;

pub use bulkhead_model::api::typed_endpoint as endpoint;
