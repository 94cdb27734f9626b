//! The registry of transfer workers: their records, and the API that operators and workers call.
//!
//! [`crate::dispatch`] assigns their jobs, and [`bulkhead_worker`] is their program.

pub mod api;
pub mod apply;
pub mod controller;
pub mod endpoints;
