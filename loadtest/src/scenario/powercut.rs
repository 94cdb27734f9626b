//! `powercut`: cuts the power of nodes under load, so that unsynced data is lost or torn. Every acknowledged object must survive.
//!
//! Each process has its own volume (see [`crate::powercut`]). One node, two, all nodes of the cell, or every process of the fleet lose
//! power at the same moment.

use super::rounds::{FaultRun, Options, Who};
use crate::{
    faults::ClusterOptions,
    powercut::{self, Losses},
};
use anyhow::Context;

/// Runs the rounds.
///
/// # Errors
/// When anything acknowledged is lost, stale or damaged, or a node does not come back.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    powercut::works_here().context("power cuts need /dev/fuse and the right to mount")?;
    let mut total = Losses::default();
    let ground = |seed| ClusterOptions { power: Some(seed), small: true, ..ClusterOptions::default() };
    options.play("powercut", ground, async |arena, round| run_round(arena, round, &mut total).await).await?;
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
        arena.cluster.kill(&names).await?;
        let power = arena.site().private().and_then(|private| private.power()).context("there is no power to cut")?;
        let losses = power.cut(&names).await?;
        let after = arena.recover(&names).await?;
        println!("{what} after {} ms: {}; {after}", moment.as_millis(), tell(&losses));
        anyhow::Ok(losses)
    };
    *total += one.await.with_context(|| what.clone())?;
    Ok(())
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
