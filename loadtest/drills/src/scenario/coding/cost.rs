//! Measures the CPU time of erasure coding, and its effect on tenants.

use super::{OBJECT_BYTES, Options, PerformanceTargets, PopulatedCell};
use crate::limits::FAULT_INJECTION_ALLOWED_DURATION;
use anyhow::Context as _;
use bulkhead_loadtest::{
    certify::{CellUnderTest, LargeObjects, prepare_declared_load},
    clock,
    fleet::ProcessRole,
    load::LoadPhase,
    machine,
};
use std::{cell::Cell, time::Duration};

const MB_PER_CPU_SECOND_MIN: f64 = 500.0;

/// Erasure-codes the objects of an otherwise idle cell. Counts all CPU time of its nodes, including network and disk
/// I/O.
pub(super) async fn measure_cpu_time(
    populated_cell: &PopulatedCell,
    performance_targets: &mut PerformanceTargets,
) -> anyhow::Result<()> {
    let PopulatedCell { cluster, tested_cell, objects } = populated_cell;
    let nodes = cluster.fleet().cluster().processes_with_role(ProcessRole::Cell, Some(&tested_cell.cell)).await?;
    let cpu_seconds = || {
        let millis: Option<u64> = nodes.iter().map(|node| Some(machine::process_stats(node.pid?)?.cpu_millis)).sum();
        millis.map(|millis| millis as f64 / 1_000.0).context("a node is not running")
    };

    anyhow::ensure!(tested_cell.erasure_coded_bytes().await? == 0, "coding began before the measurement");
    let cpu_seconds_before = cpu_seconds()?;
    let started_at = clock::now();
    objects.erasure_code(tested_cell, 0).await?;

    let cpu_seconds_used = cpu_seconds()? - cpu_seconds_before;
    let elapsed = (clock::now() - started_at).as_secs_f64();
    let megabytes = objects.total_bytes() as f64 / 1e6;
    println!("       coded {megabytes:.0} MB in {elapsed:.1} s, with {cpu_seconds_used:.2} s of CPU time");

    let mb_per_cpu_second = megabytes / cpu_seconds_used;
    let message =
        format!("coding: {mb_per_cpu_second:.0} MB/s per core, including I/O (target {MB_PER_CPU_SECOND_MIN})");
    performance_targets.record(mb_per_cpu_second >= MB_PER_CPU_SECOND_MIN, message);
    Ok(())
}

/// Runs the load that the blueprint declares as the cell's capacity, first by itself and then while more objects are
/// being erasure-coded.
pub(super) async fn measure_tenant_latency(
    cell: &CellUnderTest,
    options: &Options,
    performance_targets: &mut PerformanceTargets,
) -> anyhow::Result<()> {
    let coded_bytes_before = cell.erasure_coded_bytes().await?;
    let objects = LargeObjects::write(cell, options.objects, OBJECT_BYTES).await?;
    let load_engine = prepare_declared_load(cell).await?;
    let slo = &cell.blueprint.slo;
    let baseline_report =
        load_engine.run(&[LoadPhase::new("before coding", Duration::from_secs(options.seconds), 1.0)], |_| ()).await?;
    performance_targets.record_load(slo, &baseline_report)?;

    let phases = [LoadPhase::new("during coding", FAULT_INJECTION_ALLOWED_DURATION, 1.0)];
    let is_coding_finished = Cell::new(false);
    let load = load_engine.run(&phases, |progress| {
        if is_coding_finished.get() {
            progress.stop();
        }
    });

    let (report, coding_result) = tokio::join!(load, async {
        let coding_result = objects.erasure_code(cell, coded_bytes_before).await;
        is_coding_finished.set(true);
        coding_result
    });

    coding_result?;
    performance_targets.record_load(slo, &report?)?;
    objects.verify(&cell.nodes).await
}
