//! Cells of nine nodes in the fleet simulation: in random runs, and in two scenarios that take one cell through node
//! replacements and an upgrade.

use super::{Action, Actor, Feature, Invariant, disks, objects, outages::run_with_outage, upgrades};
use crate::{
    builds::OLD_FORMAT,
    final_checks::required_chunks,
    fleet::{
        layout::{FIVE_VOTERS_STEP, LARGE_CELL_NODES, NEW_LARGE_CELL_STEP, OLD_LARGE_CELL_STEP, THREE_VOTERS_STEP},
        object_audit,
        operator::WAIT_OPTION,
        run::Fleet,
        steps::Step,
    },
    host::CrashKind,
    net::HostId,
};
use async_trait::async_trait;
use bulkhead_api::endpoints::rollouts::RolloutStatus;
use bulkhead_cell_chunks::{ChunkId, ChunkStore, Topology};
use bulkhead_cell_index::format;
use bulkhead_control_plane::directory::record::rollout::RolloutState;
use bulkhead_model::NodeId;
use bulkhead_raft_store::Replica;
use std::collections::{BTreeMap, BTreeSet};

/// The number of objects to write, which is enough for every node to hold several chunks.
const OBJECT_COUNT: usize = 30;

/// The nodes that store each chunk.
type NodesByChunk = BTreeMap<ChunkId, BTreeSet<NodeId>>;

pub struct LargeCells;

#[async_trait(?Send)]
impl Feature for LargeCells {
    fn actions(&self) -> Vec<Action> {
        [THREE_VOTERS_STEP, FIVE_VOTERS_STEP, NEW_LARGE_CELL_STEP, OLD_LARGE_CELL_STEP]
            .map(|name| Actor::Fault.action(name, 0))
            .into()
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        match seed % 70 {
            19 => vec![THREE_VOTERS_STEP],
            53 => vec![FIVE_VOTERS_STEP],
            _ => Vec::new(),
        }
    }

    /// Moves account 0, on which most actions operate, to the first cell if that cell is erasure-coded or has more
    /// nodes than the others.
    async fn set_up(&self, fleet: &Fleet) {
        let is_first_cell_larger = !fleet.layout.is_single_large_cell()
            && fleet.layout.initial_node_hosts(1).len() > fleet.layout.initial_node_hosts(2).len();
        if (is_first_cell_larger || fleet.layout.is_erasure_coded(1)) && fleet.current_cell(0).await != 1 {
            let move_result = fleet
                .run_cli_and_record("move", 0, format!("account move {} --to c1 {WAIT_OPTION}", fleet.account_id(0)))
                .await;
            assert!(move_result.is_success(), "{}", move_result.text);
        }
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        match step.action.name {
            NEW_LARGE_CELL_STEP => run_new_cell_scenario(fleet).await,
            OLD_LARGE_CELL_STEP => run_old_cell_scenario(fleet).await,
            _ => {}
        }
    }
}

async fn run_new_cell_scenario(fleet: &Fleet) {
    let certificate = fleet.run_cli("cell certificate c1").await;
    fleet.require(certificate.is_success(), Invariant::CommandsReportAccurately, || {
        format!("c1 is not certified: {}", certificate.text)
    });
    write_objects(fleet, OBJECT_COUNT).await;

    let status = list_running_nodes(fleet).await[0].replica.status();
    let az = &status.members.iter().find(|member| Some(member.node) == status.leader).expect("a leader").az;
    let lost_nodes: Vec<_> =
        status.members.iter().filter(|member| member.az == *az).map(|member| member.node).collect();
    let hosts = list_running_nodes(fleet)
        .await
        .iter()
        .filter(|node| lost_nodes.contains(&node.id))
        .map(|node| node.host)
        .collect();

    let during_outage = async {
        fleet.sleep_ms(super::outages::HEALTH_DETECTION_MS).await;
        fleet.expect_health_warning("node-down", || true).await;
        write_objects(fleet, OBJECT_COUNT / 5).await;
        object_audit::verify_all_objects(fleet).await;
    };

    run_with_outage(fleet, "the AZ of the leader", hosts, Some(CrashKind::Power), during_outage).await;
    fleet.sleep_ms(1_000).await;
    let mut placement = await_chunk_placement(fleet).await;
    let (voters, learners): (Vec<_>, Vec<_>) = lost_nodes.into_iter().partition(|node| status.voters.contains(node));

    // The seed decides which of the two nodes, the voter or the learner, is dead when it is replaced.
    replace_node(fleet, &mut placement, voters[0], fleet.seed % 2 == 1).await;
    replace_node(fleet, &mut placement, learners[0], fleet.seed % 2 != 1).await;
    upgrade(fleet).await;
    check_placement_unchanged(fleet, &placement, "the upgrade").await;
}

async fn run_old_cell_scenario(fleet: &Fleet) {
    write_objects(fleet, OBJECT_COUNT).await;
    let replica = list_running_nodes(fleet).await.swap_remove(0).replica;
    assert_eq!(replica.format_version(), OLD_FORMAT);

    let topology = Topology::new(replica.status().members);
    let with_replica_nodes = |chunk| (chunk, topology.replica_nodes(chunk).iter().map(|member| member.node).collect());
    let mut placement: NodesByChunk = required_chunks(&replica).into_iter().map(with_replica_nodes).collect();
    drop(replica);
    check_placement_unchanged(fleet, &placement, "the first writes").await;
    upgrade(fleet).await;
    check_placement_unchanged(fleet, &placement, "the upgrade").await;

    let new_node = replace_node(fleet, &mut placement, NodeId(5), true).await;
    replace_node(fleet, &mut placement, new_node, false).await;
}

struct Node {
    host: HostId,
    id: NodeId,
    replica: Replica,
    chunk_store: ChunkStore,
}

/// The running nodes, in the order of their ids.
async fn list_running_nodes(fleet: &Fleet) -> Vec<Node> {
    let running_nodes = fleet.world.submit_and_wait(|world| {
        let node = |&host| {
            let (replica, chunk_store) = world.replica_and_chunk_store(host)?;
            Some(Node { host, id: chunk_store.local_store().node(), replica, chunk_store })
        };
        world.hosts.keys().filter_map(node).collect()
    });
    running_nodes.await
}

/// Stores objects in the `STANDARD` class. Every write must succeed.
async fn write_objects(fleet: &Fleet, count: usize) {
    let bucket = objects::versioned_bucket(0);
    if fleet.history().writes.is_empty() {
        assert!(fleet.send_with_retries(0, objects::create_bucket_request(&bucket)).await.is_success());
    }

    let writes = std::iter::repeat_with(|| objects::new_write(fleet, 0, bucket.clone(), "first", true));
    for write in writes.filter(|write| write.storage_class() == "STANDARD").take(count) {
        let reply = objects::send_and_record_write(fleet, write.clone(), objects::put_request(&write)).await;
        fleet.require(reply.is_success(), Invariant::OperationsFinish, || {
            format!("{} is not stored: {reply}", write.label())
        });
    }
}

/// Waits for full redundancy, and returns where the chunks are stored.
async fn await_chunk_placement(fleet: &Fleet) -> NodesByChunk {
    let nodes = list_running_nodes(fleet).await;
    let applied_index = nodes.iter().map(|node| node.replica.status().applied_entries).max().unwrap_or_default();
    for node in &nodes {
        let redundancy_check =
            fleet.eventually(async || match node.replica.status().applied_entries >= applied_index {
                true => disks::check_all_copies(fleet, node.host).await,
                false => Err(format!("node {} is behind", node.id)),
            });
        let redundancy_check = redundancy_check.await;
        fleet.require(redundancy_check.is_ok(), Invariant::RedundancyRestored, || format!("{redundancy_check:?}"));
    }

    let nodes_storing = |chunk| {
        nodes.iter().filter(|node| node.chunk_store.local_store().has_chunk(chunk)).map(|node| node.id).collect()
    };
    required_chunks(&nodes[0].replica).into_iter().map(|chunk| (chunk, nodes_storing(chunk))).collect()
}

/// Checks that no chunk copy has moved, and that the voters are still spread so that no AZ has half of them.
async fn check_placement_unchanged(fleet: &Fleet, expected: &NodesByChunk, preceding_action: &str) {
    let actual = await_chunk_placement(fleet).await;
    let moved_count =
        expected.iter().filter(|(chunk, nodes)| nodes.len() != 3 || actual.get(chunk) != Some(nodes)).count();
    fleet.require(moved_count == 0, Invariant::PlacementStable, || {
        format!("{moved_count} of {} chunks moved after {preceding_action}", expected.len())
    });

    let status = list_running_nodes(fleet).await[0].replica.status();
    let mut voters_by_az = BTreeMap::<_, usize>::new();
    for member in &status.members {
        *voters_by_az.entry(&member.az).or_default() += usize::from(status.voters.contains(&member.node));
    }

    let expected_voter_count = if fleet.layout.has_old_index_format {
        LARGE_CELL_NODES
    } else {
        fleet.layout.replicated_blueprint().voter_count() as usize
    };
    let is_correct = status.members.len() == LARGE_CELL_NODES
        && status.voters.len() == expected_voter_count
        && voters_by_az.values().all(|count| 2 * count < expected_voter_count);
    fleet.require(is_correct, Invariant::PlacementStable, || {
        format!("after {preceding_action}, the voters are {voters_by_az:?}")
    });
}

/// Replaces a node, and returns the new one.
async fn replace_node(fleet: &Fleet, placement: &mut NodesByChunk, old_node: NodeId, is_dead: bool) -> NodeId {
    let host = list_running_nodes(fleet).await.iter().find(|node| node.id == old_node).expect("the node runs").host;
    if is_dead {
        fleet.world.submit_and_wait(move |world| world.destroy_host(host)).await;
    }

    let command_result =
        fleet.run_cli_and_record("replace", None, format!("node replace c1-{old_node} --wait 90")).await;
    fleet.require(command_result.is_success(), Invariant::OperationsFinish, || {
        format!("node {old_node} is not replaced: {}", command_result.text)
    });

    let Node { id: new_node, host, .. } = list_running_nodes(fleet).await.pop().expect("nine nodes");
    let redundancy_check = disks::check_all_copies(fleet, host).await;
    fleet.require(redundancy_check.is_ok(), Invariant::CommandsReportAccurately, || {
        format!("node {old_node} is replaced, but {redundancy_check:?}")
    });

    assert!(placement.values().any(|nodes| nodes.contains(&old_node)), "node {old_node} held no chunks");
    for nodes in placement.values_mut() {
        if nodes.remove(&old_node) {
            nodes.insert(new_node);
        }
    }

    check_placement_unchanged(fleet, placement, &format!("the replacement of node {old_node}")).await;
    new_node
}

/// Upgrades the cell while a tenant writes.
async fn upgrade(fleet: &Fleet) {
    upgrades::start_rollout(fleet).await;
    let rollout_check = fleet.retry_for(180_000, async || {
        write_objects(fleet, 1).await;
        let rollout = fleet.query_cli::<RolloutStatus>("rollout status").await?.rollout.ok_or("there is no rollout")?;
        let has_newest_format =
            list_running_nodes(fleet).await.iter().all(|node| node.replica.format_version() == format::NEWEST_FORMAT);
        if rollout.state == RolloutState::Finished && has_newest_format { Ok(()) } else { Err(rollout.progress) }
    });

    let rollout_check = rollout_check.await;
    fleet.require(rollout_check.is_ok(), Invariant::OperationsFinish, || {
        format!("the upgrade does not finish: {rollout_check:?}")
    });
}
