//! The certification test that fails one disk at half of the declared load, records the rate of its repair, and reads
//! the repaired data.
//!
//! The results are recorded as part of the slow disk phase, because older builds reject a certificate with an unknown
//! phase.

use super::{
    cell_under_test::CellUnderTest, criteria, load_phases::TENANTS_GROUP, rebuild::RebuildStats, run::CertificationRun,
    trace::PhaseTrace, workloads,
};
use crate::load::{LoadAccount, LoadEngine};
use anyhow::Context as _;
use bulkhead_api::certificate::{Criterion, Threshold};
use bulkhead_model::{
    api::{
        cell::{NodeDisk, NodeDiskState},
        faults::Fault,
    },
    certification::CertificationProfile,
    text,
};
use std::sync::Arc;

const STAT_PREFIX: &str = "disk_loss_";
/// The load during the repair, as a share of the declared rate.
const LOAD_SHARE: f64 = 0.5;
/// Repair must copy at least this percentage of the chunks that were just written to the disk. It is below 100, because
/// retried uploads leave unreferenced chunks that need no repair.
const REPAIRED_PERCENT: u64 = 90;

/// Runs the test, and adds its stats and criteria to `trace`, prefixed with [`STAT_PREFIX`].
pub async fn run(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let mut disk_trace = PhaseTrace::new(trace.phase, run.elapsed_ms());
    let result = lose_and_verify(run, &mut disk_trace).await;
    trace.stats.extend(disk_trace.stats.into_iter().map(|(name, value)| (format!("{STAT_PREFIX}{name}"), value)));

    let add_prefix =
        |criterion: Criterion| Criterion { quantity: format!("{STAT_PREFIX}{}", criterion.quantity), ..criterion };
    trace.criteria.extend(disk_trace.criteria.into_iter().map(add_prefix));
    trace.ticks.extend(disk_trace.ticks);
    trace.events.extend(disk_trace.events);
    trace.notes.extend(disk_trace.notes);
    result
}

async fn lose_and_verify(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let tested_cell = run.tested_cell;
    let node = tested_cell.nodes.last().context("a cell has nodes")?;
    if node.admin_client.storage_report().await?.disks.is_empty() {
        trace.notes.push(format!("the loss of a disk was not tested: build {} does not support it", tested_cell.build));
        return Ok(());
    }

    // Let repairs from earlier phases finish first, so that they do not count towards the measured rate.
    tested_cell.wait_until_healthy().await?;
    let before = node.admin_client.storage_report().await?.disks;

    // A node prefers its own copy, so reading through this node checks the repaired chunks.
    let test_account = tested_cell.create_account("disk-loss").await?;
    let account = LoadAccount {
        target: Arc::new(test_account.target.with_address(node.s3_address)),
        bucket: test_account.bucket,
    };
    let sample_engine =
        LoadEngine::prepare(workloads::disk_loss_sample(&tested_cell.blueprint, run.profile), vec![account], 7).await?;
    let after = node.admin_client.storage_report().await?.disks;
    let (disk, new_chunks) = choose_disk(&before, &after).context("the node reports no disks")?;
    if needs_new_disk(tested_cell).await? {
        trace.notes.push("the loss of a disk was not tested: the nodes have no spare disk for its shards".into());
        return Ok(());
    }

    run.record_event(trace, format!("disk {} of node {} is lost", disk.path, node.id));
    let started_at = run.elapsed_ms();
    let rebuild = tested_cell
        .fail_disk_and_measure_rebuild(
            node,
            &disk.path,
            &run.main,
            run.scale_for_rate(run.declared_rate() * LOAD_SHARE),
        )
        .await?;
    run.record_event(trace, "the lost chunks are repaired");
    trace.add_report(&rebuild.load_report, started_at, |_| true);
    record_repair_results(run, trace, &rebuild, new_chunks)?;

    let verification = sample_engine.verify().await?;
    let storage = node.admin_client.storage_report().await?;
    trace.add_stat_and_criterion("keys_wrong", verification.wrong, Threshold::AtMost(0));
    trace.add_stat_and_criterion("keys_unreadable", verification.unreadable, Threshold::AtMost(0));

    // A read of a damaged copy succeeds through another node, but marks the disk as suspect.
    let suspect_disks = storage.disks.iter().filter(|disk| disk.state == NodeDiskState::Suspect).count();
    trace.add_stat_and_criterion("disks_with_errors", suspect_disks as u64, Threshold::AtMost(0));
    trace.add_stat_and_criterion("chunks_lost", storage.chunks_without_source, Threshold::AtMost(0));
    trace.notes.extend(verification.examples);
    tested_cell.inject_fault(node, &Fault::ClearAll).await?;
    tested_cell.wait_until_healthy().await
}

/// Whether the test would need a spare disk that the node does not have: the lost disk may hold erasure-coded shards
/// that no other disk of the node can take. If a node has only one disk, the fault only empties that disk, so no spare
/// is needed.
async fn needs_new_disk(tested_cell: &CellUnderTest) -> anyhow::Result<bool> {
    let blueprint = &tested_cell.blueprint;
    if blueprint.data_disk_count() == 1 || blueprint.data_disk_count() > blueprint.disks_per_node_min() {
        return Ok(false);
    }
    let coding = tested_cell.coding().await?;
    let pending_bytes = workloads::coded_during_run(blueprint).map_or(0, |_| coding.waiting_bytes);
    Ok(pending_bytes + coding.coded_bytes + coding.shards_only_bytes > 0)
}

fn record_repair_results(
    run: &CertificationRun<'_>,
    trace: &mut PhaseTrace,
    rebuild: &RebuildStats,
    new_chunks: u64,
) -> anyhow::Result<()> {
    trace.stats =
        criteria::stats_of_group(rebuild.load_report.phases.first().context("a load has a phase")?, TENANTS_GROUP);
    match run.profile {
        CertificationProfile::Quick => {
            run.require_objectives(trace, run.tested_cell.blueprint.certification.degraded_percent)
        }
        CertificationProfile::Full => {
            run.require_objectives(trace, 100);
            trace.add_criterion("refused", trace.stats.get("refused").copied().unwrap_or(0), Threshold::AtMost(0));
        }
    }

    super::run::require_no_wrong_responses(trace, &rebuild.load_report);
    trace.add_stat_and_criterion(
        "repaired_chunks",
        rebuild.chunks,
        Threshold::AtLeast((new_chunks * REPAIRED_PERCENT / 100).max(1)),
    );
    trace.stats.insert("repaired_bytes".into(), rebuild.bytes);
    trace.stats.insert("repair_ms".into(), rebuild.elapsed.as_millis() as u64);

    let rate = rebuild.bytes_per_second() as u64;
    trace.stats.insert("repair_bytes_per_second".into(), rate);
    trace.notes.push(format!(
        "lost a disk and repaired {} at {}/s",
        text::format_bytes(rebuild.bytes),
        text::format_bytes(rate)
    ));
    Ok(())
}

/// Returns the disk that received the most new chunks, and the number of those chunks. The disk that holds the index is
/// chosen only if no other disk has chunks.
fn choose_disk<'a>(before: &[NodeDisk], after: &'a [NodeDisk]) -> Option<(&'a NodeDisk, u64)> {
    let chunks_before = |path: &str| before.iter().find(|disk| disk.path == path).map_or(0, |disk| disk.chunks);
    let growth = after.iter().map(|disk| (disk, disk.chunks.saturating_sub(chunks_before(&disk.path))));
    growth.max_by_key(|(disk, new_chunks)| (disk.chunks > 0, !disk.has_index, *new_chunks))
}
