//! Tests of a group whose format is below the floor of the build that opens it.

use crate::{
    cluster::{KeyValueMachine, NEWER_FORMAT, deadline, put_command, read_value},
    partition::SimulatedGroup,
};
use bulkhead_raft_store::{ApplyOutput, ProposeError, StateColumnFamily, StateMachine, StateReader, StoreError};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

const INNER: KeyValueMachine = KeyValueMachine { newest_format: NEWER_FORMAT };

/// A build that reads only format 1, until it is replaced by one whose floor is [`NEWER_FORMAT`].
#[derive(Default)]
struct UpgradableMachine {
    is_upgraded: AtomicBool,
}

impl StateMachine for UpgradableMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        INNER.families()
    }

    fn newest_format(&self) -> u8 {
        if self.is_upgraded.load(Ordering::Relaxed) { NEWER_FORMAT } else { 1 }
    }

    fn floor_format(&self) -> u8 {
        self.newest_format()
    }

    /// A trial must not keep a group below the floor, where it serves nothing.
    fn is_on_trial(&self) -> bool {
        true
    }

    fn format_of(&self, command: &[u8]) -> u8 {
        INNER.format_of(command)
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        INNER.apply(view, command)
    }
}

/// Returns a group of old builds that has set `k` to `old`, and the leader's index and machine first.
async fn start_old_group() -> (SimulatedGroup, [(usize, Arc<UpgradableMachine>); 3]) {
    let machines: [Arc<UpgradableMachine>; 3] = Default::default();
    let mut group = SimulatedGroup::default();
    for (az, machine) in machines.iter().enumerate() {
        group.add_node(&format!("az-{az}"), machine.clone()).await;
    }
    group.nodes[0].form_group(&group.members).await.expect("formed");

    let leader = group.wait_for_leader_among(&[0, 1, 2]).await;
    group.nodes[leader].propose(put_command("k", "old"), deadline()).await.expect("all nodes are connected");
    (group, [0, 1, 2].map(|offset| (leader + offset) % 3).map(|index| (index, machines[index].clone())))
}

#[tokio::test(start_paused = true)]
async fn majority_raises_the_format_to_the_floor_without_a_dead_member() {
    let (group, [(leader, leader_machine), (follower, follower_machine), (dead, _)]) = start_old_group().await;
    group.nodes[dead].shutdown().await;
    group.refuse_connections_to(dead);
    leader_machine.is_upgraded.store(true, Ordering::Relaxed);
    follower_machine.is_upgraded.store(true, Ordering::Relaxed);

    for node in [&group.nodes[follower], &group.nodes[leader]] {
        let view = node.linearizable_view(deadline()).await.expect("the format is raised");
        assert_eq!((read_value(&view, "k"), node.format_version()), (Some("old".into()), NEWER_FORMAT));
    }
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn node_serves_nothing_below_the_floor_and_a_minority_raises_nothing() {
    let (group, [(leader, leader_machine), (_, follower_machine), (old, _)]) = start_old_group().await;
    leader_machine.is_upgraded.store(true, Ordering::Relaxed);

    let node = &group.nodes[leader];
    let result = node.propose(put_command("k", "new"), deadline()).await;
    assert!(matches!(&result, Err(ProposeError::NotExecuted(text)) if text.contains("stop them all")), "{result:?}");
    assert!(node.linearizable_view(deadline()).await.is_err());
    assert!(!node.status().is_ready);
    assert!(group.nodes.iter().all(|node| node.format_version() == 1));

    // With a majority, the raise stops the node that cannot read it.
    follower_machine.is_upgraded.store(true, Ordering::Relaxed);
    node.propose(put_command("k", "new"), deadline()).await.expect("the format is raised");
    assert!(group.nodes[old].wait_for_fatal_error().await.contains("upgrade this node"));
    group.stop().await;
}
