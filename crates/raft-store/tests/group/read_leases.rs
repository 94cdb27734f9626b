//! Tests of read leases in a simulated network, in which each key is a scope.

use crate::{
    cluster::{KeyValueMachine, deadline, now, put_command, read_value},
    partition::SimulatedGroup,
};
use bulkhead_raft_store::{
    ApplyOutput, ReadScope, Replica, StateColumnFamily, StateMachine, StateReader, StoreError,
    limits::{ELECTION_TIMEOUT_MAX, READ_LEASE_WAIT},
};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

const INNER: KeyValueMachine = KeyValueMachine { newest_format: 1 };
const POLL_INTERVAL: Duration = Duration::from_millis(2);

struct LeasingMachine;

impl StateMachine for LeasingMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        INNER.families()
    }

    fn format_of(&self, _command: &[u8]) -> u8 {
        1
    }

    fn uses_read_leases(&self) -> bool {
        true
    }

    /// The key `*` stands for a command that can affect all scopes.
    fn write_scope(&self, command: &[u8]) -> Option<ReadScope> {
        (command[2] != b'*').then_some(command[2].into())
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        INNER.apply(view, command)
    }
}

/// Returns `None` if the node has no lease on the key `k`.
fn leased_value(node: &Replica) -> Option<String> {
    read_value(&node.leased_view(&|_| Some(b'k'.into()))?, "k")
}

/// Reads until all of these nodes have a lease, or for a second. Returns whether they have.
async fn get_leases(nodes: &[&Replica]) -> bool {
    for _ in 0..500 {
        if nodes.iter().filter_map(|node| leased_value(node)).count() == nodes.len() {
            return true;
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

/// Starts three nodes that have leases on `k`, whose value is `old`. Returns their indexes with the leader first.
async fn start_with_leases() -> (SimulatedGroup, [usize; 3]) {
    let mut group = SimulatedGroup::default();
    for id in 1..=3 {
        group.add_node(&format!("az-{id}"), Arc::new(LeasingMachine)).await;
    }
    group.nodes[0].form_group(&group.members).await.expect("formed");

    let leader = group.wait_for_leader_among(&[0, 1, 2]).await;
    put(&group.nodes[leader], "k", "old").await;
    assert!(get_leases(&Vec::from_iter(&group.nodes)).await);
    (group, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

async fn put(node: &Replica, key: &str, value: &str) {
    node.propose(put_command(key, value), deadline()).await.expect("a majority is connected");
}

fn isolate(group: &SimulatedGroup, node: usize) {
    group.set_cut_links((0..3).flat_map(|other| [(node, other), (other, node)]));
}

#[tokio::test(start_paused = true)]
async fn write_revokes_only_the_leases_on_its_scope() {
    let (group, [leader, ..]) = start_with_leases().await;
    let lease_count = || group.nodes.iter().filter_map(leased_value).count();

    put(&group.nodes[leader], "x", "other").await;
    assert_eq!(lease_count(), 3);

    for key in ["k", "*"] {
        let started_at = now();
        put(&group.nodes[leader], key, "new").await;
        assert_eq!(lease_count(), 0, "{key}");
        assert!(now() - started_at < READ_LEASE_WAIT / 3, "the holders have confirmed the revocation");

        assert!(get_leases(&Vec::from_iter(&group.nodes)).await);
        assert!(group.nodes.iter().all(|node| leased_value(node).as_deref() == Some("new")));
    }
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn write_waits_once_for_the_lease_of_a_node_that_is_cut_off() {
    let (group, [leader, follower, _]) = start_with_leases().await;
    isolate(&group, follower);
    assert_eq!(leased_value(&group.nodes[follower]).as_deref(), Some("old"), "a leased read needs no network");

    let started_at = now();
    put(&group.nodes[leader], "k", "new").await;
    assert_eq!(leased_value(&group.nodes[follower]), None);

    put(&group.nodes[leader], "k", "newer").await;
    assert!(now() - started_at < READ_LEASE_WAIT + Duration::from_millis(30));
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn write_waits_for_the_lease_of_a_node_that_refuses_connections() {
    let (group, [leader, follower, _]) = start_with_leases().await;
    group.refuse_connections_to(follower);

    put(&group.nodes[leader], "k", "new").await;
    assert_eq!(leased_value(&group.nodes[follower]), None);
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn new_leader_waits_for_the_leases_of_its_predecessor() {
    let (group, [leader, successor, follower]) = start_with_leases().await;
    isolate(&group, follower);

    group.nodes[leader].transfer_leader(group.members[successor].node).await.expect("requested");
    while !group.nodes[successor].is_leader() {
        assert!(leased_value(&group.nodes[follower]).is_some(), "the transfer must be faster than a lease");
        sleep(POLL_INTERVAL).await;
    }

    put(&group.nodes[successor], "k", "new").await;
    assert_eq!(leased_value(&group.nodes[follower]), None);
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn dead_leader_stalls_writes_no_longer_than_without_leases() {
    let election_start_max = ELECTION_TIMEOUT_MAX * 2;
    let disk_delays_max = Duration::from_millis(20);

    // Election timeouts are random. Only one follower can campaign, so that many rounds have a long one.
    for _ in 0..40 {
        let (group, [leader, successor, follower]) = start_with_leases().await;
        group.set_cut_links([(follower, successor)]);
        put(&group.nodes[leader], "x", "renews the leader's lease").await;
        group.nodes[successor].linearizable_view(deadline()).await.expect("the successor has the whole log");

        group.refuse_connections_to(leader);
        group.set_cut_links([(leader, successor), (leader, follower), (follower, successor)]);
        let died_at = now();
        put(&group.nodes[successor], "k", "new").await;

        let stall = now() - died_at;
        assert!(stall <= election_start_max + disk_delays_max, "{stall:?}");
        assert_eq!(leased_value(&group.nodes[leader]), None);
        group.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_leader_grants_no_lease() {
    let (group, [leader, follower_a, follower_b]) = start_with_leases().await;
    isolate(&group, leader);
    let new_leader = group.wait_for_leader_among(&[follower_a, follower_b]).await;
    put(&group.nodes[new_leader], "k", "new").await;

    assert!(!get_leases(&[&group.nodes[leader]]).await);
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lease_covers_a_write_that_commits_after_its_timeout() {
    let (group, [leader, ..]) = start_with_leases().await;
    let node = &group.nodes[leader];
    group.drop_appends_from(Some(group.members[leader].peer_address.port()));
    node.propose(put_command("k", "new"), now() + Duration::from_millis(20)).await.expect_err("not replicated");

    for _ in 0..50 {
        assert_eq!(leased_value(node), None, "the write could commit at any moment");
        sleep(POLL_INTERVAL).await;
    }
    group.drop_appends_from(None);
    group.stop().await;
}
