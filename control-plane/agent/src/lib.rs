//! The host agent, `bulkhead-host`. It runs the processes listed in its orders, the desired state that the control plane sends.
//!
//! ```text
//!  bulkhead host join ─► check ─► enrolment ─► identity
//!                                                 ▼
//!  control plane ◄── report ── link ── orders ─► agent ─► configs, builds ─► processes
//! ```
//!
//! The agent opens no ports and builds every path and command line itself. It saves the last orders, so a fleet can start without its control
//! plane. It stops or deletes a node only when explicitly ordered to.

pub mod check;
pub mod configs;
mod disks;
mod endpoint;
pub mod limits;
mod link;
pub mod machine;
pub mod program;
mod report;
pub mod runner;
#[cfg(test)]
mod runner_tests;
pub mod supervisor;
