//! Measures the CPU time of coding, and its effect on tenants.

use super::{FilledCell, MARK_DURATION, OBJECT_BYTES, Options, Targets};
use anyhow::Context as _;
use bulkhead_loadtest::{
    certify::{CellUnderTest, LargeObjects, declared_load},
    clock,
    fleet::Role,
    load::{Kind, Phase, Report},
    machine,
};
use bulkhead_model::certification::Slo;
use std::{cell::Cell, time::Duration};

const MB_PER_CPU_SECOND_MIN: f64 = 500.0;

/// Codes the objects of an otherwise idle cell. Counts all CPU time of its nodes, including network and disk I/O.
pub(super) async fn cpu_time(cell: &FilledCell, targets: &mut Targets) -> anyhow::Result<()> {
    let nodes = cell.cluster.fleet().cluster().of(Role::Cell, Some(&cell.subject.cell)).await?;
    let cpu_seconds = || {
        let millis: Option<u64> = nodes.iter().map(|node| Some(machine::process(node.pid?)?.cpu_millis)).sum();
        millis.map(|millis| millis as f64 / 1_000.0).context("a node is not running")
    };
    anyhow::ensure!(cell.subject.bytes_with_shards().await? == 0, "coding began before the measurement");
    let before = cpu_seconds()?;
    let began = clock::now();
    cell.objects.code(&cell.subject, 0).await?;
    let cpu = cpu_seconds()? - before;
    let elapsed = (clock::now() - began).as_secs_f64();
    let megabytes = cell.objects.bytes() as f64 / 1e6;
    println!("       coded {megabytes:.0} MB in {elapsed:.1} s, with {cpu:.2} s of CPU time");
    let rate = megabytes / cpu;
    let result = format!("coding: {rate:.0} MB/s per core, including I/O (target {MB_PER_CPU_SECOND_MIN})");
    targets.check(rate >= MB_PER_CPU_SECOND_MIN, result);
    Ok(())
}

/// Runs the blueprint's declared load alone, and then for as long as further objects are being coded.
pub(super) async fn tenant_latency(
    subject: &CellUnderTest,
    options: &Options,
    targets: &mut Targets,
) -> anyhow::Result<()> {
    let before = subject.bytes_with_shards().await?;
    let objects = LargeObjects::write(subject, options.objects, OBJECT_BYTES).await?;
    let tenants = declared_load(subject).await?;
    let slo = &subject.blueprint.slo;
    let alone = tenants.run(&[Phase::new("before coding", Duration::from_secs(options.seconds), 1.0)], |_| ()).await?;
    check_objectives(slo, &alone, targets)?;

    let phases = [Phase::new("during coding", MARK_DURATION, 1.0)];
    let is_over = Cell::new(false);
    let loading = tenants.run(&phases, |progress| {
        if is_over.get() {
            progress.stop();
        }
    });
    let (report, coded) = tokio::join!(loading, async {
        let coded = objects.code(subject, before).await;
        is_over.set(true);
        coded
    });
    coded?;
    check_objectives(slo, &report?, targets)?;
    objects.verify(&subject.nodes).await
}

fn check_objectives(slo: &Slo, report: &Report, targets: &mut Targets) -> anyhow::Result<()> {
    anyhow::ensure!(report.wrong.is_empty(), "wrong responses: {:?}", report.wrong);
    let phase = report.phases.first().context("the load has no results")?;
    let group = phase.groups.values().next().context("the load has no tenants")?;
    let name = &phase.name;
    let failed = group.total.failed() + group.total.shed;
    let result = format!("{name}: {failed} of {} requests failed in {:.1} s", group.offered, phase.seconds);
    targets.check(failed == 0 && group.total.done > 0, result);
    for (kind, objective) in [(Kind::Put, slo.put_p99_ms), (Kind::Get, slo.get_p99_ms), (Kind::List, slo.list_p99_ms)] {
        let Some(p99) = group.kinds.get(&kind).map(|result| result.latency.p99_ms) else { continue };
        targets.check(p99 <= objective as f64, format!("{name}: {kind} p99 {p99:.0} ms (objective {objective} ms)"));
    }
    Ok(())
}
