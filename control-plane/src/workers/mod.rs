//! The control plane's API for transfer workers, and their records. [`crate::dispatch`] assigns their jobs, and [`bulkhead_worker`] is their program.

pub mod api;
pub mod apply;
pub mod controller;
pub mod endpoints;
