//! Simulates a whole fleet from one seed: the real control plane, routers, workers, cells and command line, under
//! tenants, an operator and faults.
//!
//! `docs/internals/simulation.md` describes the rules, and how to add a feature.

mod audit;
mod certificate;
mod features;
mod fsync;
mod history;
mod installer;
mod layout;
mod operator;
pub mod oracle;
mod plan;
mod programs;
mod provisioner;
pub mod runner;
mod scenario;
mod tenant;
mod traffic;
mod world;
