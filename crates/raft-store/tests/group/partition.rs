//! Tests of Raft groups in a simulated network, in which links are cut in one direction or both.

use crate::cluster::{KeyValueMachine, deadline, now, put_command, read_value, replica_config};
use axum::Router;
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_raft_store::{MemoryDisk, ProposeError, Replica, StateMachine};
use bulkhead_service::{
    Env,
    client::{Body, Client, ClientError, Transport},
    env::{Clock, Rng, SimulatedDiskDelay},
};
use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

/// A timeout in simulated time. The clock advances only while all tasks are idle.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request may still wait for a hung leader after the next one is elected.
const WAIT_AFTER_ELECTION_MAX: Duration = Duration::from_millis(500);

/// A simulated network. Nodes are identified by their ports.
#[derive(Default)]
struct Network {
    nodes: BTreeMap<u16, Router>,
    cut_links: BTreeSet<(u16, u16)>,
    /// The port of the node whose heartbeats and log entries are dropped.
    dropped_appends_from: Option<u16>,
    /// How long the response to a forwarded proposal is delayed.
    proposal_delay: Duration,
}

/// One node's connection to the others.
struct NodeTransport {
    from: u16,
    network: Arc<Mutex<Network>>,
}

impl Transport for NodeTransport {
    fn send(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let to = request.uri().port_u16().unwrap_or_default();
        let network = self.network.lock().unwrap_or_else(PoisonError::into_inner);
        let is_dropped_append =
            network.dropped_appends_from == Some(self.from) && request.uri().path() == "/raft/append";
        let is_cut = is_dropped_append || network.cut_links.contains(&(self.from, to));
        let node = network.nodes.get(&to).cloned();
        let delay = if request.uri().path() == "/raft/propose" { network.proposal_delay } else { Duration::ZERO };

        async move {
            if is_cut {
                return std::future::pending().await;
            }

            let node = node.ok_or_else(|| ClientError::Unreachable("it is not there".into()))?;
            let response = match node.oneshot(request.map(axum::body::Body::new)).await {
                Ok(response) => response,
                Err(never) => match never {},
            };

            if !delay.is_zero() {
                sleep(delay).await;
            }
            Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()))
        }
        .boxed()
    }
}

fn find_leader(nodes: &[Replica], candidates: &[usize]) -> Option<usize> {
    candidates.iter().copied().filter(|index| nodes[*index].is_leader()).max_by_key(|index| nodes[*index].status().term)
}

pub async fn wait_until<T>(description: &str, condition: impl Fn() -> Option<T>) -> T {
    let poll_condition = async {
        loop {
            match condition() {
                Some(value) => return value,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };

    timeout(TIMEOUT, poll_condition).await.unwrap_or_else(|_| panic!("timed out waiting until {description}"))
}

/// A Raft group with its own simulated network.
#[derive(Default)]
pub struct SimulatedGroup {
    network: Arc<Mutex<Network>>,
    pub nodes: Vec<Replica>,
    pub members: Vec<Member>,
    dirs: Vec<TempDir>,
}

impl SimulatedGroup {
    async fn start_and_form(voter_count: u16) -> Self {
        let mut group = Self::default();
        for id in 1..=voter_count {
            group.add_node(&format!("az-{id}"), Arc::new(KeyValueMachine { newest_format: 1 })).await;
        }
        group.nodes[0].form_group(&group.members).await.expect("formed");
        group
    }

    /// Starts a fresh node with the next id.
    pub async fn add_node(&mut self, az: &str, machine: Arc<dyn StateMachine>) {
        let Self { network, nodes, members, dirs } = self;
        let id = nodes.len() as u16 + 1;
        let az = az.parse().expect("an AZ");
        let member = Member { node: NodeId(id.into()), az, peer_address: SocketAddr::from(([127, 0, 0, 1], id)) };
        let dir = TempDir::new().expect("a directory");
        let rng = Rng::from_seed(id.into());
        let delay = SimulatedDiskDelay::new(rng.clone(), Duration::from_millis(1));
        let env = Env::simulated(Clock::system(), rng, delay);
        let client = Client::with_transport(Arc::new(NodeTransport { from: id, network: Arc::clone(network) }), None);
        let mut config = replica_config(&member, &dir, u64::MAX);
        config.peer_token = None;

        let open_result = Replica::open_simulated(config, machine, env, &MemoryDisk::default(), client).await;
        let node = open_result.expect("the replica opens");
        network.lock().expect("the lock is not poisoned").nodes.insert(id, node.peer_api());
        nodes.push(node);
        members.push(member);
        dirs.push(dir);
    }

    /// Drops the heartbeats and log entries that the node with this id sends.
    pub fn drop_appends_from(&self, id: Option<u16>) {
        self.network.lock().expect("the lock is not poisoned").dropped_appends_from = id;
    }

    pub fn refuse_connections_to(&self, index: usize) {
        let port = self.members[index].peer_address.port();
        self.network.lock().expect("the lock is not poisoned").nodes.remove(&port);
    }

    /// Replaces the set of links that are cut. Nodes are identified by their index in the group.
    pub fn set_cut_links(&self, links: impl IntoIterator<Item = (usize, usize)>) {
        let port = |index: usize| self.members[index].peer_address.port();
        let cut_links = links.into_iter().map(|(from, to)| (port(from), port(to))).collect();
        self.network.lock().expect("the lock is not poisoned").cut_links = cut_links;
    }

    pub async fn wait_for_leader_among(&self, candidates: &[usize]) -> usize {
        wait_until("there is a leader", || find_leader(&self.nodes, candidates)).await
    }

    /// Starts a group of three voters that know their leader and have set the key `k` to `old`. Returns the group and
    /// the nodes' indexes, with the leader first.
    async fn start_with_initial_value() -> (Self, [usize; 3]) {
        let group = Self::start_and_form(3).await;
        let leader = group.wait_for_leader_among(&[0, 1, 2]).await;
        group.nodes[leader].propose(put_command("k", "old"), deadline()).await.expect("all nodes are connected");
        for node in &group.nodes {
            node.linearizable_view(deadline()).await.expect("all nodes are connected");
        }
        (group, [leader, (leader + 1) % 3, (leader + 2) % 3])
    }

    pub async fn stop(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
    }
}

/// Returns the links in both directions between two nodes.
fn links_between(a: usize, b: usize) -> [(usize, usize); 2] {
    [(a, b), (b, a)]
}

#[tokio::test(start_paused = true)]
async fn partially_connected_leader_does_not_block_an_election() {
    let group = SimulatedGroup::start_and_form(5).await;
    let old_leader = group.wait_for_leader_among(&[0, 1, 2, 3, 4]).await;

    // Only `connected_to_both` can reach both the old leader and the two followers, and `isolated` is connected to no
    // node. `connected_to_both` and the two followers are a quorum.
    let others: Vec<usize> = (0..5).filter(|index| *index != old_leader).collect();
    let [isolated, connected_to_both, follower_a, follower_b] = others[..] else { panic!("four others") };
    let old_leader_links =
        links_between(old_leader, follower_a).into_iter().chain(links_between(old_leader, follower_b));
    group.set_cut_links((0..5).flat_map(|index| links_between(isolated, index)).chain(old_leader_links));

    let new_leader = group.wait_for_leader_among(&[connected_to_both, follower_a, follower_b]).await;
    let deadline = Clock::system().now() + TIMEOUT;
    group.nodes[new_leader].propose(put_command("k", "v"), deadline).await.expect("the new leader has a quorum");
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replaced_leader_serves_no_stale_reads() {
    let group = SimulatedGroup::start_and_form(3).await;
    let old_leader = group.wait_for_leader_among(&[0, 1, 2]).await;
    let follower_a = (old_leader + 1) % 3;
    let follower_b = (old_leader + 2) % 3;
    let deadline = Clock::system().now() + TIMEOUT;
    group.nodes[old_leader].propose(put_command("k", "old"), deadline).await.expect("all nodes are connected");

    // The other nodes receive no heartbeats from the old leader, and their calls do not reach it. They still respond to
    // its other requests.
    group.drop_appends_from(Some(group.members[old_leader].peer_address.port()));
    group.set_cut_links([(follower_a, old_leader), (follower_b, old_leader)]);

    let new_leader = group.wait_for_leader_among(&[follower_a, follower_b]).await;
    group.nodes[new_leader].propose(put_command("k", "new"), deadline).await.expect("the new leader has a quorum");
    assert!(!group.nodes[old_leader].is_quorum_lost());

    let short_deadline = Clock::system().now() + Duration::from_secs(1);
    let result = group.nodes[old_leader].linearizable_view(short_deadline).await.map(|view| read_value(&view, "k"));
    assert!(result.is_err(), "the replaced leader served a read: {result:?}");

    group.drop_appends_from(None);
    group.set_cut_links([]);
    let result = group.nodes[old_leader].linearizable_view(deadline).await.map(|view| read_value(&view, "k"));
    assert_eq!(result, Ok(Some("new".into())));
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn new_leader_accepts_writes_within_three_seconds() {
    let (group, [old_leader, follower_a, follower_b]) = SimulatedGroup::start_with_initial_value().await;
    // Like a killed process, the leader refuses connections and sends nothing.
    group.refuse_connections_to(old_leader);
    group.set_cut_links([(old_leader, follower_a), (old_leader, follower_b)]);
    let killed_at = now();
    group.nodes[follower_a]
        .propose(put_command("k", "new"), deadline())
        .await
        .expect("the write waits for the next leader");
    assert!(killed_at.elapsed() < Duration::from_secs(3), "{:?}", killed_at.elapsed());
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn read_sent_to_hung_leader_is_retried_on_the_new_leader() {
    let (group, [old_leader, new_leader, follower_b]) = SimulatedGroup::start_with_initial_value().await;
    group.set_cut_links([(new_leader, old_leader), (follower_b, old_leader)]);
    let mut read = group.nodes[follower_b].linearizable_view(deadline());

    // Simulated time advances only when all tasks are idle, so the read has been sent by the time this timeout expires.
    assert!(timeout(Duration::from_millis(100), &mut read).await.is_err(), "the read waits for the hung leader");
    // Uses a leadership transfer, because an election takes about as long as the timeout of a read-index round.
    group.nodes[old_leader].transfer_leader(group.members[new_leader].node).await.expect("the transfer is requested");
    group.wait_for_leader_among(&[new_leader, follower_b]).await;

    let view = timeout(WAIT_AFTER_ELECTION_MAX, read).await.expect("the read stops waiting for the hung leader");
    assert_eq!(view.map(|view| read_value(&view, "k")), Ok(Some("old".into())));
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn write_sent_to_hung_leader_fails_after_the_election() {
    let (group, [old_leader, follower_a, follower_b]) = SimulatedGroup::start_with_initial_value().await;
    group.set_cut_links(links_between(old_leader, follower_a).into_iter().chain(links_between(old_leader, follower_b)));
    // No time passes before the write is sent, so it goes to the hung leader.
    let started_at = now();
    let survivor = &group.nodes[follower_a];
    let election = async {
        group.wait_for_leader_among(&[follower_a, follower_b]).await;
        now()
    };

    let (outcome, elected_at) = tokio::join!(survivor.propose(put_command("k", "lost"), deadline()), election);
    assert!(
        matches!(&outcome, Err(ProposeError::OutcomeUnknown(reason)) if reason.contains("no longer the leader")),
        "{outcome:?}"
    );

    assert!(elected_at.elapsed() < WAIT_AFTER_ELECTION_MAX, "{:?} after the election", elected_at.elapsed());
    assert!(started_at.elapsed() < Duration::from_secs(6), "{:?}", started_at.elapsed());
    survivor.propose(put_command("k", "new"), deadline()).await.expect("a new leader was elected");

    let result = survivor.linearizable_view(deadline()).await.map(|view| read_value(&view, "k"));
    assert_eq!(result, Ok(Some("new".into())));
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn forwarded_write_waits_briefly_for_a_slow_former_leader() {
    for (delay_seconds, should_succeed) in [(2, true), (4, false)] {
        let (group, [old_leader, new_leader, follower_b]) = SimulatedGroup::start_with_initial_value().await;
        group.network.lock().expect("the lock is not poisoned").proposal_delay = Duration::from_secs(delay_seconds);
        let mut write = Box::pin(group.nodes[follower_b].propose(put_command("k", "new"), deadline()));
        assert!(timeout(Duration::from_secs(1), &mut write).await.is_err(), "the response is delayed");

        group.nodes[old_leader]
            .transfer_leader(group.members[new_leader].node)
            .await
            .expect("the transfer is requested");
        let outcome = write.await;
        assert_eq!(outcome.is_ok(), should_succeed, "{outcome:?}");
        assert!(group.nodes[new_leader].is_leader());
        group.stop().await;
    }
}
