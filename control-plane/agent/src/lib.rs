//! The host agent, `bulkhead-host`. It runs the processes listed in the desired state that the control plane sends.
//!
//! A machine becomes a host with `bulkhead host join`, which checks the machine, enrols it and stores its identity. The
//! agent then sends reports to the control plane, receives the desired state, and derives each process's configuration
//! and build from it.
//!
//! The agent accepts no commands over the network, and constructs every path and command line itself. It saves the last
//! desired state, so a fleet can start without its control plane. It stops or deletes a node only if the desired state
//! explicitly requires that.

pub mod check;
pub mod client;
pub mod config_check;
pub mod configs;
mod container;
pub mod disks;
mod endpoint;
pub mod limits;
pub mod machine;
mod metrics;
pub mod node_files;
mod node_limits;
pub mod overrides;
pub mod program;
pub mod report;
mod roles;
pub mod runner;
#[cfg(test)]
mod runner_tests;
pub mod secrets;
pub mod supervisor;

pub use endpoint::router_serves_only_plain_http;

/// Prepares a [cold start](bulkhead_hosting::cold_start). A failure must not keep the machine's processes down.
async fn retire_old_builds(host_dir: &bulkhead_hosting::host_dir::HostDir) {
    match bulkhead_hosting::cold_start::retire_old_builds(host_dir).await {
        Ok(builds) if builds.is_empty() => {}
        Ok(builds) => tracing::info!(?builds, "this program replaces builds that are too old for a rollout"),
        Err(error) => tracing::warn!(%error, "cannot check whether the installed builds are too old for a rollout"),
    }
}
