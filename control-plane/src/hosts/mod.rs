//! Hosts, which are the operator's own servers that have joined the fleet: enrolment, roles, drains, replacement and
//! removal.

pub(crate) mod api;
pub mod apply;
pub mod controller;
pub mod plan;
mod read;
pub mod record;
pub mod rules;
