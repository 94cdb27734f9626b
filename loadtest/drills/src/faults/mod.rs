//! Faults for local clusters: killed processes, power cuts, network partitions, full disks and flipped bits.
//!
//! Only child processes and those in `bulkhead node list` are signalled, and only if their pids were not reused.

mod bit_flips;
mod disks;
mod kill;
mod network;
pub mod outage;
mod power;
mod private_cluster;
mod slow_link;
mod standalone_server;

pub use bit_flips::flip_bits;
pub use disks::check_supported as check_disks_supported;
pub use kill::{PausedProcess, SignalError, VictimProcess};
pub use network::{Network, NetworkHost};
pub use outage::Victims;
pub use private_cluster::{CapacityLimits, ClusterOptions, PrivateCluster};
pub use slow_link::{SlowLink, connect_as_distant_client};
pub use standalone_server::{ServerOptions, StandaloneServer};

use anyhow::Context as _;
use std::{ffi::OsStr, process::Command};

/// Runs a system program. Fails with its standard error output if it does not succeed.
fn run_program(program: &str, arguments: &[impl AsRef<OsStr>]) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    let output = command.args(arguments).output().with_context(|| format!("cannot run `{program}`"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{command:?} failed: {}", stderr.trim());
    Ok(())
}
