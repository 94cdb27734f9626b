//! The combined statistics of a node's disks.

use super::{DiskSet, LocalStore};
use crate::{DiskStats, DiskStore, health::DiskState};
use bulkhead_model::api::cell::ShardDiskCounts;
use std::{cmp::max_by_key, sync::Arc};

impl LocalStore {
    /// Returns whether the node has space for tenant data. See [`LocalStore::reserve_shortfall`].
    pub fn has_space(&self) -> bool {
        self.reserve_shortfall() == 0
    }

    /// Returns the bytes that must be freed before the node can accept tenant data. Each disk has a *reserve*, free
    /// space that ordinary writes may not use. The reserve must be free on the disk with the metadata index, and on at
    /// least one disk that accepts chunks, in addition to the space reserved for shards. A disk whose free space is
    /// unknown is assumed to have space until a write fails.
    pub fn reserve_shortfall(&self) -> u64 {
        let disks = self.disk_set.disks.load();
        let shortfall = disks[0].reserve_shortfall().max(self.disk_set.bytes_to_free_for_full_copies());
        if disks[0].accepts_writes() {
            return shortfall;
        }
        let chunk_disk_shortfall =
            disks.iter().filter(|disk| disk.accepts_writes()).map(|disk| disk.reserve_shortfall()).min();
        shortfall.max(chunk_disk_shortfall.unwrap_or(0))
    }

    /// Counts the disks that can receive shards. `required_disks` is the largest number of shards of one chunk that
    /// this node holds, each of which needs its own disk.
    pub fn count_shard_disks(&self, required_disks: u32) -> ShardDiskCounts {
        let mut counts = ShardDiskCounts {
            needed: required_disks,
            writable: 0,
            with_free_space: 0,
            is_all_possible_repair_done: false,
        };
        for disk in self.disk_set.disks.load().iter().filter(|disk| disk.accepts_writes()) {
            counts.writable += 1;
            counts.with_free_space += u32::from(!disk.is_full() && disk.reserve_shortfall() == 0);
        }
        counts
    }

    /// Returns `Failed` if no disk accepts writes, and otherwise `Suspect` if any disk is not healthy.
    pub fn disk_state(&self) -> DiskState {
        self.disk_set.state()
    }

    /// Clears the latency samples of all disks, so that delays from fault injection are no longer reported.
    pub fn reset_latencies(&self) {
        for disk in self.disks() {
            disk.components.health.sync_latencies.clear();
            disk.components.health.read_latencies.clear();
        }
    }

    /// Returns the statistics summed over the disks in service, with the latencies of the slowest disk. The total free
    /// space includes the reserve of only one disk, so that callers can subtract `reserve_bytes` as they would for a
    /// single disk.
    pub fn stats(&self) -> DiskStats {
        let disks = self.disks();
        if let [only_disk] = &disks[..]
            && only_disk.is_in_service()
            && self.disk_set.bytes_to_free_for_full_copies() == 0
        {
            return only_disk.stats();
        }

        let reserve_bytes = self.disk_set.config.reserve_bytes();
        let shortfall = self.reserve_shortfall();
        let is_full = shortfall > 0 || self.disk_set.is_full();
        let mut total = DiskStats { reserve_bytes, is_full, state: self.disk_state(), ..DiskStats::default() };
        for disk in self.disks_in_service() {
            let stats = disk.stats();
            total.extents.extend(stats.extents);
            total.chunk_count += stats.chunk_count;
            total.damaged_chunk_count += stats.damaged_chunk_count;
            total.trash_extents += stats.trash_extents;
            total.trash_bytes += stats.trash_bytes;
            total.sync_latency = max_by_key(total.sync_latency, stats.sync_latency, |latency| latency.p99);
            total.read_latency = max_by_key(total.read_latency, stats.read_latency, |latency| latency.p99);

            if let Some(free_bytes) = stats.free_bytes.filter(|_| disk.writes_enabled()) {
                let usable_bytes = if shortfall > 0 { 0 } else { free_bytes.saturating_sub(reserve_bytes) };
                let free_so_far = total.free_bytes.unwrap_or(reserve_bytes.saturating_sub(shortfall));
                total.free_bytes = Some(free_so_far.saturating_add(usable_bytes));
                total.total_bytes = total.total_bytes.into_iter().chain(stats.total_bytes).reduce(u64::saturating_add);
            }
        }

        total.extents.sort_by_key(|extent| extent.id);
        total
    }

    pub(crate) fn disks_in_service(&self) -> Vec<Arc<DiskStore>> {
        self.disks().into_iter().filter(|disk| disk.is_in_service()).collect()
    }
}

impl DiskSet {
    fn state(&self) -> DiskState {
        let disks = self.disks.load();
        if let [only_disk] = &disks[..] {
            return only_disk.state();
        }

        let disk_errors = disks.iter().filter_map(|disk| match disk.state() {
            DiskState::Healthy => None,
            DiskState::Suspect { last_error, .. } | DiskState::Failed { last_error } => {
                Some(format!("the disk of {}: {last_error}", disk.path().display()))
            }
        });

        match disk_errors.collect::<Vec<_>>().join("; ") {
            last_error if last_error.is_empty() => DiskState::Healthy,
            last_error if disks.iter().any(|disk| disk.accepts_writes()) => {
                DiskState::Suspect { error_count: 0, last_error }
            }
            last_error => DiskState::Failed { last_error },
        }
    }

    /// Whether there are disks that accept writes, and all of them are full.
    fn is_full(&self) -> bool {
        self.disks.load().iter().filter(|disk| disk.accepts_writes()).map(|disk| disk.is_full()).min() == Some(true)
    }

    pub(super) fn publish_gauges(&self) {
        metrics::gauge!("bulkhead_chunk_disk_full").set(u8::from(self.is_full()));
        metrics::gauge!("bulkhead_chunk_disk_suspect").set(u8::from(self.state() != DiskState::Healthy));
    }
}
