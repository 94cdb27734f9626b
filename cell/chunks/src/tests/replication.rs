//! Tests when a replicated put is acknowledged, which replica serves a read, and what is queued for repair. All nodes
//! run in one process.

use super::*;
use crate::{
    ChunkStore, GetError, PutError, Topology,
    extent::ExtentId,
    io_pacer::IoClass,
    peer_transport::{LoopbackTransport, PeerTransport, loopback_members},
    repair_queue::MissingCopy,
};
use bulkhead_cell_limits::THIRD_COPY_BYTES_MAX;
use bulkhead_model::api::cell::Member;

const CHUNK_LEN: u32 = 100_000;

struct TestCell {
    loopback: Arc<LoopbackTransport>,
    /// The disks, in the order of the node ids.
    disks: Vec<FaultyDisk>,
    stores: Vec<ChunkStore>,
}

async fn cell() -> TestCell {
    cell_with_members(loopback_members(3)).await
}

async fn cell_with_members(members: Vec<Member>) -> TestCell {
    let disks = members.iter().map(|member| new_disk(member.node.0)).collect();
    cell_with_disks(members, disks).await
}

async fn cell_with_disks(members: Vec<Member>, disks: Vec<FaultyDisk>) -> TestCell {
    let loopback = Arc::new(LoopbackTransport::default());
    let mut stores = Vec::new();
    for (node, disk) in (1..).zip(&disks) {
        let transport = Arc::clone(&loopback) as Arc<dyn PeerTransport>;
        let store = ChunkStore::open(config(node), Arc::new(disk.clone()), transport, Env::for_tests(node))
            .await
            .expect("opens");
        store.set_topology(Topology::new(members.clone()));
        loopback.add(NodeId(node), Arc::clone(store.local_store()));
        stores.push(store);
    }

    TestCell { loopback, disks, stores }
}

impl TestCell {
    fn stored_copy_count(&self, number: u64) -> usize {
        self.stores.iter().filter(|store| store.local_store().has_chunk(chunk_id(number))).count()
    }
}

async fn put(store: &ChunkStore, number: u64) -> Result<(), PutError> {
    store.put(chunk_id(number), account(), chunk_data(number, CHUNK_LEN), deadline()).await
}

async fn get(store: &ChunkStore, number: u64) -> Result<Bytes, GetError> {
    store.get(chunk_id(number), 0..CHUNK_LEN, deadline()).await
}

/// Waits until `condition` holds; fails the test when it does not within a minute.
async fn wait_until(mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the condition is met within a minute");
}

#[tokio::test]
async fn put_returns_with_two_copies_and_third_follows() {
    let cell = cell().await;
    put(&cell.stores[0], 1).await.expect("stored");
    assert!(cell.stored_copy_count(1) >= 2);
    wait_until(|| cell.stored_copy_count(1) == 3).await;
    for store in &cell.stores {
        assert_eq!(get(store, 1).await, Ok(chunk_data(1, CHUNK_LEN)));
        assert!(store.repair_queue().is_empty());
    }
}

#[tokio::test]
async fn put_succeeds_with_one_dead_node_and_queues_its_copy() {
    for dead_node in [2, 3] {
        let cell = cell().await;
        cell.loopback.remove(NodeId(dead_node));
        for number in 0..10 {
            put(&cell.stores[0], number).await.expect("the chunk is stored on two nodes");
            assert_eq!(cell.stored_copy_count(number), 2);
        }

        wait_until(|| cell.stores[0].repair_queue().len() == 10).await;
        let queued_copies = cell.stores[0].repair_queue().list();
        assert!(queued_copies.iter().all(|missing| missing.node == NodeId(dead_node)));
    }
}

#[tokio::test]
async fn put_is_never_acknowledged_with_two_dead_nodes() {
    let cell = cell().await;
    cell.loopback.remove(NodeId(2));
    cell.loopback.remove(NodeId(3));
    for number in 0..10 {
        let result = put(&cell.stores[0], number).await;
        assert!(matches!(result, Err(PutError::NotEnoughReplicas { durable: 0..=1, needed: 2, .. })), "{result:?}");
    }
}

#[tokio::test]
async fn other_nodes_substitute_for_dead_replicas_but_never_within_one_az() {
    let cell = cell_with_members(loopback_members(9)).await;
    let kill = |nodes: &[u64]| nodes.iter().for_each(|node| cell.loopback.remove(NodeId(*node)));

    kill(&[4, 5, 6, 7, 8, 9]);
    for number in 0..20 {
        put(&cell.stores[0], number).await.expect("each AZ has a node");
        assert!(cell.stored_copy_count(number) >= 2);
        assert_eq!(get(&cell.stores[1], number).await, Ok(chunk_data(number, CHUNK_LEN)));
    }

    kill(&[2, 3]);
    for node in [4_u8, 7] {
        cell.loopback.add(NodeId(node.into()), Arc::clone(cell.stores[usize::from(node) - 1].local_store()));
    }
    for number in 20..40 {
        let result = put(&cell.stores[0], number).await;
        assert!(matches!(result, Err(PutError::NotEnoughReplicas { .. })), "{result:?}");
    }
}

#[tokio::test]
async fn only_the_replicas_of_a_chunk_count_it_as_missing() {
    let cell = cell_with_members(loopback_members(4)).await;

    cell.stores.iter().for_each(|store| store.report_missing_locally(chunk_id(1)));

    assert_eq!(cell.stores.iter().map(|store| store.repair_queue().missing_local_count()).sum::<usize>(), 3);
}

#[tokio::test]
async fn put_succeeds_on_other_nodes_when_local_disk_fails() {
    let cell = cell().await;
    cell.disks[0].schedule_fault(crate::disk::DiskFault::SyncError(0));
    put(&cell.stores[0], 1).await.expect("the chunk is stored on the other two nodes");
    assert!(!cell.stores[0].local_store().has_chunk(chunk_id(1)));
    assert_eq!(get(&cell.stores[0], 1).await, Ok(chunk_data(1, CHUNK_LEN)));
    assert!(cell.stores[0].repair_queue().list().contains(&MissingCopy { chunk_id: chunk_id(1), node: NodeId(1) }));
}

#[tokio::test]
async fn put_requires_two_azs() {
    let cell = cell().await;
    let mut same_az_members = loopback_members(3);
    for member in &mut same_az_members {
        member.az = "az-a".parse().expect("the AZ name is valid");
    }
    cell.stores[0].set_topology(Topology::new(same_az_members));
    assert!(matches!(put(&cell.stores[0], 1).await, Err(PutError::NotEnoughReplicas { .. })));
}

#[tokio::test]
async fn damaged_local_copy_is_read_from_a_peer_and_queued_for_repair() {
    let cell = cell().await;
    put(&cell.stores[0], 1).await.expect("stored");
    wait_until(|| cell.stored_copy_count(1) == 3).await;
    cell.disks[0].flip_bit(&ExtentId(0).to_string(), (4096 + 70_000) * 8);
    assert_eq!(get(&cell.stores[0], 1).await, Ok(chunk_data(1, CHUNK_LEN)));
    assert_eq!(cell.stores[0].repair_queue().list(), [MissingCopy { chunk_id: chunk_id(1), node: NodeId(1) }]);
}

#[tokio::test]
async fn chunk_is_missing_only_when_every_replica_has_responded() {
    let cell = cell().await;
    assert!(matches!(get(&cell.stores[0], 5).await, Err(GetError::Missing { .. })));
    cell.loopback.remove(NodeId(3));
    assert!(matches!(get(&cell.stores[0], 5).await, Err(GetError::Unavailable { .. })));
}

#[tokio::test]
async fn put_on_full_disks_reports_disk_full() {
    let cell =
        cell_with_disks(loopback_members(3), (1..=3).map(|node| FaultyDisk::new(node, EXTENT_BYTES)).collect()).await;
    assert_eq!(put(&cell.stores[0], 1).await, Err(PutError::DiskFull));
}

#[tokio::test]
async fn puts_do_not_wait_for_a_hung_node_and_memory_is_bounded() {
    let TestCell { loopback, stores, .. } = cell().await;
    let store = &stores[0];
    loopback.hung_nodes.lock().push(NodeId(3));
    let copies_in_flight = || loopback.hung_calls.lock().iter().filter(|call| Arc::strong_count(call) > 1).count();

    let max_in_flight = THIRD_COPY_BYTES_MAX / CHUNK_LEN as usize;
    let put_count = max_in_flight + 50;
    let mut peak_in_flight = 0;
    for number in 0..put_count {
        put(store, number as u64).await.expect("the chunk is stored on two nodes");
        peak_in_flight = peak_in_flight.max(copies_in_flight());
    }

    assert!(peak_in_flight > 0, "puts must not wait for their third copy");
    assert!(peak_in_flight <= max_in_flight, "{peak_in_flight} third copies were in memory");
    let abandoned_count = store.repair_queue().len();
    assert!(abandoned_count >= 50, "copies beyond the memory limit must be queued for repair: {abandoned_count}");
    assert!(
        loopback.hung_calls.lock().len() < put_count,
        "every put was sent to the hung node, although its circuit breaker should have opened"
    );
}

#[tokio::test]
async fn read_does_not_wait_for_hung_replica_if_another_has_the_chunk() {
    let topology = Topology::new(loopback_members(3));
    let tries_node_3_first = |number: &u64| {
        let order: Vec<_> = topology.replica_nodes(chunk_id(*number)).iter().map(|member| member.node.0).collect();
        order.iter().position(|node| *node == 3) < order.iter().position(|node| *node == 2)
    };

    let number = (0..).find(tries_node_3_first).expect("about half of all chunks rank node 3 before node 2");
    let cell = cell().await;
    cell.loopback.hung_nodes.lock().push(NodeId(3));
    cell.stores[1].local_store().put(chunk(number, CHUNK_LEN), deadline()).await.expect("stored");
    assert_eq!(get(&cell.stores[0], number).await, Ok(chunk_data(number, CHUNK_LEN)));
}

#[tokio::test]
async fn chunk_is_lost_only_when_every_node_reports_no_copy() {
    let cell = cell().await;
    let store = &cell.stores[0];
    let request = crate::RepairRequest { chunk_id: chunk_id(1), account: account(), chunk_len: CHUNK_LEN };
    let repair = async || store.repair(request, &loopback_members(3)[0], IoClass::Background, deadline()).await;
    store.report_missing_locally(chunk_id(1));
    cell.loopback.remove(NodeId(3));
    assert!(repair().await.is_err());
    assert_eq!((store.repair_queue().is_lost(chunk_id(1)), store.repair_queue().missing_local_count()), (false, 1));
    cell.loopback.add(NodeId(3), Arc::clone(cell.stores[2].local_store()));
    assert!(repair().await.is_err());
    assert_eq!((store.repair_queue().is_lost(chunk_id(1)), store.repair_queue().missing_local_count()), (true, 0));
    cell.stores[2].local_store().put(chunk(1, CHUNK_LEN), deadline()).await.expect("stored");
    assert_eq!((repair().await, store.repair_queue().is_lost(chunk_id(1))), (Ok(()), false));
}
