//! The certification test that measures reads of erasure-coded data while an AZ is down.
//!
//! The test runs as part of the last phase. It runs last because the disk loss test must come first: once
//! shards exist, a node without a spare disk cannot recover from a lost disk.
//!
//! The test does not wait for a blob's replicas to be freed after coding, which takes hours. Nodes read from shards as
//! soon as a blob is coded, and the number of reconstructed chunks confirms that they did.

use super::{
    cell_under_test::Node,
    large_objects::{LargeObjects, SLOW_DOWN_ERROR},
    run::CertificationRun,
    trace::PhaseTrace,
};
use crate::closed_loop::WindowStats;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::{
    Blueprint,
    api::faults::Fault,
    certification::{Phase, PhaseSchedule},
    text,
};
use futures::future::try_join_all;

const RECONSTRUCTIONS_METRIC: &str = "bulkhead_chunk_reconstructions_total";
const SAMPLE_OBJECTS_MIN: u64 = 16;
/// The total size of the test objects (the sample) is at most what the cell transfers in this many seconds at the rate
/// that its blueprint declares.
const SAMPLE_TRANSFER_SECONDS_MAX: u64 = 600;

/// Runs the test if the blueprint uses erasure coding, and adds stats and criteria whose names start with `coded_`.
pub async fn run(run: &CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let tested_cell = run.tested_cell;
    let blueprint = &run.tested_cell.blueprint;
    let Some(erasure) = blueprint.erasure_config() else { return Ok(()) };
    tested_cell.wait_until_healthy().await?;

    let size = erasure.blob_bytes_min.max(blueprint.sizes.chunk_bytes.into());
    let usage = tested_cell.leader().await?.admin_client.status().await?.usage;
    let capacity = &blueprint.capacity;

    // The sample needs capacity for both its replicas and its shards.
    let objects_that_fit =
        (capacity.bytes.saturating_sub(usage.bytes) / size).min(capacity.objects.saturating_sub(usage.objects));
    let count =
        (sample_bytes(blueprint, &run.schedule) / size).max(SAMPLE_OBJECTS_MIN).min(objects_that_fit / 8).max(1);
    let coded_bytes_before = tested_cell.erasure_coded_bytes().await?;
    let objects = LargeObjects::write(tested_cell, count, size).await?;
    objects.erasure_code(tested_cell, coded_bytes_before).await?;
    trace.stats.insert("coded_sample_bytes".into(), objects.total_bytes());

    let (lost_nodes, remaining_nodes) = tested_cell.split_off_one_non_leader_az().await?;
    try_join_all(lost_nodes.iter().map(|node| tested_cell.inject_fault(node, &Fault::Kill))).await?;
    run.record_event(
        trace,
        format!("an AZ is down, and {} of coded data are read", text::format_bytes(objects.total_bytes())),
    );

    let reconstructions_before = count_reconstructions(&remaining_nodes).await?;
    objects.wait_until_readable(&remaining_nodes).await?;
    let client_count = remaining_nodes.len() * blueprint.data_disk_count().max(2) as usize;
    let reads = objects.read_at_full_speed(&remaining_nodes, client_count, run.phase_duration(Phase::AzLoss)).await;
    record_read_results(blueprint, &reads, trace);
    objects.verify(&remaining_nodes).await?;

    // Every AZ holds a data shard of every chunk, so reading each object must have required at least one
    // reconstruction.
    let reconstruction_count = count_reconstructions(&remaining_nodes).await?.saturating_sub(reconstructions_before);
    trace.add_stat_and_criterion("coded_chunks_reconstructed", reconstruction_count, Threshold::AtLeast(count));
    try_join_all(lost_nodes.iter().map(|node| tested_cell.restart_and_catch_up(node))).await?;
    run.record_event(trace, "the AZ is back");
    Ok(())
}

fn sample_bytes(blueprint: &Blueprint, schedule: &PhaseSchedule) -> u64 {
    let capacity = &blueprint.capacity;
    (capacity.bytes / 1_000 * schedule.fill_permille).min(capacity.bytes_per_second * SAMPLE_TRANSFER_SECONDS_MAX)
}

async fn count_reconstructions(nodes: &[Node]) -> anyhow::Result<u64> {
    Ok(try_join_all(nodes.iter().map(|node| node.admin_client.read_counter(RECONSTRUCTIONS_METRIC)))
        .await?
        .into_iter()
        .sum())
}

/// Records the read results, and requires a minimum read rate: the blueprint's bytes per second, multiplied by the
/// share of GETs among its GETs and PUTs. `503 SlowDown` is allowed, because the clients saturate the cell.
fn record_read_results(blueprint: &Blueprint, reads: &WindowStats, trace: &mut PhaseTrace) {
    let capacity = &blueprint.capacity;
    let get_share = capacity.gets_per_second as f64 / (capacity.gets_per_second + capacity.puts_per_second) as f64;
    let required_rate = (capacity.bytes_per_second as f64 * get_share) as u64;
    let rate = (reads.bytes as f64 / reads.seconds) as u64;
    trace.add_stat_and_criterion("coded_read_bytes_per_second", rate, Threshold::AtLeast(required_rate));
    trace.stats.insert("coded_get_p99_us".into(), reads.latency.quantile_micros(0.99));

    let failed_reads =
        reads.errors.iter().filter(|(error, _)| error.as_str() != SLOW_DOWN_ERROR).map(|(_, count)| count).sum();
    trace.add_stat_and_criterion("coded_reads_failed", failed_reads, Threshold::AtMost(0));
    trace.notes.push(format!("read coded data at {}/s with an AZ down", text::format_bytes(rate)));
    trace.notes.extend(reads.errors.iter().map(|(error, count)| format!("coded reads: {count} times {error}")));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::closed_loop::WRONG_BYTES_ERROR;

    #[test]
    fn slow_failed_or_wrong_reads_of_coded_data_fail_certification() {
        let mut blueprint = Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("valid");
        let capacity = &mut blueprint.capacity;
        capacity.puts_per_second = 1;
        capacity.gets_per_second = 3;
        capacity.bytes_per_second = 400;

        let failed_criteria = |bytes, error: &str| -> Vec<String> {
            let reads =
                WindowStats { bytes, seconds: 2.0, errors: [(error.to_owned(), 1)].into(), ..WindowStats::default() };
            let mut trace = PhaseTrace::new(Phase::Verify, 0);
            record_read_results(&blueprint, &reads, &mut trace);
            trace
                .criteria
                .into_iter()
                .filter(|criterion| !criterion.passed)
                .map(|criterion| criterion.quantity)
                .collect()
        };

        assert!(failed_criteria(600, SLOW_DOWN_ERROR).is_empty());
        assert_eq!(failed_criteria(599, SLOW_DOWN_ERROR), ["coded_read_bytes_per_second"]);
        assert_eq!(failed_criteria(600, "500 InternalError"), ["coded_reads_failed"]);
        assert_eq!(failed_criteria(600, WRONG_BYTES_ERROR), ["coded_reads_failed"]);
    }
}
