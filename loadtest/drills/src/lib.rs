//! Fault drills and benchmarks: the `bulkhead-drills` executable, to which `bulkhead-loadtest` forwards these commands.
//!
//! Development builds do not optimise this crate, so code that limits the request rate belongs in
//! [`bulkhead_loadtest`]. Must not depend on any server crate.

pub mod command;
mod cpu_quota;
#[cfg(test)]
mod engine_tests;
#[cfg(test)]
mod fake_store;
mod faults;
mod idle_priority;
mod limits;
mod oracle;
mod powercut;
mod scenario;
mod settings;
