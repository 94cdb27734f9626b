//! Simulates a whole fleet from one seed. The real control plane, routers, workers, cells and command line run with
//! simulated tenants, a simulated operator and injected faults. `docs/internals/simulation.md` describes the
//! invariants, and how to add a feature.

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
