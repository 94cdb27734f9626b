//! `powercut`: cuts the power of nodes under load, so that unsynced data is lost or torn. Every acknowledged object
//! must survive.
//!
//! Each process has its own simulated file system (see [`crate::powercut`]). One node, two nodes, all nodes of the
//! cell, or all processes of the fleet lose power at the same moment.

use super::{
    fault_rounds,
    runner::{Fixture, Scenario},
    traffic::TrafficClients,
};
use crate::{
    faults::{ClusterOptions, outage},
    powercut::{self, PowerCutLosses},
};
use anyhow::Context;
use clap::Args;
use std::fs;

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    rounds: fault_rounds::RoundOptions,
    /// Instead of cutting the power of nodes under load, cut that of the router right after each start, and finally
    /// that of the control plane
    #[arg(long)]
    outside_cells: bool,
}

/// Runs the rounds.
///
/// # Errors
/// Fails if an acknowledged write is lost, stale or damaged, or a node does not restart.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    powercut::check_supported().context("power cuts need /dev/fuse and the right to mount")?;
    let cluster_options = |seed| ClusterOptions { power_cut_seed: Some(seed), ..ClusterOptions::small() };
    let Options { rounds, outside_cells } = options;
    if *outside_cells {
        let drill = async |fixture: &mut Fixture| cut_router_and_control_plane_power(fixture, rounds.rounds).await;
        return Scenario::new("powercut", cluster_options(rounds.seed), rounds.seed).run(&rounds.service, drill).await;
    }

    let mut total_losses = PowerCutLosses::default();
    let cut_power = async |fixture: &mut Fixture, _: &TrafficClients, _| {
        let victims = fixture.random_victims().await?;
        let names = outage::names(&victims);
        let losses = fixture.service.private_cluster()?.cut_power(&names).await?;
        let description = format!("power of {} cut: {}", names.join(", "), format_losses(&losses));
        total_losses += losses;
        Ok(format!("{description}; {}", fixture.restart_after_random_time(&names).await?))
    };

    rounds.run_rounds("powercut", cluster_options, cut_power).await?;
    println!("  {}", format_losses(&total_losses));
    Ok(())
}

async fn cut_router_and_control_plane_power(fixture: &mut Fixture, round_count: u32) -> anyhow::Result<()> {
    const ROUTER: &str = "router-1";
    const CONTROL_PLANE: &str = "control-plane-1";
    let fleet_id_file = fixture.cluster.data_dir().join(ROUTER).join("fleet");
    let routing_table_file = fleet_id_file.with_file_name("routing.table");

    fixture.cluster.kill(&[ROUTER]).await?;
    for round in 1..=round_count {
        // Delete the router's saved state, so that it must save the fleet id again before it reports ready.
        for file in [&routing_table_file, &fleet_id_file].into_iter().filter(|file| file.exists()) {
            fs::remove_file(file)?;
        }
        outage::restart(&fixture.cluster, &[ROUTER]).await?;
        let fleet_id = fs::read(&fleet_id_file).context("the router did not save the fleet id")?;

        fixture.service.private_cluster()?.cut_power(&[ROUTER]).await?;
        anyhow::ensure!(fs::read(&fleet_id_file).ok() == Some(fleet_id), "round {round}: the router lost the fleet id");
    }

    fixture.service.private_cluster()?.cut_power(&[CONTROL_PLANE]).await?;
    outage::restart(&fixture.cluster, &[CONTROL_PLANE, ROUTER]).await?;
    println!("powercut passed: {round_count} cuts of the router and one of the control plane");
    Ok(())
}

/// Describes how much unsynced data a power cut lost.
pub fn format_losses(losses: &PowerCutLosses) -> String {
    format!(
        "{} files not synced, {} of {} unsynced KiB and {} of {} unsynced names lost",
        losses.dirty_files,
        losses.lost_bytes >> 10,
        losses.unsynced_bytes >> 10,
        losses.lost_dir_changes,
        losses.unsynced_dir_changes
    )
}
