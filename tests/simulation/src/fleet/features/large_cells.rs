//! Cells of nine nodes: in random runs, and in two scenarios that follow one cell through its life.

use super::{Action, Actor, Feature, Rule, disks, objects, outages::outage, upgrades};
use crate::{
    builds::OLD_FORMAT,
    fleet::{
        audit,
        operator::WAIT,
        plan::Step,
        scenario::Fleet,
        shape::{FIVE_VOTERS, LARGE_CELL_NODES, NEW_CELL, OLD_CELL, THREE_VOTERS},
    },
    host::Down,
    net::HostId,
    settle::named,
};
use async_trait::async_trait;
use bulkhead_cell_chunks::{ChunkId, ChunkStore, Topology};
use bulkhead_cell_index::format;
use bulkhead_control_plane::{directory::record::rollout::RolloutState, rollouts::endpoints::RolloutStatus};
use bulkhead_model::NodeId;
use bulkhead_replica::Replica;
use std::collections::{BTreeMap, BTreeSet};

/// Enough for every node to hold several chunks.
const OBJECTS: usize = 30;

/// The nodes that store each chunk.
type Holders = BTreeMap<ChunkId, BTreeSet<NodeId>>;

pub struct LargeCells;

#[async_trait(?Send)]
impl Feature for LargeCells {
    fn actions(&self) -> Vec<Action> {
        [THREE_VOTERS, FIVE_VOTERS, NEW_CELL, OLD_CELL].map(|name| Actor::Fault.does(name, 0)).into()
    }

    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        match seed % 70 {
            19 => vec![THREE_VOTERS],
            53 => vec![FIVE_VOTERS],
            _ => Vec::new(),
        }
    }

    /// Puts the busier account into the first cell, if that cell is coded or larger than the others.
    async fn set_up(&self, fleet: &Fleet) {
        let is_larger = !fleet.shape.is_single_cell() && fleet.shape.nodes(1).len() > fleet.shape.nodes(2).len();
        if (is_larger || fleet.shape.is_coded(1)) && fleet.home(0).await != 1 {
            let moved = fleet.command("move", 0, format!("account move {} --to c1 {WAIT}", fleet.id(0))).await;
            assert!(moved.is_done(), "{}", moved.text);
        }
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        match step.action.name {
            NEW_CELL => new_cell(fleet).await,
            OLD_CELL => old_cell(fleet).await,
            _ => {}
        }
    }
}

async fn new_cell(fleet: &Fleet) {
    let certificate = fleet.execute("cell certificate c1").await;
    fleet.require(certificate.is_done(), Rule::Truthful, || format!("c1 is not certified: {}", certificate.text));
    write(fleet, OBJECTS).await;
    let status = nodes(fleet).await[0].replica.status();
    let az = &status.members.iter().find(|member| Some(member.node) == status.leader).expect("a leader").az;
    let lost: Vec<_> = status.members.iter().filter(|member| member.az == *az).map(|member| member.node).collect();
    let hosts = nodes(fleet).await.iter().filter(|node| lost.contains(&node.id)).map(|node| node.host).collect();
    let serves = async {
        fleet.sleep(super::outages::NOTICED_MS).await;
        fleet.expect_warning("node-down", || true).await;
        write(fleet, OBJECTS / 5).await;
        audit::run(fleet).await;
    };
    outage(fleet, "the AZ of the leader", hosts, Some(Down::Power), serves).await;
    fleet.sleep(1_000).await;
    let mut holders = holders(fleet).await;
    let (voters, learners): (Vec<_>, Vec<_>) = lost.into_iter().partition(|node| status.voters.contains(node));
    // The seed decides which of the two is dead when it is replaced.
    replace(fleet, &mut holders, voters[0], fleet.seed % 2 == 1).await;
    replace(fleet, &mut holders, learners[0], fleet.seed % 2 != 1).await;
    upgrade(fleet).await;
    check_unchanged(fleet, &holders, "the upgrade").await;
}

async fn old_cell(fleet: &Fleet) {
    write(fleet, OBJECTS).await;
    let replica = nodes(fleet).await.swap_remove(0).replica;
    assert_eq!(replica.version(), OLD_FORMAT);
    let ring = Topology::new(replica.status().members);
    let on_ring = |chunk| (chunk, ring.replicas(chunk).iter().map(|member| member.node).collect());
    let mut holders: Holders = named(&replica).into_iter().map(on_ring).collect();
    drop(replica);
    check_unchanged(fleet, &holders, "the first writes").await;
    upgrade(fleet).await;
    check_unchanged(fleet, &holders, "the upgrade").await;
    let new = replace(fleet, &mut holders, NodeId(5), true).await;
    replace(fleet, &mut holders, new, false).await;
}

struct Node {
    host: HostId,
    id: NodeId,
    replica: Replica,
    chunks: ChunkStore,
}

/// The running nodes, in the order of their ids.
async fn nodes(fleet: &Fleet) -> Vec<Node> {
    let all = fleet.world.with(|world| {
        let node = |&host| {
            let (replica, chunks) = world.stores(host)?;
            Some(Node { host, id: chunks.local().node(), replica, chunks })
        };
        world.hosts.keys().filter_map(node).collect()
    });
    all.await
}

/// Stores objects in the only storage class that an old cell has. Every write must succeed.
async fn write(fleet: &Fleet, count: usize) {
    let bucket = objects::versioned(0);
    if fleet.history().writes.is_empty() {
        assert!(fleet.insist(0, objects::create(&bucket)).await.is_done());
    }
    let writes = std::iter::repeat_with(|| objects::new_write(fleet, 0, bucket.clone(), "first", true));
    for write in writes.filter(|write| write.class() == "STANDARD").take(count) {
        let reply = objects::store(fleet, write.clone(), objects::put_request(&write)).await;
        fleet.require(reply.is_done(), Rule::Settles, || format!("{} is not stored: {reply}", write.name()));
    }
}

/// Waits for full redundancy, and returns where the chunks are stored.
async fn holders(fleet: &Fleet) -> Holders {
    let nodes = nodes(fleet).await;
    let applied = nodes.iter().map(|node| node.replica.status().applied).max().unwrap_or_default();
    for node in &nodes {
        let complete = fleet.eventually(async || match node.replica.status().applied >= applied {
            true => disks::has_all_copies(fleet, node.host).await,
            false => Err(format!("node {} is behind", node.id)),
        });
        let complete = complete.await;
        fleet.require(complete.is_ok(), Rule::Redundant, || format!("{complete:?}"));
    }
    let holders = |chunk| nodes.iter().filter(|node| node.chunks.local().has(chunk)).map(|node| node.id).collect();
    named(&nodes[0].replica).into_iter().map(|chunk| (chunk, holders(chunk))).collect()
}

/// Checks the location of every copy, and the number of voters in each AZ.
async fn check_unchanged(fleet: &Fleet, expected: &Holders, event: &str) {
    let found = holders(fleet).await;
    let moved = expected.iter().filter(|(chunk, nodes)| nodes.len() != 3 || found.get(chunk) != Some(nodes)).count();
    fleet.require(moved == 0, Rule::Placed, || format!("{moved} of {} chunks moved after {event}", expected.len()));
    let status = nodes(fleet).await[0].replica.status();
    let mut by_az = BTreeMap::<_, usize>::new();
    for member in &status.members {
        *by_az.entry(&member.az).or_default() += usize::from(status.voters.contains(&member.node));
    }
    let voters = if fleet.shape.is_old { LARGE_CELL_NODES } else { fleet.shape.blueprint().voters() as usize };
    let is_right = status.members.len() == LARGE_CELL_NODES
        && status.voters.len() == voters
        && by_az.values().all(|count| 2 * count < voters);
    fleet.require(is_right, Rule::Placed, || format!("after {event}, the voters are {by_az:?}"));
}

/// Replaces a node, and returns the new one.
async fn replace(fleet: &Fleet, holders: &mut Holders, old: NodeId, is_dead: bool) -> NodeId {
    let host = nodes(fleet).await.iter().find(|node| node.id == old).expect("the node runs").host;
    if is_dead {
        fleet.world.with(move |world| world.destroy(host)).await;
    }
    let told = fleet.command("replace", None, format!("node replace c1-{old} --wait 90")).await;
    fleet.require(told.is_done(), Rule::Settles, || format!("node {old} is not replaced: {}", told.text));
    let Node { id: new, host, .. } = nodes(fleet).await.pop().expect("nine nodes");
    let complete = disks::has_all_copies(fleet, host).await;
    fleet.require(complete.is_ok(), Rule::Truthful, || format!("node {old} is replaced, but {complete:?}"));
    assert!(holders.values().any(|nodes| nodes.contains(&old)), "node {old} held no chunks");
    for nodes in holders.values_mut() {
        if nodes.remove(&old) {
            nodes.insert(new);
        }
    }
    check_unchanged(fleet, holders, &format!("the replacement of node {old}")).await;
    new
}

/// Upgrades the cell while a tenant writes.
async fn upgrade(fleet: &Fleet) {
    upgrades::start(fleet).await;
    let finished = fleet.within(180_000, async || {
        write(fleet, 1).await;
        let rollout = fleet.show::<RolloutStatus>("rollout status").await?.rollout.ok_or("there is no rollout")?;
        let has_format = nodes(fleet).await.iter().all(|node| node.replica.version() == format::NEWEST);
        if rollout.state == RolloutState::Finished && has_format { Ok(()) } else { Err(rollout.progress) }
    });
    let finished = finished.await;
    fleet.require(finished.is_ok(), Rule::Settles, || format!("the upgrade does not finish: {finished:?}"));
}
