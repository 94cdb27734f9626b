//! Gauges that are sampled at each scrape: this node's view of the cell's usage, and the node's load, disks and clock.

use super::{AdminState, erasure_coding, storage};
use bulkhead_cell_index::keys;
use bulkhead_model::{
    Timestamp,
    api::cell::{CellUsage, DiskLatency, ErasureCodingStats, NodeDisk},
    blueprint::Capacity,
};
use bulkhead_service::telemetry::Metrics;
use metrics::gauge;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Gauges whose value can be unknown, keyed by name and disk. A gauge is not published until it first has a value. If
/// the value later becomes unknown, the gauge is published as NaN, because the metrics recorder cannot remove it, and
/// zero or a stale value would look healthy.
#[derive(Default)]
struct OptionalGauges(BTreeMap<(&'static str, Option<String>), f64>);

impl OptionalGauges {
    fn set(&mut self, name: &'static str, disk: Option<&str>, value: Option<f64>) {
        self.0.extend(value.map(|value| ((name, disk.map(str::to_owned)), value)));
    }

    /// Publishes all gauges. Any gauge that was not set since the last call is published as NaN, including those of a
    /// replaced disk.
    fn publish(&mut self) {
        for ((name, disk), value) in &mut self.0 {
            let labels = Vec::from_iter(disk.clone().map(|disk| ("disk", disk)));
            gauge!(*name, &labels).set(std::mem::replace(value, f64::NAN));
        }
    }
}

pub fn with_gauges(metrics: Metrics, admin: AdminState) -> Metrics {
    let optional_gauges = Mutex::new(OptionalGauges::default());
    metrics.with_scrape_callback(move || {
        let view = admin.index.local_view();
        match view.cell_usage().and_then(|usage| Ok((usage, keys::meta::cell_state().get(view.reader())?))) {
            Ok((usage, cell_state)) => {
                record_usage(&usage, &admin.capacity);
                gauge!("bulkhead_cell_saved_bytes").set(cell_state.unwrap_or_default().blob_sharing.saved_bytes as f64);
            }
            Err(error) => tracing::error!(%error, "the cell's usage cannot be read"),
        }

        match admin.capacity.inline_bytes.map(|_| view.inline_bytes()) {
            Some(Ok(bytes)) => gauge!("bulkhead_cell_inline_bytes").set(bytes as f64),
            Some(Err(error)) => tracing::error!(%error, "the size of the inline bodies cannot be read"),
            None => {}
        }

        record_admission_load(&admin);
        let mut gauges = optional_gauges.lock();
        record_storage_and_clock_gauges(&admin, &mut gauges);
        if let Some(stats) = erasure_coding::stats(&admin) {
            record_coding_progress(&stats, &mut gauges);
        }

        storage::node_disks(&admin).iter().for_each(|node_disk| record_disk(node_disk, &mut gauges));
        gauges.publish();
    })
}

fn record_usage(usage: &CellUsage, capacity: &Capacity) {
    gauge!("bulkhead_cell_buckets").set(usage.buckets as f64);
    for (dimension, used, dimension_capacity) in [
        ("bytes", usage.occupied_bytes(), capacity.bytes),
        ("objects", usage.objects, capacity.objects),
        ("accounts", usage.accounts, capacity.accounts),
    ] {
        gauge!("bulkhead_cell_used", "dimension" => dimension).set(used as f64);
        gauge!("bulkhead_cell_capacity", "dimension" => dimension).set(dimension_capacity as f64);
    }
}

fn record_coding_progress(stats: &ErasureCodingStats, gauges: &mut OptionalGauges) {
    for (phase, bytes) in [
        ("small", stats.too_small_to_code_bytes),
        ("waiting", stats.awaiting_coding_bytes),
        ("coded", stats.copies_and_shards_bytes),
        ("shards_only", stats.shards_only_bytes),
    ] {
        gauge!("bulkhead_coding_bytes", "phase" => phase).set(bytes as f64);
    }

    gauges.set("bulkhead_coding_raw_bytes", None, Some(stats.raw_bytes as f64));
    gauges.set("bulkhead_coding_overdue_seconds", None, Some(stats.overdue_seconds as f64));
}

fn record_admission_load(admin: &AdminState) {
    let load = admin.admission.load();
    gauge!("bulkhead_admission_limit_units").set(load.concurrency_limit as f64);
    gauge!("bulkhead_admission_held_units").set(load.units_in_use as f64);
    gauge!("bulkhead_admission_queued").set(load.queued_count as f64);

    // The number of time series is bounded, because admission control tracks only the busiest accounts.
    for (account, account_stats) in
        load.top_accounts.into_iter().filter(|(account, _)| !account.is_reserved_for_testing())
    {
        let labels = [("account", account.to_string())];
        gauge!("bulkhead_account_admitted_units", &labels).set(account_stats.charged_units as f64);
        gauge!("bulkhead_account_queue_seconds", &labels).set(account_stats.wait_time);
        gauge!("bulkhead_account_refused_requests", &labels).set(account_stats.rejected_count as f64);
    }
}

fn record_disk(disk: &NodeDisk, gauges: &mut OptionalGauges) {
    let p99_seconds = |latency: DiskLatency| (latency.samples > 0).then_some(latency.p99_microseconds as f64 / 1e6);
    for (name, value) in [
        ("bulkhead_disk_in_service", Some(f64::from(disk.state.is_in_service()))),
        ("bulkhead_disk_size_bytes", disk.total_bytes.map(|size| size as f64)),
        ("bulkhead_disk_free_bytes", disk.free_bytes.map(|free| free as f64)),
        ("bulkhead_disk_live_bytes", Some(disk.live_bytes as f64)),
        ("bulkhead_disk_read_p99_seconds", p99_seconds(disk.read_latency)),
        ("bulkhead_disk_sync_p99_seconds", p99_seconds(disk.sync_latency)),
    ] {
        gauges.set(name, Some(&disk.path), value);
    }
}

fn record_storage_and_clock_gauges(admin: &AdminState, gauges: &mut OptionalGauges) {
    let disk_stats = admin.chunk_store.local_store().stats();
    let job_stats = admin.job_state.snapshot();
    let now = admin.env.clock.wall_time();
    let repair_seconds_left = storage::repair_progress(admin).map_or(Some(0), |progress| progress.seconds_left);
    let age_seconds = |timestamp: Timestamp| (now.0 as f64 - timestamp.0 as f64) / 1e3;

    for (name, value) in [
        ("bulkhead_chunk_disk_free_bytes", disk_stats.free_bytes.map(|free| free as f64)),
        ("bulkhead_chunk_disk_reserve_bytes", Some(disk_stats.reserve_bytes as f64)),
        ("bulkhead_chunk_missing_copies", super::cell::missing_copy_count(admin).map(|missing| missing as f64)),
        ("bulkhead_chunk_redundancy_seconds", repair_seconds_left.map(|seconds| seconds as f64)),
        ("bulkhead_chunk_scrub_age_seconds", job_stats.scrub.verified_since.map(age_seconds)),
        ("bulkhead_chunk_census_age_seconds", job_stats.census.ended_at.map(age_seconds)),
        ("bulkhead_clock_offset_seconds", Some(-age_seconds(admin.env.clock.machine_time()))),
    ] {
        gauges.set(name, None, value);
    }
}
