//! The chunk stores of three nodes on spinning disks, in simulated time.
//!
//! Sizes are scaled down by 256 to save memory: a chunk takes as long as 1 MiB takes at 128 MiB/s.

use bulkhead_cell_chunks::{
    ChunkId, ChunkStore, Directories, LocalConfig, LocalStore, Opener, Topology,
    disk::{Drive, FaultyDisk, SlowDisk, Speed},
    remote::Loopback,
};
use bulkhead_model::{AccountId, NodeId, api::cell::Member};
use bulkhead_service::{Env, env::SimulatedDelay};
use futures::StreamExt as _;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

pub const DISKS: usize = 6;
/// With its head and CRC a chunk fills one page, so that consecutive records are adjacent.
pub const LEN: u32 = 4_028;
pub const SPEED: Speed = Speed { bytes_per_second: 512 << 10, seek: Duration::from_millis(8) };

pub struct SlowCell {
    pub env: Env,
    pub stores: Vec<ChunkStore>,
    /// The drives of each node.
    pub drives: Vec<Vec<Drive>>,
}

pub fn id(number: u64) -> ChunkId {
    ChunkId { blob: number.into(), index: 0 }
}

pub fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

impl SlowCell {
    /// Starts a cell that holds the chunks numbered below `chunks`.
    pub async fn start(chunks: u64) -> Self {
        let Env { clock, rng, .. } = Env::for_tests(1);
        let env = Env::simulated(clock, rng.clone(), SimulatedDelay::new(rng, Duration::ZERO));
        let members = [(1, "az-a"), (2, "az-b"), (3, "az-c")].map(|(node, az)| Member {
            node: NodeId(node),
            az: az.parse().expect("a label"),
            peer: ([127, 0, 0, 1], 1).into(),
        });
        let loopback = Arc::new(Loopback::default());
        let mut cell = Self { env, stores: Vec::new(), drives: Vec::new() };
        for member in &members {
            let drives: Vec<_> = (0..DISKS).map(|_| Drive::new(&cell.env)).collect();
            let paths: Vec<PathBuf> = (0..DISKS).map(|number| format!("disk{number}").into()).collect();
            let slowed = |drive: &Drive| Arc::new(SlowDisk::new(Arc::new(FaultyDisk::new(1, 1 << 40)), drive.clone()));
            let disks: BTreeMap<_, _> = paths.iter().cloned().zip(drives.iter().map(slowed)).collect();
            let opener: Opener = Arc::new(move |path| disks[path].clone());
            let directories =
                Directories { first: paths[0].clone(), further: paths[1..].to_vec(), chunks_on_first: true };
            let config = LocalConfig { node: member.node, extent_bytes: 1 << 20, chunk_bytes: LEN };
            let local = LocalStore::open_disks(config, directories, opener, &cell.env).await.expect("opens");
            let store = ChunkStore::new(local, loopback.clone(), cell.env.clone());
            store.set_topology(Topology::new(members.to_vec()));
            loopback.add(member.node, Arc::clone(store.local()));
            drives.iter().for_each(|drive| drive.set_speed(Some(SPEED)));
            cell.stores.push(store);
            cell.drives.push(drives);
        }
        // Written in descending order, so that the order on disk is not that of the ids.
        futures::stream::iter((0..chunks).rev()).for_each_concurrent(48, |number| cell.put(0, id(number))).await;
        cell.until(|| cell.stores.iter().all(|store| store.local().figures().chunks as u64 == chunks)).await;
        cell
    }

    pub fn deadline(&self) -> Instant {
        self.env.clock.now() + Duration::from_secs(10)
    }

    pub async fn put(&self, node: usize, id: ChunkId) {
        self.stores[node].put(id, account(), vec![7; LEN as usize].into(), self.deadline()).await.expect("stored");
    }

    /// Advances simulated time until `condition` holds.
    pub async fn until(&self, condition: impl Fn() -> bool) {
        let deadline = self.env.clock.now() + Duration::from_secs(300);
        while !condition() {
            assert!(self.env.clock.now() < deadline, "the condition never came true");
            sleep(Duration::from_millis(100)).await;
        }
    }
}
