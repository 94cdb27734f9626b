//! Makes a disk hang and then fail permanently, while tenants send half of the load that the blueprint declares.

use super::{
    PerformanceTargets,
    throttled_cell::{
        DISK_BYTES_PER_SECOND, OBJECT_BYTES, ThrottledCell, bytes_to_mib, measure_total_disk_utilisation,
    },
};
use anyhow::Context as _;
use bulkhead_loadtest::load::{
    AccountGroup, ArrivalPattern, ByteSize, KeyPopularity, LoadEngine, LoadPhase, LoadReport, RequestKind,
    SizeDistribution, WeightedOperation, Workload,
};
use bulkhead_model::{
    api::{cell::NODE_STORAGE, faults::Fault},
    certification::Slo,
};
use std::time::Duration;

const TENANT_GROUP_NAME: &str = "tenants";
const HALF_LOAD: f64 = 0.5;
/// Repair must use at least this percentage of the disks' spare bandwidth.
const REPAIR_BANDWIDTH_PERCENT_MIN: f64 = 70.0;
/// A hung disk may raise the median latency by this factor, because the other disks take over its work.
const HUNG_DISK_P50_RATIO_MAX: f64 = 1.25;

pub(super) async fn measure(
    cell: &ThrottledCell,
    bytes_per_disk: u64,
    window_duration: Duration,
    performance_targets: &mut PerformanceTargets,
) -> anyhow::Result<()> {
    let tested_cell = &cell.tested_cell;
    let account = tested_cell.create_account(TENANT_GROUP_NAME).await?.to_load_account();
    let engine = LoadEngine::prepare(workload(cell, bytes_per_disk)?, vec![account], 1).await?;
    let run_load = async |name: &str, scale| engine.run(&[LoadPhase::new(name, window_duration, scale)], |_| ()).await;
    let slo = &tested_cell.blueprint.slo;
    let node = tested_cell.nodes.last().context("a cell has nodes")?;
    let disks = node.admin_client.get(NODE_STORAGE).await?.disks;
    let disk = disks.iter().find(|disk| !disk.has_index).context("the node has only the index's disk")?;

    cell.reset_faults_and_throttle().await?;
    check_latency(slo, &run_load("declared load", 1.0).await?, performance_targets)?;
    let (baseline_report, baseline_busy_disks) =
        measure_total_disk_utilisation(node, run_load("half load", HALF_LOAD)).await?;
    let baseline_p50_ms = check_latency(slo, &baseline_report?, performance_targets)?;

    tested_cell.inject_fault(node, &Fault::HangDisk { path: disk.path.clone().into() }).await?;
    let hung_p50_ms = check_latency(slo, &run_load("hung disk", HALF_LOAD).await?, performance_targets)?;
    let message = format!("hung disk: median latency {hung_p50_ms:.0} ms, and {baseline_p50_ms:.0} ms before");
    performance_targets.record(hung_p50_ms <= baseline_p50_ms * HUNG_DISK_P50_RATIO_MAX, message);

    cell.reset_faults_and_throttle().await?;
    let (repair, repair_busy_disks) = measure_total_disk_utilisation(
        node,
        tested_cell.fail_disk_and_measure_repair(node, &disk.path, &engine, HALF_LOAD),
    )
    .await?;
    let repair = repair?;
    check_latency(slo, &repair.load_report, performance_targets)?;

    // The node's remaining disks are the bottleneck: they write every repaired copy, while the twelve disks of the
    // other nodes share the reads.
    let spare_mib_per_second =
        bytes_to_mib((f64::from(cell.disks_per_node - 1) - baseline_busy_disks) * DISK_BYTES_PER_SECOND as f64);
    let repair_mib_per_second = bytes_to_mib(repair.bytes_per_second());
    let copied_mib = bytes_to_mib(repair.bytes as f64);
    let seconds = repair.elapsed.as_secs_f64();
    let percent = repair_mib_per_second / spare_mib_per_second * 100.0;
    println!(
        "       repair: {copied_mib:.0} MiB in {seconds:.1} s; {repair_busy_disks:.1} disks busy, and \
         {baseline_busy_disks:.1} before"
    );

    let message = format!(
        "repair: {repair_mib_per_second:.2} of {spare_mib_per_second:.2} MiB/s to spare: {percent:.0}% (target \
         {REPAIR_BANDWIDTH_PERCENT_MIN}%)"
    );
    performance_targets.record(percent >= REPAIR_BANDWIDTH_PERCENT_MIN, message);

    for node in &tested_cell.nodes {
        tested_cell.inject_fault(node, &Fault::ThrottleDisks { bytes_per_second: 0, seek_ms: 0 }).await?;
    }

    let verify_stats = engine.verify().await?;
    anyhow::ensure!(
        verify_stats.wrong + verify_stats.unreadable == 0,
        "objects were lost: {:?}",
        verify_stats.failure_examples
    );

    println!("       verified {} objects without the lost disk", verify_stats.keys);
    Ok(())
}

/// Returns a workload with the PUT and GET rates that the blueprint declares, and enough objects to put
/// `bytes_per_disk` on each disk.
fn workload(cell: &ThrottledCell, bytes_per_disk: u64) -> anyhow::Result<Workload> {
    let capacity = &cell.tested_cell.blueprint.capacity;
    let rates = [(RequestKind::Put, capacity.puts_per_second), (RequestKind::Get, capacity.gets_per_second)];
    let group = AccountGroup {
        name: TENANT_GROUP_NAME.into(),
        account_count: 1,
        rate: (capacity.puts_per_second + capacity.gets_per_second) as f64,
        arrivals: ArrivalPattern::Poisson,
        connections_per_account: 96,
        keys_per_account: u32::try_from(bytes_per_disk / OBJECT_BYTES)? * cell.disks_per_node,
        key_popularity: KeyPopularity::Uniform,
        sizes: SizeDistribution::Fixed(ByteSize(OBJECT_BYTES)),
        operations: rates.map(|(kind, rate)| WeightedOperation { kind, weight: rate as f64 }).into(),
    };

    Ok(Workload { name: "declared capacity".into(), groups: vec![group] })
}

/// Records whether the load met its targets, and returns the median latency in milliseconds.
fn check_latency(slo: &Slo, report: &LoadReport, performance_targets: &mut PerformanceTargets) -> anyhow::Result<f64> {
    let group = performance_targets.record_load(slo, report)?;
    let has_both_kinds = [RequestKind::Put, RequestKind::Get].iter().all(|kind| group.kinds.contains_key(kind));
    anyhow::ensure!(has_both_kinds, "the load did not have both PUTs and GETs; increase --seconds");
    Ok(group.total.latency.p50_ms)
}
