//! `corrupt`: flips bits in the files of one node (the *victim*) while another node is down. Every object must read
//! back correctly, and the cell must find and repair the damage.
//!
//! The test has three parts: it corrupts chunk extents while their node is running, chunk extents while it is stopped,
//! and the node's index. A node with a damaged index may stop or respond correctly, but must never return a wrong
//! response. That node is replaced at the end.

use super::{
    fixture::{RequiredScans, ScenarioFixture, node_reports},
    objects::{self, BucketLocation, ObjectSet},
};
use crate::{
    faults::{ClusterOptions, flip_bits},
    limits::{DAMAGED_NODE_WATCH_DURATION, FULL_REDUNDANCY_TIMEOUT, OBJECT_CLIENT_COUNT},
    service_under_test::ServiceOptions,
};
use anyhow::Context;
use bulkhead_api::CellStorage;
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, Session},
    clock,
    fleet::ProcessInfo,
    limits::{POLL_INTERVAL, RESTART_TIMEOUT},
    report::parse_size,
    workload::ObjectContent,
};
use bulkhead_model::{NodeId, api::cell::NodeStorage};
use clap::Args;
use rand::seq::SliceRandom as _;
use std::{collections::BTreeMap, path::Path, sync::Arc};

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

/// The two nodes that one part of the test affects.
struct AffectedNodes {
    /// The node that is stopped before the corruption, and restarted after all objects have been read.
    stopped_node: ProcessInfo,
    /// The node whose bits are flipped.
    victim: ProcessInfo,
}

/// Runs all parts of the test.
///
/// # Errors
/// Fails if an object is lost or damaged, or the damage is not detected or not repaired.
pub async fn run(options: &CorruptOptions) -> anyhow::Result<()> {
    let cluster_options =
        ClusterOptions { small_logs_and_extents: true, fast_background_jobs: true, ..ClusterOptions::default() };
    let data_bytes = if options.short { 24 << 20 } else { options.size };
    let mut fixture =
        ScenarioFixture::start(&options.service, cluster_options, "corrupt", options.seed, data_bytes * 12).await?;
    fixture.run_with_diagnostics(async |fixture| run_parts(fixture, options, data_bytes).await).await?;
    println!("corrupt passed: {} bits in each part, seed {}", options.bits, options.seed);
    Ok(())
}

async fn run_parts(fixture: &mut ScenarioFixture, options: &CorruptOptions, data_bytes: u64) -> anyhow::Result<()> {
    let lengths = objects::random_lengths(OBJECT_SIZE_RANGE, data_bytes, &mut fixture.rng);
    let mut objects = ObjectSet::default();
    let target = fixture.target.clone();
    let bucket = fixture.bucket.clone();
    let write_stats = objects.write(BucketLocation { target: &target, bucket: &bucket }, "object", &lengths).await?;
    println!("written: {write_stats}");
    corrupt_extents(fixture, options, &objects, VictimState::Running).await.context("extents of a running node")?;
    if options.short {
        return Ok(());
    }

    corrupt_extents(fixture, options, &objects, VictimState::Stopped).await.context("extents of a stopped node")?;
    corrupt_index(fixture, options, &objects).await.context("the index of a node")
}

/// Chooses two nodes of the cell at random.
async fn choose_nodes(fixture: &mut ScenarioFixture) -> anyhow::Result<AffectedNodes> {
    let mut nodes = fixture.nodes().await?;
    nodes.shuffle(&mut fixture.rng);
    let mut take_node = || nodes.pop().context("the cell has too few nodes");
    Ok(AffectedNodes { stopped_node: take_node()?, victim: take_node()? })
}

async fn corrupt_extents(
    fixture: &mut ScenarioFixture,
    options: &CorruptOptions,
    objects: &ObjectSet,
    victim_state: VictimState,
) -> anyhow::Result<()> {
    // All three copies must exist, because one becomes unavailable and another is damaged.
    let required_scans = RequiredScans { scrub: false, ..RequiredScans::census_and_scrub_from_now() };
    fixture.wait_for_full_redundancy(required_scans, |_| {}).await.context("before the damage")?;

    let AffectedNodes { stopped_node, victim } = choose_nodes(fixture).await?;
    let node_id = victim.node.context("the victim has no number")?;
    fixture.cluster.stop(&stopped_node.name).await?;
    if victim_state == VictimState::Stopped {
        fixture.cluster.stop(&victim.name).await?;
    }

    let chunks_dir = victim.data_dir()?.join("chunks");
    let is_extent = |path: &Path| path.extension().is_some_and(|extension| extension == "extent");
    let flip_summary = flip_bits(&chunks_dir, is_extent, options.bits, &mut fixture.rng)?;
    let required_scans =
        RequiredScans { scrub: !options.short, census: !options.short, ..RequiredScans::census_and_scrub_from_now() };
    if victim_state == VictimState::Stopped {
        start_node(fixture, &victim, &[&stopped_node.name]).await?;
    }

    let mut detected_damage = DetectedDamage::default();
    let router_reads =
        objects.read_and_verify(fixture.bucket_location()).await.context("one node down, another damaged")?;
    // The victim reads its own copies first, and therefore encounters the damage.
    let direct_target = Arc::new(fixture.target.with_address(victim.address("s3")?).with_tls(victim.tls_client()?));
    let victim_reads = objects
        .read_and_verify(BucketLocation { target: &direct_target, bucket: &fixture.bucket })
        .await
        .context("at the damaged node")?;

    detected_damage.update(&fixture.cluster.cell_details(&fixture.cell).await?.storage, node_id);
    fixture.cluster.start(&stopped_node.name).await?;
    let (repaired_storage, elapsed) =
        fixture.wait_for_full_redundancy(required_scans, |storage| detected_damage.update(storage, node_id)).await?;
    detected_damage.update(&repaired_storage, node_id);

    let final_reads = objects.read_and_verify(fixture.bucket_location()).await.context("after the repair")?;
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

/// Starts a node and waits until all nodes except `ignored_nodes` are ready.
async fn start_node(fixture: &ScenarioFixture, node: &ProcessInfo, ignored_nodes: &[&str]) -> anyhow::Result<()> {
    fixture.cluster.start(&node.name).await?;
    let mut unready = Vec::new();
    let wait_until_ready =
        clock::wait_until(RESTART_TIMEOUT, async || match fixture.cluster.wait_and_list_unready(POLL_INTERVAL).await {
            Ok(names) => {
                unready = names;
                unready.iter().all(|name| ignored_nodes.contains(&name.as_str()))
            }
            Err(_) => false,
        });

    anyhow::ensure!(wait_until_ready.await, "not ready {RESTART_TIMEOUT:?} after the start: {}", unready.join(", "));
    Ok(())
}

async fn corrupt_index(
    fixture: &mut ScenarioFixture,
    options: &CorruptOptions,
    objects: &ObjectSet,
) -> anyhow::Result<()> {
    let required_scans = RequiredScans { scrub: false, ..RequiredScans::census_and_scrub_from_now() };
    fixture.wait_for_full_redundancy(required_scans, |_| {}).await.context("before the damage")?;
    let victim = choose_nodes(fixture).await?.victim;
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

    let interim_reads = objects.read_and_verify(fixture.bucket_location()).await.context("with a damaged index")?;
    let started_at = clock::now();
    fixture.cluster.replace_node(&fixture.cell, node_id, FULL_REDUNDANCY_TIMEOUT).await?;

    let elapsed = clock::now() - started_at;
    fixture
        .wait_for_full_redundancy(RequiredScans { scrub: false, ..RequiredScans::census_and_scrub_from_now() }, |_| {})
        .await?;

    let final_reads = objects.read_and_verify(fixture.bucket_location()).await.context("after the replacement")?;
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
    fixture: &ScenarioFixture,
    node: &ProcessInfo,
    objects: &ObjectSet,
) -> anyhow::Result<NodeObservations> {
    let direct_target = Arc::new(fixture.target.with_address(node.address("s3")?).with_tls(node.tls_client()?));
    let mut observations = NodeObservations::default();
    let deadline = clock::now() + DAMAGED_NODE_WATCH_DURATION;
    let mut session = Session::new(direct_target, PayloadSigning::Unsigned);
    let mut object_cycle = objects.length_by_key.iter().cycle();

    while clock::now() < deadline {
        for (key, length) in object_cycle.by_ref().take(OBJECT_CLIENT_COUNT) {
            observations.read_object(&mut session, &fixture.bucket, key, *length).await?;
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
    async fn read_object(&mut self, session: &mut Session, bucket: &str, key: &str, length: u64) -> anyhow::Result<()> {
        let read = session.get_verified(bucket, key, ObjectContent::new(key, 1, length)).await;
        let reason = match read {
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
