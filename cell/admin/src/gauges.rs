//! Gauges that are read at each scrape: the cell's usage as this node knows it, the node's load, its disk and its clock.

use super::{Admin, coding, storage};
use bulkhead_cell_index::keys;
use bulkhead_model::{
    Timestamp,
    api::cell::{CellUsage, CodingFigures, DiskLatency, NodeDisk},
    blueprint::Capacity,
};
use bulkhead_service::telemetry::Metrics;
use metrics::gauge;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Gauges that can be unknown, by name and disk. A gauge is absent until it is first known. The recorder cannot remove
/// it afterwards, so it becomes NaN: zero or the last value would look healthy.
#[derive(Default)]
struct OptionalGauges(BTreeMap<(&'static str, Option<String>), f64>);

impl OptionalGauges {
    fn set(&mut self, name: &'static str, disk: Option<&str>, value: Option<f64>) {
        self.0.extend(value.map(|value| ((name, disk.map(str::to_owned)), value)));
    }

    /// Gauges that were not set since the last call become NaN, including those of a replaced disk.
    fn publish(&mut self) {
        for ((name, disk), value) in &mut self.0 {
            let labels = Vec::from_iter(disk.clone().map(|disk| ("disk", disk)));
            gauge!(*name, &labels).set(std::mem::replace(value, f64::NAN));
        }
    }
}

pub fn with_gauges(metrics: Metrics, admin: Admin) -> Metrics {
    let optional = Mutex::new(OptionalGauges::default());
    metrics.sampling(move || {
        let view = admin.index.local();
        match view.cell_usage().and_then(|used| Ok((used, keys::meta::cell().get(view.reader())?))) {
            Ok((used, cell)) => {
                usage(&used, &admin.capacity);
                gauge!("bulkhead_cell_saved_bytes").set(cell.unwrap_or_default().sharing.saved as f64);
            }
            Err(error) => tracing::error!(%error, "the cell's usage cannot be read"),
        }
        match admin.capacity.inline_bytes.map(|_| view.inline_bytes()) {
            Some(Ok(bytes)) => gauge!("bulkhead_cell_inline_bytes").set(bytes as f64),
            Some(Err(error)) => tracing::error!(%error, "the size of the inline bodies cannot be read"),
            None => {}
        }
        load(&admin);
        let mut gauges = optional.lock();
        machine(&admin, &mut gauges);
        if let Some(figures) = coding::figures(&admin) {
            coding_progress(&figures, &mut gauges);
        }
        storage::node_disks(&admin).iter().for_each(|one| disk(one, &mut gauges));
        gauges.publish();
    })
}

fn usage(usage: &CellUsage, capacity: &Capacity) {
    gauge!("bulkhead_cell_buckets").set(usage.buckets as f64);
    for (dimension, used, max) in [
        ("bytes", usage.occupied_bytes(), capacity.bytes),
        ("objects", usage.objects, capacity.objects),
        ("accounts", usage.accounts, capacity.accounts),
    ] {
        gauge!("bulkhead_cell_used", "dimension" => dimension).set(used as f64);
        gauge!("bulkhead_cell_capacity", "dimension" => dimension).set(max as f64);
    }
}

fn coding_progress(figures: &CodingFigures, gauges: &mut OptionalGauges) {
    for (phase, bytes) in [
        ("small", figures.small_bytes),
        ("waiting", figures.waiting_bytes),
        ("coded", figures.coded_bytes),
        ("shards_only", figures.shards_only_bytes),
    ] {
        gauge!("bulkhead_coding_bytes", "phase" => phase).set(bytes as f64);
    }
    gauges.set("bulkhead_coding_raw_bytes", None, Some(figures.raw_bytes as f64));
    gauges.set("bulkhead_coding_overdue_seconds", None, Some(figures.overdue_seconds as f64));
}

fn load(admin: &Admin) {
    let load = admin.admission.load();
    gauge!("bulkhead_admission_limit_units").set(load.limit as f64);
    gauge!("bulkhead_admission_held_units").set(load.held as f64);
    gauge!("bulkhead_admission_queued").set(load.queued as f64);
    // Admission keeps only the busiest accounts.
    for (account, tally) in load.accounts.into_iter().filter(|(account, _)| !account.is_reserved()) {
        let labels = [("account", account.to_string())];
        gauge!("bulkhead_account_admitted_units", &labels).set(tally.units as f64);
        gauge!("bulkhead_account_queue_seconds", &labels).set(tally.waited);
        gauge!("bulkhead_account_refused_requests", &labels).set(tally.refused as f64);
    }
}

fn disk(disk: &NodeDisk, gauges: &mut OptionalGauges) {
    let p99 = |latency: DiskLatency| (latency.samples > 0).then_some(latency.p99_microseconds as f64 / 1e6);
    for (name, value) in [
        ("bulkhead_disk_in_service", Some(f64::from(disk.state.is_in_service()))),
        ("bulkhead_disk_size_bytes", disk.total_bytes.map(|size| size as f64)),
        ("bulkhead_disk_free_bytes", disk.free_bytes.map(|free| free as f64)),
        ("bulkhead_disk_live_bytes", Some(disk.live_bytes as f64)),
        ("bulkhead_disk_read_p99_seconds", p99(disk.read)),
        ("bulkhead_disk_sync_p99_seconds", p99(disk.sync)),
    ] {
        gauges.set(name, Some(&disk.path), value);
    }
}

fn machine(admin: &Admin, gauges: &mut OptionalGauges) {
    let disk = admin.chunks.local().figures();
    let jobs = admin.figures.snapshot();
    let now = admin.env.clock.wall();
    let seconds_left = storage::redundancy(admin).map_or(Some(0), |left| left.seconds_left);
    let age = |then: Timestamp| (now.0 as f64 - then.0 as f64) / 1e3;
    for (name, value) in [
        ("bulkhead_chunk_disk_free_bytes", disk.free_bytes.map(|free| free as f64)),
        ("bulkhead_chunk_disk_reserve_bytes", Some(disk.reserve_bytes as f64)),
        ("bulkhead_chunk_missing_copies", super::cell::missing_copies(admin).map(|missing| missing as f64)),
        ("bulkhead_chunk_redundancy_seconds", seconds_left.map(|seconds| seconds as f64)),
        ("bulkhead_chunk_scrub_age_seconds", jobs.scrub.whole_since.map(age)),
        ("bulkhead_chunk_census_age_seconds", jobs.census.ended.map(age)),
        ("bulkhead_clock_offset_seconds", Some(-age(admin.env.clock.machine()))),
    ] {
        gauges.set(name, None, value);
    }
}
