//! `wipe`: stops a node under load, removes its data and replaces the node with one command. Prints the time until the
//! cell has all chunk copies again, and the clients' latencies before, during and after the replacement.

use super::{
    objects::{self, ObjectSet},
    redundancy::node_reports,
    runner::{Fixture, Scenario, poll},
    traffic::{TrafficClients, TrafficProfile},
};
use crate::{
    faults::{ClusterOptions, Victims},
    limits::FULL_REDUNDANCY_TIMEOUT,
    service_under_test::ServiceOptions,
};
use anyhow::Context;
use bulkhead_api::ReplaceStep;
use bulkhead_loadtest::{clock, fleet::ProcessInfo, report::parse_size};
use bulkhead_model::NodeId;
use clap::{Args, ValueEnum};
use futures::{TryFutureExt as _, future::try_join};
use std::time::Duration;

const OBJECT_SIZE_RANGE: std::ops::RangeInclusive<u64> = 4 << 10..=16 << 20;

#[derive(Debug, Args)]
pub struct WipeOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// The node to wipe
    #[arg(long, value_enum, default_value_t = NodeRole::Leader)]
    who: NodeRole,
    /// Total size of the objects that are written first; all must be copied to the new node
    #[arg(long, value_parser = parse_size, default_value = "512MiB")]
    size: u64,
    /// Clients that write, read, delete and list meanwhile
    #[arg(long, default_value_t = 4)]
    clients: u64,
    /// Seconds of load before and after the replacement
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Seed for object lengths and the clients' choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum NodeRole {
    Leader,
    Follower,
}

/// Runs the test.
///
/// # Errors
/// Fails if an acknowledged write is lost or damaged, or copies stay missing.
pub async fn run(options: &WipeOptions) -> anyhow::Result<()> {
    let scenario = Scenario::new("wipe", ClusterOptions::small_and_fast(), options.seed)
        .requiring_bytes(options.size * 8 + (6 << 30));
    scenario.run(&options.service, async |fixture| run_scenario(fixture, options).await).await
}

async fn run_scenario(fixture: &mut Fixture, options: &WipeOptions) -> anyhow::Result<()> {
    let lengths = objects::random_lengths(OBJECT_SIZE_RANGE, options.size, &mut fixture.rng);
    let mut initial_objects = ObjectSet::new(&fixture.account);
    let write_stats = initial_objects.write("still", &lengths).await?;
    println!("written: {write_stats}");
    fixture.wait_for_full_redundancy().await?;

    let traffic = TrafficClients::start(&fixture.account, options.clients, options.seed, TrafficProfile::WithPauses);
    let phase_duration = Duration::from_secs(options.seconds);
    traffic.wait_for_writes().await?;
    traffic.latencies.finish_phase();
    tokio::time::sleep(phase_duration).await;
    let before = traffic.latencies.finish_phase();

    let victims = match options.who {
        NodeRole::Leader => Victims::Leader,
        NodeRole::Follower => Victims::Follower,
    };
    let victim = victims.find(&fixture.cluster, &fixture.cell).await?.remove(0);
    traffic.write_acks.reset(clock::now());
    let timeline = wipe_and_replace(fixture, &victim).await?;
    let pause_during = traffic.write_acks.longest_pause(clock::now());
    let during = traffic.latencies.finish_phase();
    traffic.check_no_violations()?;

    traffic.write_acks.reset(clock::now());
    tokio::time::sleep(phase_duration).await;
    let pause_after = traffic.write_acks.longest_pause(clock::now());
    let after = traffic.latencies.finish_phase();
    traffic.verify().await?;
    let totals = traffic.stop().await?;
    let read_stats = initial_objects.verify().await?;
    println!("wipe passed: {} ({:?}) wiped under load, seed {}\n{timeline}", victim.name, options.who, options.seed);
    for (name, phase) in [("before", &before), ("during", &during), ("after", &after)] {
        println!("{}", phase.format_lines(name));
    }

    println!("  longest pause of writes: {pause_during:.2?} during the replacement, {pause_after:.2?} after it");
    println!("{totals}\n  verified of the objects written first: {read_stats}");
    Ok(())
}

/// Stops the node, removes its data and replaces it. Returns a description of the time until each step.
async fn wipe_and_replace(fixture: &Fixture, victim: &ProcessInfo) -> anyhow::Result<String> {
    let node_id = victim.node.context("the node has no number")?;
    let data_dir = victim.data_dir()?;
    let started_at = clock::now();
    let elapsed = || clock::now() - started_at;
    fixture.cluster.stop(&victim.name).await?;
    std::fs::remove_dir_all(&data_dir).with_context(|| format!("removing {}", data_dir.display()))?;
    let wiped = elapsed();

    let replace = fixture.cluster.replace_node(&fixture.cell, node_id, FULL_REDUNDANCY_TIMEOUT).map_ok(|()| elapsed());
    let (replaced, voters_restored) =
        try_join(replace, wait_for_new_voter(fixture, node_id).map_ok(|()| elapsed())).await?;
    let storage = fixture.wait_for_full_redundancy().await?;

    let copies: u64 = node_reports(&storage).map(|node| node.repaired_copies).sum();
    let mib: u64 = node_reports(&storage).map(|node| node.repaired_bytes >> 20).sum();
    println!("{}: {copies} copies ({mib} MiB) restored", victim.name);
    Ok(format!(
        "  data gone after {wiped:.1?}; three voters after {voters_restored:.1?}; `node replace` done after \
         {replaced:.1?}; no copy missing on any node, after a full comparison, after {:.1?}",
        elapsed()
    ))
}

/// Waits until the replacement has become a Raft voter in place of `old_node`.
async fn wait_for_new_voter(fixture: &Fixture, old_node: NodeId) -> anyhow::Result<()> {
    let mut saw_replacement = false;
    let check = async || {
        let cell = fixture.cluster.cell_details(&fixture.cell).await?.cell;
        let step = cell.replacement.map(|replacement| replacement.step);
        saw_replacement |= step.is_some();

        let is_voter = match step {
            Some(ReplaceStep::Joining | ReplaceStep::TakingOver) => false,
            Some(ReplaceStep::Repairing) => true,
            None => saw_replacement || cell.nodes.iter().all(|node| node.node != old_node),
        };
        anyhow::ensure!(is_voter, "the new node is not a voter");
        Ok(())
    };
    poll("there are not three voters", FULL_REDUNDANCY_TIMEOUT, check).await
}
