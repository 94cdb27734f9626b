//! Measures reads of erasure-coded data while an AZ is down.
//!
//! The results are part of the last phase, because older builds reject a certificate with an unknown phase, and because
//! the loss of a disk must be tested first: a node without a spare disk cannot rebuild shards.
//!
//! The test does not wait hours for the copies to be freed. Nodes read shards as soon as a blob is coded, and the
//! number of reconstructions confirms that they did.

use super::{
    large_objects::{LargeObjects, SLOW_DOWN},
    record::PhaseTrace,
    run::Run,
    subject::Node,
};
use crate::driver::Sample;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::{
    Blueprint,
    api::faults::Fault,
    certification::{Phase, Timetable},
    text,
};
use futures::future::try_join_all;

const RECONSTRUCTIONS: &str = "bulkhead_chunk_reconstructions_total";
const OBJECTS_MIN: u64 = 16;
/// The sample is at most as much as the cell transfers in this time at its declared rate.
const SAMPLE_SECONDS_MAX: u64 = 600;

/// Runs the test if the blueprint uses erasure coding, and adds figures and criteria that start with `coded_`.
pub async fn run(run: &Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let subject = run.subject;
    let blueprint = &run.subject.blueprint;
    let Some(erasure) = blueprint.erasure() else { return Ok(()) };
    subject.wait_until_whole().await?;
    let size = erasure.blob_bytes_min.max(blueprint.sizes.chunk_bytes.into());
    let usage = subject.leader().await?.admin.status().await?.usage;
    let capacity = &blueprint.capacity;
    // The sample needs room for both its copies and its shards.
    let room = (capacity.bytes.saturating_sub(usage.bytes) / size).min(capacity.objects.saturating_sub(usage.objects));
    let count = (sample_bytes(blueprint, &run.timetable) / size).max(OBJECTS_MIN).min(room / 8).max(1);
    let before = subject.bytes_with_shards().await?;
    let objects = LargeObjects::write(subject, count, size).await?;
    objects.code(subject, before).await?;
    trace.figures.insert("coded_sample_bytes".into(), objects.bytes());

    let (lost, remaining) = subject.split_off_az().await?;
    try_join_all(lost.iter().map(|node| subject.fault(node, &Fault::Kill))).await?;
    run.event(trace, format!("an AZ is down, and {} of coded data are read", text::bytes(objects.bytes())));
    let earlier = reconstructions(&remaining).await?;
    objects.wait_until_served(&remaining).await?;
    let clients = remaining.len() * blueprint.data_disks().max(2) as usize;
    let reads = objects.saturate(&remaining, clients, run.lasts(Phase::AzLoss)).await;
    record(blueprint, &reads, trace);
    objects.verify(&remaining).await?;
    // Every AZ holds a data shard of every chunk.
    let reconstructed = reconstructions(&remaining).await?.saturating_sub(earlier);
    trace.record("coded_chunks_reconstructed", reconstructed, Threshold::AtLeast(count));
    try_join_all(lost.iter().map(|node| subject.rejoin(node))).await?;
    run.event(trace, "the AZ is back");
    Ok(())
}

fn sample_bytes(blueprint: &Blueprint, timetable: &Timetable) -> u64 {
    let capacity = &blueprint.capacity;
    (capacity.bytes / 1_000 * timetable.fill_permille).min(capacity.bytes_per_second * SAMPLE_SECONDS_MAX)
}

async fn reconstructions(nodes: &[Node]) -> anyhow::Result<u64> {
    Ok(try_join_all(nodes.iter().map(|node| node.admin.counter(RECONSTRUCTIONS))).await?.into_iter().sum())
}

/// Requires the GETs' share of the declared bytes per second. The clients saturate the cell, so it may slow them down.
fn record(blueprint: &Blueprint, reads: &Sample, trace: &mut PhaseTrace) {
    let capacity = &blueprint.capacity;
    let share = capacity.gets_per_second as f64 / (capacity.gets_per_second + capacity.puts_per_second) as f64;
    let declared = (capacity.bytes_per_second as f64 * share) as u64;
    let rate = (reads.bytes as f64 / reads.seconds) as u64;
    trace.record("coded_read_bytes_per_second", rate, Threshold::AtLeast(declared));
    trace.figures.insert("coded_get_p99_us".into(), reads.latency.quantile_micros(0.99));
    let failed = reads.errors.iter().filter(|(error, _)| error.as_str() != SLOW_DOWN).map(|(_, count)| count).sum();
    trace.record("coded_reads_failed", failed, Threshold::AtMost(0));
    trace.notes.push(format!("read coded data at {}/s with an AZ down", text::bytes(rate)));
    trace.notes.extend(reads.errors.iter().map(|(error, count)| format!("coded reads: {count} times {error}")));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::WRONG_BYTES;

    #[test]
    fn slow_failed_or_wrong_reads_of_coded_data_fail_certification() {
        let mut blueprint = Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("valid");
        let capacity = &mut blueprint.capacity;
        capacity.puts_per_second = 1;
        capacity.gets_per_second = 3;
        capacity.bytes_per_second = 400;
        let missed = |bytes, error: &str| -> Vec<String> {
            let reads = Sample { bytes, seconds: 2.0, errors: [(error.to_owned(), 1)].into(), ..Sample::empty() };
            let mut trace = PhaseTrace::new(Phase::Verify, 0);
            record(&blueprint, &reads, &mut trace);
            trace.criteria.into_iter().filter(|criterion| !criterion.passed).map(|criterion| criterion.what).collect()
        };
        assert!(missed(600, SLOW_DOWN).is_empty());
        assert_eq!(missed(599, SLOW_DOWN), ["coded_read_bytes_per_second"]);
        assert_eq!(missed(600, "500 InternalError"), ["coded_reads_failed"]);
        assert_eq!(missed(600, WRONG_BYTES), ["coded_reads_failed"]);
    }
}
