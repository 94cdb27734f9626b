//! `coding`: compares an erasure-coded cell with a replicated one, and measures the cost of erasure coding.

mod cost;
mod space;

use super::performance_targets::PerformanceTargets;
use crate::{
    faults::{ClusterOptions, PrivateCluster},
    limits::FAST_GC_GRACE_SECONDS,
};
use anyhow::Context as _;
use bulkhead_loadtest::{
    certify::{CellUnderTest, LargeObjects, Node, SLOW_DOWN_ERROR},
    compare::RateRatio,
    report::format_size,
};
use bulkhead_model::{
    Blueprint,
    api::faults::Fault,
    blueprint::{Redundancy, hardware::Disks},
    erasure::ErasureConfig,
};
use clap::Args;
use futures::future::try_join_all;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const OBJECT_BYTES: u64 = 8 * MIB;
/// The extent size. It is small, so that even a short run fills several extents on each disk.
const EXTENT_BYTES: u64 = 16 * MIB;
/// The minimum GET rates of erasure-coded data with all AZs up and with one AZ down, relative to a healthy replicated
/// cell.
const HEALTHY_READ_RATIO_MIN: f64 = 0.9;
const DEGRADED_READ_RATIO_MIN: f64 = 0.6;

#[derive(Debug, Args)]
pub struct Options {
    /// Number of 8 MiB objects in each cell
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=512))]
    objects: u64,
    /// Chunk size in KiB
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(64..=8192))]
    chunk_kib: u32,
    /// Nodes in each AZ. With one, every read of the replicated cell is local
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    nodes_per_az: u8,
    /// Number of concurrent GETs
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Number of GET measurements of each cell, for each comparison
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds for each measurement
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
}

/// A temporary cell whose nodes have three disks each, together with the test objects that it stores.
struct PopulatedCell {
    tested_cell: CellUnderTest,
    objects: LargeObjects,
    cluster: PrivateCluster,
}

impl PopulatedCell {
    async fn start(options: &Options, erasure: Option<ErasureConfig>) -> anyhow::Result<Self> {
        let configure_blueprint = |blueprint: &mut Blueprint| {
            blueprint.hardware.disks = Some(Disks { count: 3, bytes: 1 << 40, bytes_per_second: 1 << 30, seek_ms: 0 });
            blueprint.topology.nodes_per_az = options.nodes_per_az.into();
            blueprint.sizes.chunk_bytes = options.chunk_kib << 10;
            blueprint.sizes.extent_bytes = EXTENT_BYTES.max(4 * u64::from(blueprint.sizes.chunk_bytes));
            blueprint.background.grace_seconds = FAST_GC_GRACE_SECONDS;
            if let Some(erasure) = erasure {
                blueprint.redundancy = Redundancy::Erasure(erasure);
            }
        };

        let (cluster, tested_cell) =
            PrivateCluster::start_with_tested_cell(ClusterOptions::default(), configure_blueprint).await?;

        let objects = LargeObjects::write(&tested_cell, options.objects, OBJECT_BYTES).await?;
        tested_cell.wait_until_healthy().await?;
        Ok(Self { tested_cell, objects, cluster })
    }

    /// The GET rate through `nodes`, in MiB/s.
    async fn read_rate(&self, nodes: &[Node], options: &Options) -> anyhow::Result<f64> {
        let reads =
            self.objects.read_at_full_speed(nodes, options.clients.into(), Duration::from_secs(options.seconds)).await;
        for (error, count) in &reads.errors {
            anyhow::ensure!(error == SLOW_DOWN_ERROR, "{count} reads failed: {error}");
            println!("       {count} times {error}");
        }
        Ok(reads.bytes as f64 / MIB as f64 / reads.seconds)
    }
}

/// Runs the benchmark on temporary clusters.
///
/// # Errors
/// Fails if a performance target is missed, or a read fails or returns wrong data.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let erasure = ErasureConfig::default();
    let mut performance_targets = PerformanceTargets::default();
    let total_size = format_size(options.objects * OBJECT_BYTES);
    let chunk_size = format_size(u64::from(options.chunk_kib) << 10);
    let nodes = 3 * options.nodes_per_az;
    println!("{} on {nodes} nodes with three disks each; {total_size} in chunks of {chunk_size}", erasure.scheme);

    let coded = PopulatedCell::start(options, Some(erasure)).await?;
    cost::measure_cpu_time(&coded, &mut performance_targets).await?;
    space::measure(&coded, &mut performance_targets).await?;

    let coded_cell = &coded.tested_cell;
    let replicated = PopulatedCell::start(options, None).await?;
    let (nodes_to_kill, remaining_nodes) = coded_cell.split_off_one_non_leader_az().await?;
    let mut compare = async |name: &str, nodes: &[Node], ratio_min: f64| {
        let RateRatio { ratio, low, high, .. } = compare_read_rates(&coded, nodes, &replicated, options).await?;
        let message =
            format!("{name}: {ratio:.2} times the replicated rate ({low:.2} to {high:.2}; target {ratio_min})");
        performance_targets.record(ratio >= ratio_min, message);
        anyhow::Ok(())
    };

    compare("GET", &coded_cell.nodes, HEALTHY_READ_RATIO_MIN).await?;
    try_join_all(nodes_to_kill.iter().map(|node| coded_cell.inject_fault(node, &Fault::Kill))).await?;
    compare("GET with an AZ down", &remaining_nodes, DEGRADED_READ_RATIO_MIN).await?;
    try_join_all(nodes_to_kill.iter().map(|node| coded_cell.restart_and_catch_up(node))).await?;
    drop(replicated);

    coded_cell.wait_until_healthy().await?;
    cost::measure_tenant_latency(coded_cell, options, &mut performance_targets).await?;
    performance_targets.ensure_all_met("coding")
}

/// Compares the read rate of the coded cell through `nodes` with that of the replicated cell through all its nodes. The
/// measurements alternate in the order A B B A, to cancel out drift in the machine's speed.
async fn compare_read_rates(
    coded: &PopulatedCell,
    nodes: &[Node],
    replicated: &PopulatedCell,
    options: &Options,
) -> anyhow::Result<RateRatio> {
    let cells = [(coded, nodes), (replicated, replicated.tested_cell.nodes.as_slice())];
    for (cell, nodes) in cells {
        cell.objects.verify(nodes).await?;
    }

    let mut rate_pairs = Vec::new();
    for order in [[0_usize, 1], [1, 0]].into_iter().cycle().take(options.rounds as usize) {
        let mut rates = [0.0; 2];
        for cell_index in order {
            let (cell, nodes) = cells[cell_index];
            rates[cell_index] = cell.read_rate(nodes, options).await?;
        }
        println!("       coded {:.0} MiB/s, replicated {:.0} MiB/s", rates[0], rates[1]);
        rate_pairs.push((rates[0], rates[1]));
    }

    RateRatio::from_pairs(&rate_pairs).context("no read finished during a measurement; increase --seconds")
}
