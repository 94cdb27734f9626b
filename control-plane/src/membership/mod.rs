//! The control plane's own nodes: their status, their jobs, and their replacement.

pub mod api;
pub mod controller;
pub mod outdated_copy;
