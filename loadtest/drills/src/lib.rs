//! Fault tests and benchmarks. They form the `bulkhead-drills` executable, to which `bulkhead-loadtest` forwards the
//! corresponding commands.
//!
//! Development builds do not optimise this crate, so code whose speed determines the achievable request rate belongs in
//! [`bulkhead_loadtest`]. This crate must not depend on any server crate.

pub mod command;
mod cpu_quota;
#[cfg(test)]
mod fake_store;
mod faults;
mod idle_priority;
mod limits;
#[cfg(test)]
mod load_engine_tests;
mod memory_cap;
mod powercut;
mod scenario;
mod service_under_test;
