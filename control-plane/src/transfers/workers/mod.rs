//! The registry of transfer workers: their records, and the API that operators and workers call.
//!
//! [`crate::dispatch`] assigns their jobs, and the crate [`bulkhead_worker`] implements the worker process.

pub mod api;
pub mod apply;
pub mod controller;
pub mod endpoints;
