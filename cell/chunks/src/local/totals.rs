//! The figures of a node's disks taken together.

use super::{DiskSet, LocalStore};
use crate::{DiskFigures, DiskStore, health::DiskState};
use bulkhead_model::api::cell::ShardDisks;
use std::{cmp::max_by_key, sync::Arc};

impl LocalStore {
    /// Whether the node accepts data of tenants: see [`LocalStore::missing_bytes`].
    pub fn has_room(&self) -> bool {
        self.missing_bytes() == 0
    }

    /// The bytes to free until the index's disk and at least one disk for chunks have their reserve. A disk whose free
    /// space is unknown counts as having room until a write fails. Includes the reserve for shards.
    pub fn missing_bytes(&self) -> u64 {
        let disks = self.set.disks.load();
        let needed = disks[0].missing_bytes().max(self.set.missing_for_copies());
        if disks[0].accepts() {
            return needed;
        }
        let for_chunks = disks.iter().filter(|disk| disk.accepts()).map(|disk| disk.missing_bytes()).min();
        needed.max(for_chunks.unwrap_or(0))
    }

    /// Counts the disks that can receive shards, for a node that holds up to `needed` shards of a chunk.
    pub fn shard_disks(&self, needed: u32) -> ShardDisks {
        let mut counted = ShardDisks { needed, writable: 0, with_room: 0, settled: false };
        for disk in self.set.disks.load().iter().filter(|disk| disk.accepts()) {
            counted.writable += 1;
            counted.with_room += u32::from(!disk.is_full() && disk.missing_bytes() == 0);
        }
        counted
    }

    /// Failed if no disk accepts writes, and otherwise suspect if any disk is not healthy.
    pub fn disk_state(&self) -> DiskState {
        self.set.state()
    }

    /// Forgets how fast the disks were, after faults were injected into them.
    pub fn forget_latencies(&self) {
        for disk in self.disks() {
            disk.parts.health.syncs.clear();
            disk.parts.health.reads.clear();
        }
    }

    /// The sums over the disks in service, with the latencies of the slowest. The free space includes one reserve.
    pub fn figures(&self) -> DiskFigures {
        let disks = self.disks();
        if let [only] = &disks[..]
            && only.is_in_service()
            && self.set.missing_for_copies() == 0
        {
            return only.figures();
        }
        let reserve_bytes = self.set.config.reserve_bytes();
        let missing = self.missing_bytes();
        let full = missing > 0 || self.set.is_full();
        let mut total = DiskFigures { reserve_bytes, full, state: self.disk_state(), ..DiskFigures::default() };
        for disk in self.in_service() {
            let figures = disk.figures();
            total.extents.extend(figures.extents);
            total.chunks += figures.chunks;
            total.corrupt += figures.corrupt;
            total.trash_extents += figures.trash_extents;
            total.trash_bytes += figures.trash_bytes;
            total.sync = max_by_key(total.sync, figures.sync, |latency| latency.p99);
            total.read = max_by_key(total.read, figures.read, |latency| latency.p99);
            if let Some(free) = figures.free_bytes.filter(|_| disk.takes_writes()) {
                let room = if missing > 0 { 0 } else { free.saturating_sub(reserve_bytes) };
                let before = total.free_bytes.unwrap_or(reserve_bytes.saturating_sub(missing));
                total.free_bytes = Some(before.saturating_add(room));
                total.total_bytes =
                    total.total_bytes.into_iter().chain(figures.total_bytes).reduce(u64::saturating_add);
            }
        }
        total.extents.sort_by_key(|extent| extent.id);
        total
    }

    pub(crate) fn in_service(&self) -> Vec<Arc<DiskStore>> {
        self.disks().into_iter().filter(|disk| disk.is_in_service()).collect()
    }
}

impl DiskSet {
    fn state(&self) -> DiskState {
        let disks = self.disks.load();
        if let [only] = &disks[..] {
            return only.state();
        }
        let troubles = disks.iter().filter_map(|disk| match disk.state() {
            DiskState::Healthy => None,
            DiskState::Suspect { last, .. } | DiskState::Failed { last } => {
                Some(format!("the disk of {}: {last}", disk.path().display()))
            }
        });
        match troubles.collect::<Vec<_>>().join("; ") {
            last if last.is_empty() => DiskState::Healthy,
            last if disks.iter().any(|disk| disk.accepts()) => DiskState::Suspect { failures: 0, last },
            last => DiskState::Failed { last },
        }
    }

    /// Whether there are disks that accept writes, and all of them are full.
    fn is_full(&self) -> bool {
        self.disks.load().iter().filter(|disk| disk.accepts()).map(|disk| disk.is_full()).min() == Some(true)
    }

    pub(super) fn publish_gauges(&self) {
        metrics::gauge!("bulkhead_chunk_disk_full").set(u8::from(self.is_full()));
        metrics::gauge!("bulkhead_chunk_disk_suspect").set(u8::from(self.state() != DiskState::Healthy));
    }
}
