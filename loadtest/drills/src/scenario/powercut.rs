//! `powercut`: cuts the power of nodes under load, so that unsynced data is lost or torn. Every acknowledged object must survive.
//!
//! Each process has its own volume (see [`crate::powercut`]). One node, two, all nodes of the cell, or every process of the fleet lose
//! power at the same moment.

use super::rounds::{self, FaultRun, Who};
use crate::{
    faults::{ClusterOptions, PrivateCluster},
    powercut::{self, Losses},
};
use anyhow::Context;
use bulkhead_loadtest::limits::RESTART_TIMEOUT;
use clap::Args;
use std::fs;

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    rounds: rounds::Options,
    /// Instead of nodes under load, cut the router right after each start, and finally the control plane
    #[arg(long)]
    outside_cells: bool,
}

/// Runs the rounds.
///
/// # Errors
/// When anything acknowledged is lost, stale or damaged, or a node does not come back.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    powercut::works_here().context("power cuts need /dev/fuse and the right to mount")?;
    let ground = |seed| ClusterOptions { power: Some(seed), small: true, ..ClusterOptions::default() };
    let Options { rounds, outside_cells } = options;
    if *outside_cells {
        let mut site = rounds.service.open_on(ground(rounds.seed)).await?;
        let private = site.private().context("there is no private cluster")?;
        return run_outside_cells(private, rounds.rounds)
            .await
            .inspect_err(|_| eprintln!("{}", private.fleet().logs()));
    }

    let mut total = Losses::default();
    rounds.play("powercut", ground, async |arena, round| run_round(arena, round, &mut total).await).await?;
    println!("  {}", tell(&total));
    Ok(())
}

async fn run_round(arena: &mut FaultRun, round: u32, total: &mut Losses) -> anyhow::Result<()> {
    let who = Who::draw(&mut arena.dice);
    let names = arena.choose(who).await?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let what = format!("round {round}: power of {} cut", names.join(", "));
    let one = async {
        let moment = arena.work().await?;
        let losses = cut(arena.site().private().context("there is no private cluster")?, &names).await?;
        let after = arena.recover(&names).await?;
        println!("{what} after {} ms: {}; {after}", moment.as_millis(), tell(&losses));
        anyhow::Ok(losses)
    };
    *total += one.await.with_context(|| what.clone())?;
    Ok(())
}

async fn run_outside_cells(private: &mut PrivateCluster, rounds: u32) -> anyhow::Result<()> {
    const ROUTER: &str = "router-1";
    const CONTROL_PLANE: &str = "control-plane-1";
    let id_file = private.fleet().data().join(ROUTER).join("fleet");
    let table_file = id_file.with_file_name("routing.table");

    private.fleet().cluster().kill(&[ROUTER]).await?;
    for round in 1..=rounds {
        // A router without these files must save the fleet id again before it is ready.
        for file in [&table_file, &id_file].into_iter().filter(|file| file.exists()) {
            fs::remove_file(file)?;
        }
        start(private, &[ROUTER]).await?;
        let fleet_id = fs::read(&id_file).context("the router did not save the fleet id")?;

        cut(private, &[ROUTER]).await?;
        anyhow::ensure!(fs::read(&id_file).ok() == Some(fleet_id), "round {round}: the router lost the fleet id");
    }

    cut(private, &[CONTROL_PLANE]).await?;
    start(private, &[CONTROL_PLANE, ROUTER]).await?;
    println!("powercut passed: {rounds} cuts of the router and one of the control plane");
    Ok(())
}

async fn cut(private: &mut PrivateCluster, names: &[&str]) -> anyhow::Result<Losses> {
    private.fleet().cluster().kill(names).await?;
    private.power().context("there is no power to cut")?.cut(names).await
}

async fn start(private: &PrivateCluster, names: &[&str]) -> anyhow::Result<()> {
    private.fleet().cluster().start_all(names).await?;
    private.fleet().cluster().expect_ready(RESTART_TIMEOUT, "not ready after the restart").await
}

fn tell(losses: &Losses) -> String {
    format!(
        "{} files not synced, {} of {} unsynced KiB and {} of {} unsynced names lost",
        losses.dirty_files,
        losses.lost_bytes >> 10,
        losses.unsynced_bytes >> 10,
        losses.lost_names,
        losses.unsynced_names
    )
}
