//! `powercut`: cuts the power of nodes under load, so that unsynced data is lost or torn. Every acknowledged object
//! must survive.
//!
//! Each process has its own volume (see [`crate::powercut`]). One node, two, all nodes of the cell, or every process of
//! the fleet lose power at the same moment.

use super::rounds::{self, FailureScope, FaultRun};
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
    rounds: rounds::RoundOptions,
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
        let mut site = rounds.service.start_private_cluster(cluster_options(rounds.seed)).await?;
        let private_cluster = site.private_cluster().context("there is no private cluster")?;
        return run_outside_cells(private_cluster, rounds.rounds)
            .await
            .inspect_err(|_| eprintln!("{}", private_cluster.fleet().log_tails()));
    }

    let mut total = PowerCutLosses::default();
    rounds
        .run_rounds("powercut", cluster_options, async |fault_run, round| run_round(fault_run, round, &mut total).await)
        .await?;
    println!("  {}", format_losses(&total));
    Ok(())
}

async fn run_round(fault_run: &mut FaultRun, round: u32, total: &mut PowerCutLosses) -> anyhow::Result<()> {
    let scope = FailureScope::random(&mut fault_run.rng);
    let names = fault_run.choose_victims(scope).await?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let description = format!("round {round}: power of {} cut", names.join(", "));
    let cut_and_recover = async {
        let delay = fault_run.run_traffic().await?;
        let losses =
            cut_power(fault_run.site().private_cluster().context("there is no private cluster")?, &names).await?;
        let recovery = fault_run.restart_and_verify(&names).await?;
        println!("{description} after {} ms: {}; {recovery}", delay.as_millis(), format_losses(&losses));
        anyhow::Ok(losses)
    };

    *total += cut_and_recover.await.with_context(|| description.clone())?;
    Ok(())
}

async fn run_outside_cells(private_cluster: &mut PrivateCluster, rounds: u32) -> anyhow::Result<()> {
    const ROUTER: &str = "router-1";
    const CONTROL_PLANE: &str = "control-plane-1";
    let id_file = private_cluster.fleet().data_dir().join(ROUTER).join("fleet");
    let table_file = id_file.with_file_name("routing.table");

    private_cluster.fleet().cluster().kill(&[ROUTER]).await?;
    for round in 1..=rounds {
        // Delete the router's saved state, so that it must save the fleet id again before it reports ready.
        for file in [&table_file, &id_file].into_iter().filter(|file| file.exists()) {
            fs::remove_file(file)?;
        }
        start(private_cluster, &[ROUTER]).await?;
        let fleet_id = fs::read(&id_file).context("the router did not save the fleet id")?;

        cut_power(private_cluster, &[ROUTER]).await?;
        anyhow::ensure!(fs::read(&id_file).ok() == Some(fleet_id), "round {round}: the router lost the fleet id");
    }

    cut_power(private_cluster, &[CONTROL_PLANE]).await?;
    start(private_cluster, &[CONTROL_PLANE, ROUTER]).await?;
    println!("powercut passed: {rounds} cuts of the router and one of the control plane");
    Ok(())
}

async fn cut_power(private_cluster: &mut PrivateCluster, names: &[&str]) -> anyhow::Result<PowerCutLosses> {
    private_cluster.fleet().cluster().kill(names).await?;
    private_cluster.power_cut_volumes().context("there is no power to cut")?.cut(names).await
}

async fn start(private_cluster: &PrivateCluster, names: &[&str]) -> anyhow::Result<()> {
    private_cluster.fleet().cluster().start_all(names).await?;
    private_cluster.fleet().cluster().wait_until_ready(RESTART_TIMEOUT, "not ready after the restart").await
}

fn format_losses(losses: &PowerCutLosses) -> String {
    format!(
        "{} files not synced, {} of {} unsynced KiB and {} of {} unsynced names lost",
        losses.dirty_files,
        losses.lost_bytes >> 10,
        losses.unsynced_bytes >> 10,
        losses.lost_dir_changes,
        losses.unsynced_dir_changes
    )
}
