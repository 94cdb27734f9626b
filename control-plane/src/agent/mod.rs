//! Hosts: servers of one's own, each with the agent `bulkhead-host`, which runs the processes that the control plane orders.
//!
//! ```text
//!  bulkhead host join ─► check ─► enrolment ─► identity
//!                                                 ▼
//!  control plane ◄── report ── link ── orders ─► agent ─► configs, builds ─► processes
//! ```
//!
//! The agent listens nowhere. Orders are data: it makes every path and command line itself. It keeps the last orders, so a fleet starts without its control
//! plane, and it stops or deletes a node only when an order names it.

pub mod check;
pub mod configs;
pub(crate) mod link;
pub mod machine;
pub mod program;
pub mod runner;
#[cfg(test)]
mod runner_tests;
pub mod supervisor;
