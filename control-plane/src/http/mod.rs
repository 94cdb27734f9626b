//! What all routes share: access control, errors, idempotency keys, and the OpenAPI document.

pub mod access;
pub mod error;
pub mod extract;
mod idempotency;
pub mod names;
pub mod openapi;
pub mod operations;
pub mod periods;
pub mod routes;
