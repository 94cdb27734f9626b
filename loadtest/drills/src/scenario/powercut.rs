//! `powercut`: cuts the power of nodes under load, so that unsynced data is lost or torn. Every acknowledged object
//! must survive.
//!
//! Each process has its own simulated file system (see [`crate::powercut`]). One node, two nodes, all nodes of the
//! cell, or all processes of the fleet lose power at the same moment.

use super::fault_rounds::{self, FailureScope, FaultRoundFixture};
use crate::{
    faults::{ClusterOptions, PrivateCluster},
    powercut::{self, PowerCutLosses},
};
use anyhow::Context;
use bulkhead_loadtest::limits::RESTART_TIMEOUT;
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
    let cluster_options =
        |seed| ClusterOptions { power_cut_seed: Some(seed), small_logs_and_extents: true, ..ClusterOptions::default() };
    let Options { rounds, outside_cells } = options;
    if *outside_cells {
        let mut service = rounds.service.start_private_cluster(cluster_options(rounds.seed)).await?;
        let private_cluster = service.private_cluster().context("there is no private cluster")?;
        return cut_router_and_control_plane_power(private_cluster, rounds.rounds)
            .await
            .inspect_err(|_| eprintln!("{}", private_cluster.fleet().log_tails()));
    }

    let mut total_losses = PowerCutLosses::default();
    rounds
        .run_rounds("powercut", cluster_options, async |fixture, round| {
            run_round(fixture, round, &mut total_losses).await
        })
        .await?;
    println!("  {}", format_losses(&total_losses));
    Ok(())
}

async fn run_round(
    fixture: &mut FaultRoundFixture,
    round: u32,
    total_losses: &mut PowerCutLosses,
) -> anyhow::Result<()> {
    let scope = FailureScope::random(&mut fixture.rng);
    let process_names = fixture.choose_victims(scope).await?;
    let process_names: Vec<&str> = process_names.iter().map(String::as_str).collect();
    let description = format!("round {round}: power of {} cut", process_names.join(", "));
    let cut_and_recover = async {
        let delay = fixture.run_traffic_for_random_time().await?;
        let losses =
            cut_power(fixture.service().private_cluster().context("there is no private cluster")?, &process_names)
                .await?;
        let restart_stats = fixture.restart_and_verify(&process_names).await?;
        println!("{description} after {} ms: {}; {restart_stats}", delay.as_millis(), format_losses(&losses));
        anyhow::Ok(losses)
    };

    *total_losses += cut_and_recover.await.with_context(|| description.clone())?;
    Ok(())
}

async fn cut_router_and_control_plane_power(
    private_cluster: &mut PrivateCluster,
    round_count: u32,
) -> anyhow::Result<()> {
    const ROUTER: &str = "router-1";
    const CONTROL_PLANE: &str = "control-plane-1";
    let fleet_id_file = private_cluster.fleet().data_dir().join(ROUTER).join("fleet");
    let routing_table_file = fleet_id_file.with_file_name("routing.table");

    private_cluster.fleet().cluster().kill(&[ROUTER]).await?;
    for round in 1..=round_count {
        // Delete the router's saved state, so that it must save the fleet id again before it reports ready.
        for file in [&routing_table_file, &fleet_id_file].into_iter().filter(|file| file.exists()) {
            fs::remove_file(file)?;
        }
        start_processes(private_cluster, &[ROUTER]).await?;
        let fleet_id = fs::read(&fleet_id_file).context("the router did not save the fleet id")?;

        cut_power(private_cluster, &[ROUTER]).await?;
        anyhow::ensure!(fs::read(&fleet_id_file).ok() == Some(fleet_id), "round {round}: the router lost the fleet id");
    }

    cut_power(private_cluster, &[CONTROL_PLANE]).await?;
    start_processes(private_cluster, &[CONTROL_PLANE, ROUTER]).await?;
    println!("powercut passed: {round_count} cuts of the router and one of the control plane");
    Ok(())
}

async fn cut_power(private_cluster: &mut PrivateCluster, process_names: &[&str]) -> anyhow::Result<PowerCutLosses> {
    private_cluster.fleet().cluster().kill(process_names).await?;
    private_cluster.power_cut_volumes().context("there is no power to cut")?.cut_power(process_names).await
}

async fn start_processes(private_cluster: &PrivateCluster, process_names: &[&str]) -> anyhow::Result<()> {
    private_cluster.fleet().cluster().start_all(process_names).await?;
    private_cluster.fleet().cluster().wait_until_ready(RESTART_TIMEOUT, "not ready after the restart").await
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
