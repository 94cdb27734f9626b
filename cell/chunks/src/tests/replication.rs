//! Three nodes in one process: acknowledgements, reads, and copies noted for repair.

use super::*;
use crate::{
    ChunkStore, GetError, NodeError, PutError, Topology,
    extent::ExtentId,
    pace::Class,
    payload::Blocks,
    remote::{Loopback, Remote},
    repairs::MissingChunk,
};
use async_trait::async_trait;
use bulkhead_cell_limits::THIRD_COPY_BYTES_MAX;
use bulkhead_model::api::cell::Member;
use parking_lot::Mutex;
use std::{future::pending, ops::Range};

const LEN: u32 = 100_000;

fn members() -> Vec<Member> {
    let member = |(node, az): (u64, &str)| Member {
        node: NodeId(node),
        az: az.parse().expect("a label"),
        peer: ([127, 0, 0, 1], 1).into(),
    };
    [(1, "az-a"), (2, "az-b"), (3, "az-c")].map(member).to_vec()
}

struct Cell {
    loopback: Arc<Loopback>,
    /// In the order of the nodes.
    disks: Vec<FaultyDisk>,
    stores: Vec<ChunkStore>,
}

async fn cell() -> Cell {
    cell_of(members()).await
}

async fn cell_of(members: Vec<Member>) -> Cell {
    let loopback = Arc::new(Loopback::default());
    let disks: Vec<_> = members.iter().map(|member| disk(member.node.0)).collect();
    let mut stores = Vec::new();
    for (node, disk) in (1..).zip(&disks) {
        let remote = Arc::clone(&loopback) as Arc<dyn Remote>;
        let store =
            ChunkStore::open(config(node), Arc::new(disk.clone()), remote, Env::for_tests(node)).await.expect("opens");
        store.set_topology(Topology::new(members.clone()));
        loopback.add(NodeId(node), Arc::clone(store.local()));
        stores.push(store);
    }
    Cell { loopback, disks, stores }
}

impl Cell {
    fn holders(&self, number: u64) -> usize {
        self.stores.iter().filter(|store| store.local().has(id(number))).count()
    }
}

async fn put(store: &ChunkStore, number: u64) -> Result<(), PutError> {
    store.put(id(number), account(), bytes(number, LEN), deadline()).await
}

async fn get(store: &ChunkStore, number: u64) -> Result<Bytes, GetError> {
    store.get(id(number), 0..LEN, deadline()).await
}

/// Waits until `condition` holds; fails the test when it does not within a minute.
async fn until(mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the condition came true");
}

#[tokio::test]
async fn a_put_is_on_two_nodes_when_it_returns_and_on_three_soon() {
    let cell = cell().await;
    put(&cell.stores[0], 1).await.expect("stored");
    assert!(cell.holders(1) >= 2);
    until(|| cell.holders(1) == 3).await;
    for store in &cell.stores {
        assert_eq!(get(store, 1).await, Ok(bytes(1, LEN)));
        assert!(store.repairs().is_empty());
    }
}

#[tokio::test]
async fn one_dead_node_does_not_hold_up_a_put_and_its_missing_copy_is_noted() {
    for dead in [2, 3] {
        let cell = cell().await;
        cell.loopback.remove(NodeId(dead));
        for number in 0..10 {
            put(&cell.stores[0], number).await.expect("stored on two");
            assert_eq!(cell.holders(number), 2);
        }
        until(|| cell.stores[0].repairs().len() == 10).await;
        let noted = cell.stores[0].repairs().list();
        assert!(noted.iter().all(|missing| missing.node == NodeId(dead)));
    }
}

#[tokio::test]
async fn a_put_is_never_acknowledged_with_two_dead_nodes() {
    let cell = cell().await;
    cell.loopback.remove(NodeId(2));
    cell.loopback.remove(NodeId(3));
    for number in 0..10 {
        let refused = put(&cell.stores[0], number).await;
        assert!(matches!(refused, Err(PutError::NotEnoughReplicas { durable: 0..=1, needed: 2, .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn other_nodes_substitute_for_dead_replicas_but_never_within_one_az() {
    let nine = (1..=9).zip(members().into_iter().cycle()).map(|(node, member)| Member { node: NodeId(node), ..member });
    let cell = cell_of(nine.collect()).await;
    let kill = |nodes: &[u64]| nodes.iter().for_each(|node| cell.loopback.remove(NodeId(*node)));

    kill(&[4, 5, 6, 7, 8, 9]);
    for number in 0..20 {
        put(&cell.stores[0], number).await.expect("each AZ has a node");
        assert!(cell.holders(number) >= 2);
        assert_eq!(get(&cell.stores[1], number).await, Ok(bytes(number, LEN)));
    }

    kill(&[2, 3]);
    for node in [4_u8, 7] {
        cell.loopback.add(NodeId(node.into()), Arc::clone(cell.stores[usize::from(node) - 1].local()));
    }
    for number in 20..40 {
        let refused = put(&cell.stores[0], number).await;
        assert!(matches!(refused, Err(PutError::NotEnoughReplicas { .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn only_the_replicas_of_a_chunk_count_it_as_missing() {
    let fourth = Member { node: NodeId(4), ..members().remove(0) };
    let cell = cell_of([members(), vec![fourth]].concat()).await;

    cell.stores.iter().for_each(|store| store.lacks_here(id(1)));

    assert_eq!(cell.stores.iter().map(|store| store.repairs().here()).sum::<usize>(), 3);
}

#[tokio::test]
async fn a_failed_local_disk_is_outvoted_by_the_others() {
    let cell = cell().await;
    cell.disks[0].plan(crate::disk::Fault::Sync(0));
    put(&cell.stores[0], 1).await.expect("stored on the other two");
    assert!(!cell.stores[0].local().has(id(1)));
    assert_eq!(get(&cell.stores[0], 1).await, Ok(bytes(1, LEN)));
    assert!(cell.stores[0].repairs().list().contains(&MissingChunk { chunk: id(1), node: NodeId(1) }));
}

#[tokio::test]
async fn two_azs_are_needed_whatever_their_nodes() {
    let cell = cell().await;
    let mut same_az = members();
    for member in &mut same_az {
        member.az = "az-a".parse().expect("a label");
    }
    cell.stores[0].set_topology(Topology::new(same_az));
    assert!(matches!(put(&cell.stores[0], 1).await, Err(PutError::NotEnoughReplicas { .. })));
}

#[tokio::test]
async fn a_damaged_local_copy_is_served_from_elsewhere_and_noted() {
    let cell = cell().await;
    put(&cell.stores[0], 1).await.expect("stored");
    until(|| cell.holders(1) == 3).await;
    cell.disks[0].flip(&ExtentId(0).to_string(), (4096 + 70_000) * 8);
    assert_eq!(get(&cell.stores[0], 1).await, Ok(bytes(1, LEN)));
    assert_eq!(cell.stores[0].repairs().list(), [MissingChunk { chunk: id(1), node: NodeId(1) }]);
}

#[tokio::test]
async fn a_chunk_is_missing_only_when_every_replica_has_answered() {
    let cell = cell().await;
    assert!(matches!(get(&cell.stores[0], 5).await, Err(GetError::Missing { .. })));
    cell.loopback.remove(NodeId(3));
    assert!(matches!(get(&cell.stores[0], 5).await, Err(GetError::Unavailable { .. })));
}

#[tokio::test]
async fn full_disks_are_named_as_the_reason() {
    let loopback = Arc::new(Loopback::default());
    let mut stores = Vec::new();
    for node in 1..=3 {
        let disk = FaultyDisk::new(node, EXTENT_BYTES);
        let remote = Arc::clone(&loopback) as Arc<dyn Remote>;
        let store = ChunkStore::open(config(node), Arc::new(disk), remote, Env::for_tests(node)).await.expect("opens");
        store.set_topology(Topology::new(members()));
        loopback.add(NodeId(node), Arc::clone(store.local()));
        stores.push(store);
    }
    assert_eq!(put(&stores[0], 1).await, Err(PutError::DiskFull));
}

/// Node 3 takes chunks and never answers.
#[derive(Default)]
struct Hanging {
    others: Loopback,
    /// One for each copy that was sent to node 3. The copy holds a clone until it is cancelled.
    copies: Mutex<Vec<Arc<()>>>,
}

impl Hanging {
    fn copies_in_flight(&self) -> usize {
        self.copies.lock().iter().filter(|copy| Arc::strong_count(copy) > 1).count()
    }
}

#[async_trait]
impl Remote for Hanging {
    async fn correct(&self, peer: &Member, chunk: &Chunk, deadline: Instant) -> Result<(), NodeError> {
        self.others.correct(peer, chunk, deadline).await
    }

    async fn put(&self, peer: &Member, chunk: &Chunk, class: Class, deadline: Instant) -> Result<(), NodeError> {
        if peer.node != NodeId(3) {
            return self.others.put(peer, chunk, class, deadline).await;
        }
        let copy = Arc::new(());
        self.copies.lock().push(Arc::clone(&copy));
        pending().await
    }

    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: Class,
        deadline: Instant,
    ) -> Result<Blocks, ReadError> {
        if peer.node == NodeId(3) { pending().await } else { self.others.get(peer, id, range, class, deadline).await }
    }

    async fn verify(&self, peer: &Member, id: ChunkId, class: Class, deadline: Instant) -> Result<(), ReadError> {
        if peer.node == NodeId(3) { pending().await } else { self.others.verify(peer, id, class, deadline).await }
    }

    async fn held(&self, peer: &Member, ids: &[ChunkId], deadline: Instant) -> Result<Vec<bool>, ReadError> {
        if peer.node == NodeId(3) { pending().await } else { self.others.held(peer, ids, deadline).await }
    }
}

#[tokio::test]
async fn a_node_that_hangs_costs_puts_little_and_memory_is_bounded() {
    let hanging = Arc::new(Hanging::default());
    let second = LocalStore::open(config(2), Arc::new(disk(2)), &Env::for_tests(2)).await.expect("opens");
    hanging.others.add(NodeId(2), Arc::new(second));
    let remote = Arc::clone(&hanging) as Arc<dyn Remote>;
    let store = ChunkStore::open(config(1), Arc::new(disk(1)), remote, Env::for_tests(1)).await.expect("opens");
    store.set_topology(Topology::new(members()));
    let room = THIRD_COPY_BYTES_MAX / LEN as usize;
    let rounds = room + 50;
    let mut most = 0;
    for number in 0..rounds {
        put(&store, number as u64).await.expect("stored on two");
        most = most.max(hanging.copies_in_flight());
    }
    assert!(most > 0, "each put waited for its third copy");
    assert!(most <= room, "{most} third copies were in memory");
    let given_up = store.repairs().len();
    assert!(given_up >= 50, "copies beyond the bound are noted for repair: {given_up}");
    assert!(hanging.copies.lock().len() < rounds, "each put tried the node that hangs, and waited for room");
}

#[tokio::test]
async fn a_replica_that_hangs_is_not_waited_for_when_another_has_the_chunk() {
    let topology = Topology::new(members());
    let asks_3_first = |number: &u64| {
        let order: Vec<_> = topology.replicas(id(*number)).iter().map(|member| member.node.0).collect();
        order.iter().position(|node| *node == 3) < order.iter().position(|node| *node == 2)
    };
    let number = (0..).find(asks_3_first).expect("half of all chunks");
    let remote = Hanging::default();
    let second = LocalStore::open(config(2), Arc::new(disk(2)), &Env::for_tests(2)).await.expect("opens");
    second.put(chunk(number, LEN), deadline()).await.expect("stored");
    remote.others.add(NodeId(2), Arc::new(second));
    let store =
        ChunkStore::open(config(1), Arc::new(disk(1)), Arc::new(remote), Env::for_tests(1)).await.expect("opens");
    store.set_topology(Topology::new(members()));
    assert_eq!(get(&store, number).await, Ok(bytes(number, LEN)));
}

#[tokio::test]
async fn a_chunk_is_lost_only_when_every_node_answers_that_it_has_no_copy() {
    let cell = cell().await;
    let store = &cell.stores[0];
    let wanted = crate::RepairRequest { chunk: id(1), account: account(), len: LEN };
    let repair = async || store.repair(wanted, &members()[0], Class::Background, deadline()).await;
    store.lacks_here(id(1));
    cell.loopback.remove(NodeId(3));
    assert!(repair().await.is_err());
    assert_eq!((store.repairs().is_lost(id(1)), store.repairs().here()), (false, 1));
    cell.loopback.add(NodeId(3), Arc::clone(cell.stores[2].local()));
    assert!(repair().await.is_err());
    assert_eq!((store.repairs().is_lost(id(1)), store.repairs().here()), (true, 0));
    cell.stores[2].local().put(chunk(1, LEN), deadline()).await.expect("stored");
    assert_eq!((repair().await, store.repairs().is_lost(id(1))), (Ok(()), false));
}
