//! Tests of the chunk store as a whole, and the helpers that they share.

pub mod compaction;
mod crashes;
mod damage;
mod directories;
mod disks;
mod extent_growth;
mod faults;
mod group_commit;
mod maintenance_calls;
mod model;
mod real_files;
mod replication;
mod shard_disks;
mod shard_extents;
mod spares;
mod standalone;
mod throughput;

use crate::{
    ChunkId, CompactionBudget, CompactionOutcome, CompactionReport, LocalStore, LocalStoreConfig, ReferenceChecker,
    ReplicaReadError, TrashReport,
    disk::FaultyDisk,
    payload::{Chunk, Payload},
};
use bulkhead_model::{AccountId, NodeId};
use bulkhead_service::{Env, env::Rng};
use bytes::Bytes;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The extent size in tests. It is small, so that a few chunks fill an extent.
pub const EXTENT_BYTES: u64 = 1 << 20;
pub const CHUNK_BYTES: u32 = 200 << 10;
const LARGE_DISK_BYTES: u64 = 1 << 40;

pub fn config(node: u64) -> LocalStoreConfig {
    LocalStoreConfig::new(NodeId(node), EXTENT_BYTES, CHUNK_BYTES)
}

pub fn chunk_id(number: u64) -> ChunkId {
    ChunkId { blob: (1 << 64) | u128::from(number), index: 7 }
}

pub fn account() -> AccountId {
    AccountId::new(123_456_789_012).expect("12 digits")
}

/// Returns the deterministic pseudo-random contents of test chunk `number`.
pub fn chunk_data(number: u64, len: u32) -> Bytes {
    let mut bytes = vec![0; len as usize];
    Rng::from_seed(number).fill(&mut bytes);
    bytes.into()
}

pub fn chunk(number: u64, len: u32) -> Chunk {
    Chunk { id: chunk_id(number), account: account(), payload: Payload::with_crcs(chunk_data(number, len)) }
}

/// A deadline that no test reaches.
pub fn deadline() -> Instant {
    Env::system().clock.now() + Duration::from_secs(60)
}

pub async fn put_all(store: &LocalStore, numbers: impl IntoIterator<Item = u64>, len: u32) {
    for number in numbers {
        store.put(chunk(number, len), deadline()).await.expect("stored");
    }
}

pub async fn open_store(disk: &FaultyDisk) -> LocalStore {
    let env = Env::for_tests(7);
    LocalStore::open(config(1), Arc::new(disk.clone()), &env).await.expect("the store opens")
}

impl LocalStore {
    /// Runs `DiskStore::compact_once` on the first disk that has something to compact.
    pub(crate) async fn compact_once(&self, budget: CompactionBudget) -> CompactionReport {
        for disk in self.disks_in_service() {
            let report = disk.compact_once(budget).await;
            if report.outcome != CompactionOutcome::NothingToCompact {
                return report;
            }
        }
        CompactionReport {
            outcome: CompactionOutcome::NothingToCompact,
            moved_chunks: 0,
            moved_bytes: 0,
            damaged_chunks: Vec::new(),
        }
    }

    /// Runs `DiskStore::empty_trash` on every disk.
    pub(crate) async fn empty_trash(&self, reference_checker: &dyn ReferenceChecker) -> TrashReport {
        let mut trash_report = TrashReport::default();
        for disk in self.disks_in_service() {
            disk.empty_trash_into(reference_checker, &mut trash_report).await;
        }
        trash_report
    }

    /// Runs `DiskStore::prefill_spare_extent` on every disk.
    pub(crate) async fn prefill_spare_extents(&self) -> bool {
        futures::future::join_all(self.disks_in_service().iter().map(|disk| disk.prefill_spare_extent()))
            .await
            .contains(&true)
    }

    /// Returns the report from opening the first disk.
    fn open_report(&self) -> crate::recover::DiskOpenReport {
        self.first_disk().open_report.get().expect("the disk is open").clone()
    }
}

pub fn new_disk(seed: u64) -> FaultyDisk {
    FaultyDisk::new(seed, LARGE_DISK_BYTES)
}

/// Opens an empty store on a new disk.
pub async fn new_store(seed: u64) -> (FaultyDisk, LocalStore) {
    let disk = new_disk(seed);
    let store = open_store(&disk).await;
    (disk, store)
}

pub async fn new_store_with_chunks(
    seed: u64,
    numbers: impl IntoIterator<Item = u64>,
    len: u32,
) -> (FaultyDisk, LocalStore) {
    let (disk, store) = new_store(seed).await;
    put_all(&store, numbers, len).await;
    (disk, store)
}

pub async fn assert_intact(store: &LocalStore, numbers: impl IntoIterator<Item = u64>, len: u32, context: &str) {
    for number in numbers {
        assert!(read_chunk(store, number, len).await == Ok(chunk_data(number, len)), "chunk {number} {context}");
    }
}

/// Reads a whole chunk from the store.
pub async fn read_chunk(store: &LocalStore, number: u64, len: u32) -> Result<Bytes, ReplicaReadError> {
    let blocks = store.read(chunk_id(number), 0..len, deadline()).await?;
    Ok(blocks.slice_range(&(0..len)).expect("the store returned the blocks asked for"))
}
