//! `corrupt`: flips bits in the files of one node (the *victim*) while another node is down. Every object must read
//! back correctly, and the cell must find and repair the damage.
//!
//! The test has three parts: it corrupts chunk extents while their node is running, chunk extents while it is stopped,
//! and the node's index. A node with a damaged index may stop or respond correctly, but must never return a wrong
//! response. That node is replaced at the end.

use super::{
    objects::{self, ObjectSet},
    redundancy::{RequiredScans, node_reports},
    runner::{Fixture, Scenario},
};
use crate::{
    faults::{ClusterOptions, flip_bits, outage},
    limits::{DAMAGED_NODE_WATCH_DURATION, FULL_REDUNDANCY_TIMEOUT, OBJECT_CLIENT_COUNT},
    service_under_test::ServiceOptions,
};
use anyhow::Context;
use bulkhead_api::CellStorage;
use bulkhead_loadtest::{
    client::Outcome,
    clock,
    fleet::ProcessInfo,
    limits::POLL_INTERVAL,
    load::{BucketClient, Request},
    report::parse_size,
};
use bulkhead_model::{NodeId, api::cell::NodeStorage};
use clap::Args;
use std::{collections::BTreeMap, path::Path};

const OBJECT_SIZE_RANGE: std::ops::RangeInclusive<u64> = 1..=16 << 20;

#[derive(Debug, Args)]
pub struct CorruptOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Number of bits to flip in each of three places: a running node's chunks, a stopped node's chunks and a node's
    /// index
    #[arg(long, default_value_t = 1_000)]
    bits: u64,
    /// Total size of the objects written first
    #[arg(long, value_parser = parse_size, default_value = "256MiB")]
    size: u64,
    /// Seed for object lengths, flipped bits and the choice of nodes
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Corrupt only a running node's chunks, with little data and without waiting for a full scrub
    #[arg(long)]
    short: bool,
}

/// Whether the damaged node runs while the bits of its extents are flipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VictimState {
    Running,
    Stopped,
}

/// The damage that the cell has reported so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct DetectedDamage {
    /// The highest number of damaged chunks that the node reported at one time.
    peak_corrupt_chunks: u64,
    /// Damaged chunks that scrub has found.
    found_by_scrub: u64,
    /// The number of chunk copies that repair has restored.
    repaired_copy_count: u64,
}

/// Runs all parts of the test.
///
/// # Errors
/// Fails if an object is lost or damaged, or the damage is not detected or not repaired.
pub async fn run(options: &CorruptOptions) -> anyhow::Result<()> {
    let data_bytes = if options.short { 24 << 20 } else { options.size };
    let scenario =
        Scenario::new("corrupt", ClusterOptions::small_and_fast(), options.seed).requiring_bytes(data_bytes * 12);
    scenario.run(&options.service, async |fixture| run_parts(fixture, options, data_bytes).await).await?;
    println!("corrupt passed: {} bits in each part, seed {}", options.bits, options.seed);
    Ok(())
}

async fn run_parts(fixture: &mut Fixture, options: &CorruptOptions, data_bytes: u64) -> anyhow::Result<()> {
    let lengths = objects::random_lengths(OBJECT_SIZE_RANGE, data_bytes, &mut fixture.rng);
    let mut objects = ObjectSet::new(&fixture.account);
    println!("written: {}", objects.write("object", &lengths).await?);
    corrupt_extents(fixture, options, &objects, VictimState::Running).await.context("extents of a running node")?;
    if options.short {
        return Ok(());
    }

    corrupt_extents(fixture, options, &objects, VictimState::Stopped).await.context("extents of a stopped node")?;
    corrupt_index(fixture, options, &objects).await.context("the index of a node")
}

async fn corrupt_extents(
    fixture: &mut Fixture,
    options: &CorruptOptions,
    objects: &ObjectSet,
    victim_state: VictimState,
) -> anyhow::Result<()> {
    // All three copies must exist, because one becomes unavailable and another is damaged.
    fixture.wait_for_full_redundancy().await.context("before the damage")?;

    let nodes = fixture.shuffled_nodes().await?;
    let [stopped_node, victim, ..] = nodes.as_slice() else { anyhow::bail!("the cell has too few nodes") };
    let node_id = victim.node.context("the victim has no number")?;
    fixture.cluster.stop(&stopped_node.name).await?;
    if victim_state == VictimState::Stopped {
        fixture.cluster.stop(&victim.name).await?;
    }

    let chunks_dir = victim.data_dir()?.join("chunks");
    let is_extent = |path: &Path| path.extension().is_some_and(|extension| extension == "extent");
    let flip_summary = flip_bits(&chunks_dir, is_extent, options.bits, &mut fixture.rng)?;
    let required_scans =
        RequiredScans { scrub: !options.short, census: !options.short, ..RequiredScans::census_from_now() };
    if victim_state == VictimState::Stopped {
        outage::restart_in_degraded_fleet(&fixture.cluster, &[&victim.name], |name| name != stopped_node.name).await?;
    }

    let mut detected_damage = DetectedDamage::default();
    let router_reads = objects.verify().await.context("one node down, another damaged")?;
    // The victim reads its own copies first, and therefore encounters the damage.
    let objects_at_victim = ObjectSet { account: fixture.account.at_node(victim)?, ..objects.clone() };
    let victim_reads = objects_at_victim.verify().await.context("at the damaged node")?;

    detected_damage.update(&fixture.storage().await?, node_id);
    fixture.cluster.start(&stopped_node.name).await?;
    let started_at = clock::now();
    let repaired_storage =
        fixture.watch_repair(required_scans, |storage| detected_damage.update(storage, node_id)).await?;
    let elapsed = clock::now() - started_at;

    let final_reads = objects.verify().await.context("after the repair")?;
    println!(
        "{}: {} bits of {} files ({} MiB) flipped, {} stopped\n  read meanwhile through the router: {router_reads}\n  \
         read meanwhile at the damaged node: {victim_reads}\n  whole {:.0} s after the stopped node was started: \
         {detected_damage}\n  missing 0, corrupt 0 on {} nodes; read again: {final_reads}",
        victim.name,
        flip_summary.bits,
        flip_summary.files,
        flip_summary.total_bytes >> 20,
        stopped_node.name,
        elapsed.as_secs_f64(),
        node_reports(&repaired_storage).count(),
    );

    detected_damage.check_detected_and_repaired(victim_state)
}

async fn corrupt_index(fixture: &mut Fixture, options: &CorruptOptions, objects: &ObjectSet) -> anyhow::Result<()> {
    fixture.wait_for_full_redundancy().await.context("before the damage")?;
    let victim = fixture.shuffled_nodes().await?.remove(0);
    let node_id = victim.node.context("the victim has no number")?;
    fixture.cluster.stop(&victim.name).await?;

    let state_dir = victim.data_dir()?.join("index/state");
    let flip_summary = flip_bits(&state_dir, |_| true, options.bits, &mut fixture.rng)?;
    fixture.cluster.start(&victim.name).await?;

    let observations = observe_damaged_node(fixture, &victim, objects).await?;
    println!(
        "{}: {} bits of {} files ({} KiB) of its index's state flipped\n  {observations}",
        victim.name,
        flip_summary.bits,
        flip_summary.files,
        flip_summary.total_bytes >> 10
    );

    let interim_reads = objects.verify().await.context("with a damaged index")?;
    let started_at = clock::now();
    fixture.cluster.replace_node(&fixture.cell, node_id, FULL_REDUNDANCY_TIMEOUT).await?;

    let elapsed = clock::now() - started_at;
    fixture.wait_for_full_redundancy().await?;

    let final_reads = objects.verify().await.context("after the replacement")?;
    println!(
        "  read meanwhile through the router: {interim_reads}\n  replaced by one command in {:.0} s; read again: \
         {final_reads}",
        elapsed.as_secs_f64()
    );

    Ok(())
}

/// The behaviour of a node with a damaged index.
#[derive(Debug, Default)]
struct NodeObservations {
    /// The number of times that the node's process was checked.
    liveness_checks: u64,
    checks_found_running: u64,
    correct_reads: u64,
    /// Failed reads by reason.
    failed_reads: BTreeMap<String, u64>,
}

impl std::fmt::Display for NodeObservations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { liveness_checks, checks_found_running, correct_reads, failed_reads } = self;
        write!(
            f,
            "watched for {DAMAGED_NODE_WATCH_DURATION:?}: running at {checks_found_running} of {liveness_checks} \
             checks; {correct_reads} correct answers, none wrong"
        )?;
        failed_reads.iter().try_for_each(|(reason, count)| write!(f, "; {count} times {reason}"))
    }
}

/// Reads every object directly from a node, repeatedly, whatever state the node is in.
async fn observe_damaged_node(
    fixture: &Fixture,
    node: &ProcessInfo,
    objects: &ObjectSet,
) -> anyhow::Result<NodeObservations> {
    let mut observations = NodeObservations::default();
    let deadline = clock::now() + DAMAGED_NODE_WATCH_DURATION;
    let mut client = fixture.account.at_node(node)?.client();
    let mut object_cycle = objects.length_by_key.iter().cycle();

    while clock::now() < deadline {
        for (key, length) in object_cycle.by_ref().take(OBJECT_CLIENT_COUNT) {
            observations.read_object(&mut client, key, *length).await?;
        }
        let processes = fixture.nodes().await?;
        observations.liveness_checks += 1;
        observations.checks_found_running +=
            u64::from(processes.iter().any(|process| process.name == node.name && process.alive));
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Ok(observations)
}

impl NodeObservations {
    /// Reads one object. The node may fail the request, but must not return a wrong response.
    async fn read_object(&mut self, client: &mut BucketClient, key: &str, bytes: u64) -> anyhow::Result<()> {
        let reason = match client.send(&Request::Get { key: key.to_owned(), bytes }).await {
            Outcome::Ok(Ok(_)) => {
                self.correct_reads += 1;
                return Ok(());
            }
            Outcome::Ok(Err(mismatch)) => {
                anyhow::bail!("a node with a damaged index returned wrong bytes for {key}: {mismatch}")
            }
            Outcome::Rejected(rejection) if rejection.had_no_effect() => {
                anyhow::bail!("a node with a damaged index refused {key}, which exists: {rejection}")
            }
            Outcome::Rejected(rejection) => format!("{} {}", rejection.status, rejection.code),
            Outcome::Unsent(_) => "not reached".into(),
            Outcome::Unknown(response_error) => response_error.to_string(),
        };

        *self.failed_reads.entry(reason).or_default() += 1;
        Ok(())
    }
}

impl DetectedDamage {
    fn update(&mut self, storage: &CellStorage, victim: NodeId) {
        if let Some(NodeStorage { corrupt_chunks, scrub, repaired_copies, .. }) =
            node_reports(storage).find(|node| node.node == victim)
        {
            self.peak_corrupt_chunks = self.peak_corrupt_chunks.max(*corrupt_chunks);
            self.found_by_scrub = self.found_by_scrub.max(scrub.damaged_chunks);
            self.repaired_copy_count = self.repaired_copy_count.max(*repaired_copies);
        }
    }

    /// Fails if the damage was not detected or nothing was repaired.
    fn check_detected_and_repaired(&self, victim_state: VictimState) -> anyhow::Result<()> {
        let detected_count = match victim_state {
            // Damage is found by reads or by scrub.
            VictimState::Running => self.peak_corrupt_chunks + self.found_by_scrub,
            // At startup, a node rescans an extent with a damaged footer. Damaged records then appear as missing, so
            // only the repair counter includes them.
            VictimState::Stopped => self.peak_corrupt_chunks + self.found_by_scrub + self.repaired_copy_count,
        };

        anyhow::ensure!(detected_count > 0 && self.repaired_copy_count > 0, "the damage was not noticed: {self:?}");
        Ok(())
    }
}

impl std::fmt::Display for DetectedDamage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { peak_corrupt_chunks: corrupt_chunks, found_by_scrub, repaired_copy_count } = self;
        write!(
            f,
            "up to {corrupt_chunks} damaged chunks known at a time, {found_by_scrub} found by scrub, \
             {repaired_copy_count} copies made"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undetected_or_unrepaired_damage_fails_the_test() {
        let detected = |corrupt_chunks, found_by_scrub, repaired_copy_count| DetectedDamage {
            peak_corrupt_chunks: corrupt_chunks,
            found_by_scrub,
            repaired_copy_count,
        };
        assert!(detected(0, 0, 0).check_detected_and_repaired(VictimState::Running).is_err());
        assert!(detected(0, 0, 7).check_detected_and_repaired(VictimState::Running).is_err());
        assert!(
            detected(0, 3, 0).check_detected_and_repaired(VictimState::Running).is_err(),
            "the damage was detected but not repaired"
        );

        assert!(detected(2, 0, 7).check_detected_and_repaired(VictimState::Running).is_ok());
        assert!(detected(0, 0, 7).check_detected_and_repaired(VictimState::Stopped).is_ok());
    }
}
