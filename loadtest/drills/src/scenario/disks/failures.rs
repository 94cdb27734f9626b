//! Hangs a disk and then loses it, while tenants send half of the declared load.

use super::{
    Targets,
    cell::{DISK_BYTES_PER_SECOND, OBJECT_BYTES, OBJECTIVE_MS, SlowCell, busy_disks, mib},
};
use anyhow::Context as _;
use bulkhead_loadtest::load::{
    Arrivals, Engine, Group, Kind, Operation, Phase, Popularity, Quantiles, Report, Size, Sizes, Workload,
};
use bulkhead_model::api::faults::Fault;
use std::time::Duration;

const TENANTS: &str = "tenants";
const HALF: f64 = 0.5;
/// Repair must reach this share of the rate that the disks have to spare.
const SPARE_PERCENT_MIN: f64 = 70.0;
/// A hung disk may raise the median latency by this factor, because the other disks take over its work.
const HUNG_MEDIAN_FACTOR_MAX: f64 = 1.25;

pub(super) async fn measure(
    cell: &SlowCell,
    bytes_per_disk: u64,
    window: Duration,
    targets: &mut Targets,
) -> anyhow::Result<()> {
    let subject = &cell.subject;
    let account = subject.account(TENANTS).await?.account();
    let engine = Engine::prepare(workload(cell, bytes_per_disk)?, vec![account], 1).await?;
    let load = async |scale| engine.run(&[Phase::new("load", window, scale)], |_| ()).await;
    let node = subject.nodes.last().context("a cell has nodes")?;
    let disks = node.admin.storage().await?.disks;
    let disk = disks.iter().find(|disk| !disk.has_index).context("the node has only the index's disk")?;

    cell.throttle().await?;
    check_latency("declared load", &load(1.0).await?, targets)?;
    let (normal, busy) = busy_disks(node, load(HALF)).await?;
    let normal = check_latency("half load", &normal?, targets)?.p50_ms;

    subject.fault(node, &Fault::HangDisk { path: disk.path.clone().into() }).await?;
    let hung = check_latency("hung disk", &load(HALF).await?, targets)?.p50_ms;
    let result = format!("hung disk: median latency {hung:.0} ms, and {normal:.0} ms before");
    targets.check(hung <= normal * HUNG_MEDIAN_FACTOR_MAX, result);

    cell.throttle().await?;
    let (rebuild, busy_in_repair) = busy_disks(node, subject.lose_disk(node, &disk.path, &engine, HALF)).await?;
    let rebuild = rebuild?;
    check_latency("repair", &rebuild.load, targets)?;
    // The node's remaining disks are the limit: they write every copy, and twelve other disks share the reads.
    let spare = mib((f64::from(cell.disks - 1) - busy) * DISK_BYTES_PER_SECOND as f64);
    let rate = mib(rebuild.bytes_per_second());
    let copied = mib(rebuild.bytes as f64);
    let seconds = rebuild.took.as_secs_f64();
    let percent = rate / spare * 100.0;
    println!("       repair: {copied:.0} MiB in {seconds:.1} s; {busy_in_repair:.1} disks busy, and {busy:.1} before");
    let result = format!("repair: {rate:.2} of {spare:.2} MiB/s to spare: {percent:.0}% (target {SPARE_PERCENT_MIN}%)");
    targets.check(percent >= SPARE_PERCENT_MIN, result);

    for node in &subject.nodes {
        subject.fault(node, &Fault::ThrottleDisks { bytes_per_second: 0, seek_ms: 0 }).await?;
    }
    let verified = engine.verify().await?;
    anyhow::ensure!(verified.wrong + verified.unreadable == 0, "objects were lost: {:?}", verified.examples);
    println!("       verified {} objects without the lost disk", verified.keys);
    Ok(())
}

/// The declared PUTs and GETs, on enough objects to put `bytes_per_disk` on each disk.
fn workload(cell: &SlowCell, bytes_per_disk: u64) -> anyhow::Result<Workload> {
    let capacity = &cell.subject.blueprint.capacity;
    let rates = [(Kind::Put, capacity.puts_per_second), (Kind::Get, capacity.gets_per_second)];
    let group = Group {
        name: TENANTS.into(),
        accounts: 1,
        rate: (capacity.puts_per_second + capacity.gets_per_second) as f64,
        arrivals: Arrivals::Poisson,
        connections: 96,
        keys: u32::try_from(bytes_per_disk / OBJECT_BYTES)? * cell.disks,
        popularity: Popularity::Uniform,
        sizes: Sizes::Fixed(Size(OBJECT_BYTES)),
        operations: rates.map(|(kind, rate)| Operation { kind, weight: rate as f64 }).into(),
    };
    Ok(Workload { name: "declared capacity".into(), groups: vec![group] })
}

/// Checks that every request succeeded and the objectives were met. Returns the latency of all requests.
fn check_latency(name: &str, report: &Report, targets: &mut Targets) -> anyhow::Result<Quantiles> {
    anyhow::ensure!(report.wrong.is_empty(), "{name}: wrong responses: {:?}", report.wrong);
    let group = report.phases.first().and_then(|phase| phase.groups.get(TENANTS)).context("the load has no results")?;
    let p99 = |kind| group.kinds.get(&kind).map_or(f64::INFINITY, |result| result.latency.p99_ms);
    let put = p99(Kind::Put);
    let get = p99(Kind::Get);
    let failed = group.total.failed() + group.total.shed;
    let latency = format!("p99 of PUT {put:.0} ms, of GET {get:.0} ms (objective {OBJECTIVE_MS} ms)");
    let result = format!("{name}: {latency}; {failed} of {} requests failed", group.offered);
    targets.check(failed == 0 && put.max(get) <= OBJECTIVE_MS as f64, result);
    if failed > 0 {
        println!("       {} times 503 SlowDown; other errors: {:?}", group.total.shed, group.total.failures);
    }
    Ok(group.total.latency)
}
