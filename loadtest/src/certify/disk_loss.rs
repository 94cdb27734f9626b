//! The certification test that fails one disk while the cell runs at half of the load that its blueprint declares,
//! records the rate of the repair, and reads the repaired data.
//!
//! The results are recorded as part of the slow disk phase.

use super::{
    cell_under_test::CellUnderTest, criteria, disk_repair::DiskRepairStats, load_phases::TENANTS_GROUP,
    run::CertificationRun, trace::PhaseTrace, workloads,
};
use crate::load::LoadEngine;
use anyhow::Context as _;
use bulkhead_api::certificate::{Criterion, Threshold};
use bulkhead_model::{
    api::{
        cell::{NODE_STORAGE, NodeDisk, NodeDiskState},
        faults::Fault,
    },
    certification::CertificationProfile,
    text,
};

const STAT_PREFIX: &str = "disk_loss_";
/// The load during the repair, as a fraction of the request rate that the blueprint declares.
const DECLARED_RATE_FRACTION: f64 = 0.5;
/// Repair must copy at least this percentage of the chunks that were just written to the disk. It is below 100, because
/// retried uploads leave unreferenced chunks that need no repair.
const REPAIRED_PERCENT_MIN: u64 = 90;

/// Runs the test, and adds its stats and criteria to `trace`, prefixed with [`STAT_PREFIX`].
pub async fn run(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let mut disk_trace = PhaseTrace::new(trace.phase, run.elapsed_ms());
    let result = fail_disk_and_verify_repair(run, &mut disk_trace).await;
    trace.stats.extend(disk_trace.stats.into_iter().map(|(name, value)| (format!("{STAT_PREFIX}{name}"), value)));

    let add_prefix =
        |criterion: Criterion| Criterion { quantity: format!("{STAT_PREFIX}{}", criterion.quantity), ..criterion };
    trace.criteria.extend(disk_trace.criteria.into_iter().map(add_prefix));
    trace.ticks.extend(disk_trace.ticks);
    trace.events.extend(disk_trace.events);
    trace.notes.extend(disk_trace.notes);
    result
}

async fn fail_disk_and_verify_repair(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let tested_cell = run.tested_cell;
    let node = tested_cell.nodes.last().context("a cell has nodes")?;

    // Let repairs from earlier phases finish first, so that they do not count towards the measured rate.
    tested_cell.wait_until_healthy().await?;
    let disks_before = node.admin_client.get(NODE_STORAGE).await?.disks;

    // A node reads its own copy of a chunk if it has one, so reading through this node checks the repaired chunks.
    let account = tested_cell.create_account("disk-loss").await?.to_load_account().with_address(node.s3_address);
    let test_data_engine =
        LoadEngine::prepare(workloads::for_disk_loss_test(&tested_cell.blueprint, run.profile), vec![account], 7)
            .await?;
    let disks_after = node.admin_client.get(NODE_STORAGE).await?.disks;
    let (disk, new_chunks) = choose_disk(&disks_before, &disks_after).context("the node reports no disks")?;
    if lacks_spare_disk(tested_cell).await? {
        trace.notes.push("the loss of a disk was not tested: the nodes have no spare disk for its shards".into());
        return Ok(());
    }

    run.record_event(trace, format!("disk {} of node {} is lost", disk.path, node.id));
    let started_ms = run.elapsed_ms();
    let repair = tested_cell
        .fail_disk_and_measure_repair(
            node,
            &disk.path,
            &run.main,
            run.scale_for_rate(run.declared_rate() * DECLARED_RATE_FRACTION),
        )
        .await?;
    run.record_event(trace, "the lost chunks are repaired");
    trace.add_report(&repair.load_report, started_ms, |_| true);
    record_repair_results(run, trace, &repair, new_chunks)?;

    let verification = test_data_engine.verify().await?;
    let storage = node.admin_client.get(NODE_STORAGE).await?;
    trace.add_stat_and_criterion("keys_wrong", verification.wrong, Threshold::AtMost(0));
    trace.add_stat_and_criterion("keys_unreadable", verification.unreadable, Threshold::AtMost(0));

    // A read of a damaged copy succeeds through another node, but marks the disk as suspect.
    let suspect_disks = storage.disks.iter().filter(|disk| disk.state == NodeDiskState::Suspect).count();
    trace.add_stat_and_criterion("disks_with_errors", suspect_disks as u64, Threshold::AtMost(0));
    trace.add_stat_and_criterion("chunks_lost", storage.chunks_without_intact_copy, Threshold::AtMost(0));
    trace.notes.extend(verification.failure_examples);
    tested_cell.inject_fault(node, &Fault::ClearAll).await?;
    tested_cell.wait_until_healthy().await
}

/// Whether the test would need a spare disk that the node does not have: the lost disk may hold erasure-coded shards
/// that no other disk of the node can take. If a node has only one disk, the injected fault erases that disk but leaves
/// it usable, so no spare is needed.
async fn lacks_spare_disk(tested_cell: &CellUnderTest) -> anyhow::Result<bool> {
    let blueprint = &tested_cell.blueprint;
    if blueprint.data_disk_count() == 1 || blueprint.data_disk_count() > blueprint.disks_per_node_min() {
        return Ok(false);
    }
    let coding_stats = tested_cell.erasure_coding_stats().await?;
    let bytes_to_be_coded =
        workloads::erasure_config_if_coded_during_run(blueprint).map_or(0, |_| coding_stats.awaiting_coding_bytes);
    Ok(bytes_to_be_coded + coding_stats.copies_and_shards_bytes + coding_stats.shards_only_bytes > 0)
}

fn record_repair_results(
    run: &CertificationRun<'_>,
    trace: &mut PhaseTrace,
    repair: &DiskRepairStats,
    new_chunks: u64,
) -> anyhow::Result<()> {
    trace.stats =
        criteria::stats_of_group(repair.load_report.phases.first().context("a load has a phase")?, TENANTS_GROUP);
    match run.profile {
        CertificationProfile::Quick => {
            run.require_latency_objectives(trace, run.tested_cell.blueprint.certification.degraded_latency_percent)
        }
        CertificationProfile::Full => {
            run.require_latency_objectives(trace, 100);
            trace.add_criterion("refused", trace.stats.get("refused").copied().unwrap_or(0), Threshold::AtMost(0));
        }
    }

    super::run::require_no_wrong_responses(trace, &repair.load_report);
    trace.add_stat_and_criterion(
        "repaired_chunks",
        repair.chunks,
        Threshold::AtLeast((new_chunks * REPAIRED_PERCENT_MIN / 100).max(1)),
    );
    trace.stats.insert("repaired_bytes".into(), repair.bytes);
    trace.stats.insert("repair_ms".into(), repair.elapsed.as_millis() as u64);

    let rate = repair.bytes_per_second() as u64;
    trace.stats.insert("repair_bytes_per_second".into(), rate);
    trace.notes.push(format!(
        "lost a disk and repaired {} at {}/s",
        text::format_bytes(repair.bytes),
        text::format_bytes(rate)
    ));
    Ok(())
}

/// Returns the disk that received the most new chunks, and the number of those chunks. The disk that holds the index is
/// chosen only if no other disk has chunks.
fn choose_disk<'a>(before: &[NodeDisk], after: &'a [NodeDisk]) -> Option<(&'a NodeDisk, u64)> {
    let chunks_before = |path: &str| before.iter().find(|disk| disk.path == path).map_or(0, |disk| disk.chunks);
    let new_chunks_by_disk = after.iter().map(|disk| (disk, disk.chunks.saturating_sub(chunks_before(&disk.path))));
    new_chunks_by_disk.max_by_key(|(disk, new_chunks)| (disk.chunks > 0, !disk.has_index, *new_chunks))
}
