//! `wipe`: stops a node under load, removes its data and replaces the node with one command. Prints the time until the
//! cell has all chunk copies again, and the clients' latencies before, during and after the replacement.

use super::{
    fixture::{RequiredScans, ScenarioFixture, node_reports},
    objects::{self, ObjectSet},
    traffic::{TrafficClients, TrafficProfile, verify},
};
use crate::{
    faults::ClusterOptions,
    limits::{FULL_REDUNDANCY_TIMEOUT, STATUS_POLL_INTERVAL},
    service_under_test::ServiceOptions,
};
use anyhow::Context;
use bulkhead_api::ReplaceStep;
use bulkhead_loadtest::{
    clock,
    fleet::ProcessInfo,
    limits::{AVAILABILITY_TIMEOUT, RESTART_TIMEOUT},
    report::parse_size,
};
use bulkhead_model::NodeId;
use clap::{Args, ValueEnum};
use futures::future::try_join;
use std::{
    fmt,
    time::{Duration, Instant},
};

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

/// The time from stopping the node until each step of its replacement.
#[derive(Debug, Clone, Copy)]
struct ReplacementTimeline {
    /// The data was removed and `bulkhead node replace` was started.
    command_started: Duration,
    /// The cell has three voters again.
    voters_restored: Duration,
    /// The command reported success.
    replaced: Duration,
    /// Every node has compared all chunks with the index, and no copy is missing.
    fully_redundant: Duration,
}

impl fmt::Display for ReplacementTimeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { command_started, voters_restored, replaced, fully_redundant } = self;
        write!(
            f,
            "  data gone after {:.1} s; three voters after {:.1} s; `node replace` done after {:.1} s; no copy missing \
             on any node, after a full comparison, after {:.1} s",
            command_started.as_secs_f64(),
            voters_restored.as_secs_f64(),
            replaced.as_secs_f64(),
            fully_redundant.as_secs_f64()
        )
    }
}

/// Runs the test.
///
/// # Errors
/// Fails if an acknowledged write is lost or damaged, or copies stay missing.
pub async fn run(options: &WipeOptions) -> anyhow::Result<()> {
    let cluster_options =
        ClusterOptions { small_logs_and_extents: true, fast_background_jobs: true, ..ClusterOptions::default() };
    let required_bytes = options.size * 8 + (6 << 30);
    let mut fixture =
        ScenarioFixture::start(&options.service, cluster_options, "wipe", options.seed, required_bytes).await?;
    fixture.run_with_diagnostics(async |fixture| run_scenario(fixture, options).await).await
}

async fn run_scenario(fixture: &mut ScenarioFixture, options: &WipeOptions) -> anyhow::Result<()> {
    let lengths = objects::random_lengths(OBJECT_SIZE_RANGE, options.size, &mut fixture.rng);
    let mut initial_objects = ObjectSet::default();
    let write_stats = initial_objects.write(fixture.bucket_location(), "still", &lengths).await?;
    println!("written: {write_stats}");
    fixture
        .wait_for_full_redundancy(RequiredScans { scrub: false, ..RequiredScans::census_and_scrub_from_now() }, |_| {})
        .await?;

    let traffic = TrafficClients::start(
        &fixture.target,
        &fixture.bucket,
        options.clients,
        options.seed,
        TrafficProfile::WithPauses,
    );
    let phase_duration = Duration::from_secs(options.seconds);
    traffic.wait_for_writes(AVAILABILITY_TIMEOUT).await?;
    traffic.latencies.finish_phase();
    tokio::time::sleep(phase_duration).await;
    let before = traffic.latencies.finish_phase();

    let victim = choose_node(fixture, options.who).await?;
    traffic.write_acks.reset(clock::now());
    let timeline = wipe_and_replace(fixture, &victim).await?;
    let pause_during = traffic.write_acks.longest_pause(clock::now());
    let during = traffic.latencies.finish_phase();
    traffic.check_no_violations()?;

    traffic.write_acks.reset(clock::now());
    tokio::time::sleep(phase_duration).await;
    let pause_after = traffic.write_acks.longest_pause(clock::now());
    let after = traffic.latencies.finish_phase();
    let verify_stats = verify::verify_all_keys(&traffic, &fixture.target, &fixture.bucket).await?;
    let operation_counts = traffic.stop().await?;
    let read_stats = initial_objects.read_and_verify(fixture.bucket_location()).await?;
    println!("wipe passed: {} ({:?}) wiped under load, seed {}\n{timeline}", victim.name, options.who, options.seed);
    for (name, phase) in [("before", &before), ("during", &during), ("after", &after)] {
        println!("{}", phase.format_lines(name));
    }

    println!(
        "  longest pause of writes: {:.2} s during the replacement; in the {} s after it {:.2} s",
        pause_during.as_secs_f64(),
        options.seconds,
        pause_after.as_secs_f64()
    );

    println!(
        "  acknowledged: {} puts, {} deletes; unknown: {}; refused or never sent: {}; {} reads and {} listings checked",
        operation_counts.puts_acknowledged,
        operation_counts.deletes_acknowledged,
        operation_counts.writes_with_unknown_outcome,
        operation_counts.writes_rejected,
        operation_counts.reads_checked,
        operation_counts.listings_checked
    );

    let objects = verify_stats.objects;
    let mib = verify_stats.bytes >> 20;
    println!("  verified: of the clients {objects} objects ({mib} MiB); of those written first {read_stats}");
    Ok(())
}

async fn choose_node(fixture: &ScenarioFixture, role: NodeRole) -> anyhow::Result<ProcessInfo> {
    let leader = fixture.cluster.wait_for_leader(&fixture.cell, RESTART_TIMEOUT).await?;
    match role {
        NodeRole::Leader => Ok(leader),
        NodeRole::Follower => {
            let follower = fixture.nodes().await?.into_iter().find(|process| process.name != leader.name);
            follower.context("the cell has no follower")
        }
    }
}

/// Stops the node, removes its data and replaces it.
async fn wipe_and_replace(fixture: &ScenarioFixture, victim: &ProcessInfo) -> anyhow::Result<ReplacementTimeline> {
    let node_id = victim.node.context("the node has no number")?;
    let data_dir = victim.data_dir()?;
    let started_at = clock::now();
    fixture.cluster.stop(&victim.name).await?;
    std::fs::remove_dir_all(&data_dir).with_context(|| format!("removing {}", data_dir.display()))?;

    let command_started = elapsed_since(started_at);
    let replace = async {
        fixture.cluster.replace_node(&fixture.cell, node_id, FULL_REDUNDANCY_TIMEOUT).await?;
        anyhow::Ok(elapsed_since(started_at))
    };

    let (replaced, voters_restored) = try_join(replace, wait_for_new_voter(fixture, node_id, started_at)).await?;
    let (storage, _) = fixture
        .wait_for_full_redundancy(RequiredScans { scrub: false, ..RequiredScans::census_and_scrub_from_now() }, |_| {})
        .await?;
    let fully_redundant = elapsed_since(started_at);
    let copies: u64 = node_reports(&storage).map(|node| node.repaired_copies).sum();
    let mib: u64 = node_reports(&storage).map(|node| node.repaired_bytes >> 20).sum();
    println!("{}: {copies} copies ({mib} MiB) restored", victim.name);
    Ok(ReplacementTimeline { command_started, voters_restored, replaced, fully_redundant })
}

/// Waits until the replacement has become a Raft voter in place of `old_node`. Returns the time since `started_at`.
async fn wait_for_new_voter(
    fixture: &ScenarioFixture,
    old_node: NodeId,
    started_at: Instant,
) -> anyhow::Result<Duration> {
    let mut saw_replacement = false;
    loop {
        let cell = fixture.cluster.cell_details(&fixture.cell).await.map(|details| details.cell);
        if let Ok(cell) = cell {
            let old_node_removed = !cell.nodes.iter().any(|node| node.node == old_node);
            match cell.replacement.map(|replacement| replacement.step) {
                Some(ReplaceStep::Joining | ReplaceStep::TakingOver) => saw_replacement = true,
                Some(ReplaceStep::Repairing) => return Ok(elapsed_since(started_at)),
                None if saw_replacement || old_node_removed => return Ok(elapsed_since(started_at)),
                None => {}
            }
        }

        let waited = elapsed_since(started_at);
        anyhow::ensure!(waited < FULL_REDUNDANCY_TIMEOUT, "there are not three voters after {waited:?}");
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    }
}

fn elapsed_since(started_at: Instant) -> Duration {
    clock::now().saturating_duration_since(started_at)
}
