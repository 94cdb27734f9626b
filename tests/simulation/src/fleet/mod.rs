//! Simulates a whole fleet from one seed. The real control plane, routers, workers, cells and command line run with
//! simulated tenants, a simulated operator and injected faults. `docs/internals/simulation.md` describes the
//! invariants, and how to add a feature.

mod certificate;
mod features;
mod fsync;
mod history;
mod installer;
mod layout;
mod object_audit;
mod operator;
pub mod oracle;
mod programs;
mod provisioner;
mod run;
pub mod runner;
mod sites;
mod steps;
mod tenant;
mod transfer_observer;
mod world;
