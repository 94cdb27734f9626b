//! A test fixture: the chunk stores of three nodes on spinning disks, in simulated time.
//!
//! Sizes are scaled down by 256 to save memory: a chunk takes as long as 1 MiB takes at 128 MiB/s.

use bulkhead_cell_chunks::{
    ChunkDirectories, ChunkId, ChunkStore, DiskFactory, LocalStore, LocalStoreConfig, Topology,
    disk::{DiskSpeed, FaultyDisk, IoSimulator, SlowDisk},
    peer_transport::{LoopbackTransport, loopback_members},
};
use bulkhead_model::AccountId;
use bulkhead_service::{Env, env::SimulatedDiskDelay};
use futures::StreamExt as _;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

pub const DISKS_PER_NODE: usize = 6;
/// With its header and CRC, a chunk fills one 4 KiB page, so that consecutive chunks are adjacent on disk.
pub const CHUNK_LEN: u32 = 4_028;
pub const DISK_SPEED: DiskSpeed = DiskSpeed { bytes_per_second: 512 << 10, seek_time: Duration::from_millis(8) };

pub struct SlowDiskCell {
    pub env: Env,
    pub stores: Vec<ChunkStore>,
    /// The simulators of each node's disks, which control their speed and can make them hang.
    pub io_simulators: Vec<Vec<IoSimulator>>,
}

pub fn chunk_id(number: u64) -> ChunkId {
    ChunkId { blob: number.into(), index: 0 }
}

pub fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

impl SlowDiskCell {
    /// Starts a cell that holds the chunks numbered from 0 to `chunk_count - 1`.
    pub async fn start(chunk_count: u64) -> Self {
        let Env { clock, rng, .. } = Env::for_tests(1);
        let env = Env::simulated(clock, rng.clone(), SimulatedDiskDelay::new(rng, Duration::ZERO));
        let members = loopback_members(3);

        let loopback = Arc::new(LoopbackTransport::default());
        let mut cell = Self { env, stores: Vec::new(), io_simulators: Vec::new() };
        for member in &members {
            let io_simulators: Vec<_> = (0..DISKS_PER_NODE).map(|_| IoSimulator::new(&cell.env)).collect();
            let paths: Vec<PathBuf> = (0..DISKS_PER_NODE).map(|number| format!("disk{number}").into()).collect();
            let slow_disk = |io_simulator: &IoSimulator| {
                Arc::new(SlowDisk::new(Arc::new(FaultyDisk::new(1, 1 << 40)), io_simulator.clone()))
            };
            let disks: BTreeMap<_, _> = paths.iter().cloned().zip(io_simulators.iter().map(slow_disk)).collect();
            let disk_factory: DiskFactory = Arc::new(move |path| disks[path].clone());
            let directories = ChunkDirectories {
                first_dir: paths[0].clone(),
                additional_dirs: paths[1..].to_vec(),
                first_dir_accepts_writes: true,
            };
            let config = LocalStoreConfig::new(member.node, 1 << 20, CHUNK_LEN);
            let local_store =
                LocalStore::open_disks(config, directories, disk_factory, &cell.env).await.expect("opens");
            let store = ChunkStore::new(local_store, loopback.clone(), cell.env.clone());
            store.set_topology(Topology::new(members.clone()));
            loopback.add(member.node, Arc::clone(store.local_store()));
            io_simulators.iter().for_each(|io_simulator| io_simulator.set_speed(Some(DISK_SPEED)));
            cell.stores.push(store);
            cell.io_simulators.push(io_simulators);
        }

        // Written in descending order, so that the order on disk is not that of the ids.
        futures::stream::iter((0..chunk_count).rev())
            .for_each_concurrent(48, |number| cell.put(0, chunk_id(number)))
            .await;

        cell.wait_until(|| {
            cell.stores.iter().all(|store| store.local_store().stats().chunk_count as u64 == chunk_count)
        })
        .await;
        cell
    }

    pub fn deadline(&self) -> Instant {
        self.env.clock.now() + Duration::from_secs(10)
    }

    pub async fn put(&self, node: usize, id: ChunkId) {
        self.stores[node]
            .put(id, account(), vec![7; CHUNK_LEN as usize].into(), self.deadline())
            .await
            .expect("stored");
    }

    /// Advances simulated time until `condition` holds.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        let deadline = self.env.clock.now() + Duration::from_secs(300);
        while !condition() {
            assert!(self.env.clock.now() < deadline, "the condition never came true");
            sleep(Duration::from_millis(100)).await;
        }
    }
}
