//! Groups in a simulated network, in which links are cut in one direction or both.

use crate::cluster::{Keys, config, deadline, now, put, value};
use axum::Router;
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_replica::{Machine, MemoryDisk, ProposeError, Replica};
use bulkhead_service::{
    Env,
    client::{Body, Client, ClientError, Transport},
    env::{Clock, Rng, SimulatedDelay},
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

/// Simulated time: the clock moves only while nothing runs.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request may still wait for a hung leader after the next one is elected.
const AFTER_ELECTION_MAX: Duration = Duration::from_millis(500);

/// The nodes by port, and the directions in which nothing passes.
#[derive(Default)]
struct Network {
    nodes: BTreeMap<u16, Router>,
    cut: BTreeSet<(u16, u16)>,
    /// The heartbeats of this node are lost.
    unheard: Option<u16>,
    /// How long the response to a forwarded proposal takes.
    proposal_delay: Duration,
}

/// One node's connection to the others.
struct Uplink {
    from: u16,
    network: Arc<Mutex<Network>>,
}

impl Transport for Uplink {
    fn carry(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let to = request.uri().port_u16().unwrap_or_default();
        let network = self.network.lock().unwrap_or_else(PoisonError::into_inner);
        let is_lost = network.unheard == Some(self.from) && request.uri().path() == "/raft/append";
        let is_cut = is_lost || network.cut.contains(&(self.from, to));
        let node = network.nodes.get(&to).cloned();
        let delay = if request.uri().path() == "/raft/propose" { network.proposal_delay } else { Duration::ZERO };
        async move {
            if is_cut {
                return std::future::pending().await;
            }
            let node = node.ok_or_else(|| ClientError::Unreachable("it is not there".into()))?;
            let answer = match node.oneshot(request.map(axum::body::Body::new)).await {
                Ok(answer) => answer,
                Err(never) => match never {},
            };
            if !delay.is_zero() {
                sleep(delay).await;
            }
            Ok(answer.map(|body| body.map_err(Into::into).boxed_unsync()))
        }
        .boxed()
    }
}

fn leader(nodes: &[Replica], of: &[usize]) -> Option<usize> {
    of.iter().copied().filter(|at| nodes[*at].is_leader()).max_by_key(|at| nodes[*at].status().term)
}

pub async fn until<T>(what: &str, condition: impl Fn() -> Option<T>) -> T {
    let reached = async {
        loop {
            match condition() {
                Some(found) => return found,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(TIMEOUT, reached).await.unwrap_or_else(|_| panic!("waited in vain until {what}"))
}

/// A group in a network of its own.
#[derive(Default)]
pub struct Group {
    network: Arc<Mutex<Network>>,
    pub nodes: Vec<Replica>,
    pub members: Vec<Member>,
    dirs: Vec<TempDir>,
}

impl Group {
    async fn formed(voters: u16) -> Self {
        let mut group = Self::default();
        for id in 1..=voters {
            group.add(&format!("az-{id}"), Arc::new(Keys { newest: 1 })).await;
        }
        group.nodes[0].form(&group.members).await.expect("formed");
        group
    }

    /// Starts a fresh node with the next id.
    pub async fn add(&mut self, az: &str, machine: Arc<dyn Machine>) {
        let Self { network, nodes, members, dirs } = self;
        let id = nodes.len() as u16 + 1;
        let az = az.parse().expect("an AZ");
        let member = Member { node: NodeId(id.into()), az, peer: SocketAddr::from(([127, 0, 0, 1], id)) };
        let dir = TempDir::new().expect("a directory");
        let rng = Rng::from_seed(id.into());
        let pace = SimulatedDelay::new(rng.clone(), Duration::from_millis(1));
        let env = Env::simulated(Clock::system(), rng, pace);
        let client = Client::over(Arc::new(Uplink { from: id, network: Arc::clone(network) }), None);
        let mut config = config(&member, &dir, u64::MAX);
        config.peer_token = None;
        let opened = Replica::open_simulated(config, machine, env, &MemoryDisk::default(), client).await;
        let node = opened.expect("an empty directory");
        network.lock().expect("no panic").nodes.insert(id, node.peer_api());
        nodes.push(node);
        members.push(member);
        dirs.push(dir);
    }

    /// Drops the heartbeats and log entries that the node with this id sends.
    pub fn lose_appends_of(&self, id: Option<u16>) {
        self.network.lock().expect("no panic").unheard = id;
    }

    /// Replaces the links that are cut. Nodes are named by their place in the group.
    pub fn cut(&self, links: impl IntoIterator<Item = (usize, usize)>) {
        let port = |at: usize| self.members[at].peer.port();
        let cut = links.into_iter().map(|(from, to)| (port(from), port(to))).collect();
        self.network.lock().expect("no panic").cut = cut;
    }

    async fn leader(&self, of: &[usize]) -> usize {
        until("there is a leader", || leader(&self.nodes, of)).await
    }

    /// Three voters that know their leader and have applied `k = old`. Returns their places too, the leader's first.
    async fn settled() -> (Self, [usize; 3]) {
        let group = Self::formed(3).await;
        let leader = group.leader(&[0, 1, 2]).await;
        group.nodes[leader].propose(put("k", "old"), deadline()).await.expect("all follow");
        for node in &group.nodes {
            node.view(deadline()).await.expect("all follow");
        }
        (group, [leader, (leader + 1) % 3, (leader + 2) % 3])
    }

    pub async fn stop(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
    }
}

/// Both directions between two nodes.
fn between(one: usize, other: usize) -> [(usize, usize); 2] {
    [(one, other), (other, one)]
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_reaches_one_voter_of_four_does_not_keep_the_others_from_electing_the_next() {
    let group = Group::formed(5).await;
    let old = group.leader(&[0, 1, 2, 3, 4]).await;

    // Only the bridge hears the old leader, and nobody hears `alone`. The other three are a quorum.
    let others: Vec<usize> = (0..5).filter(|at| *at != old).collect();
    let [alone, bridge, one, other] = others[..] else { panic!("four others") };
    let around_old = between(old, one).into_iter().chain(between(old, other));
    group.cut((0..5).flat_map(|at| between(alone, at)).chain(around_old));
    let next = group.leader(&[bridge, one, other]).await;
    let deadline = Clock::system().now() + TIMEOUT;
    group.nodes[next].propose(put("k", "v"), deadline).await.expect("a quorum follows");
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_replaced_unnoticed_shows_nothing_old() {
    let group = Group::formed(3).await;
    let old = group.leader(&[0, 1, 2]).await;
    let one = (old + 1) % 3;
    let other = (old + 2) % 3;
    let deadline = Clock::system().now() + TIMEOUT;
    group.nodes[old].propose(put("k", "old"), deadline).await.expect("all follow");

    // The others do not hear that it leads, and it does not hear from them. They still answer what it asks.
    group.lose_appends_of(Some(group.members[old].peer.port()));
    group.cut([(one, old), (other, old)]);
    let next = group.leader(&[one, other]).await;
    group.nodes[next].propose(put("k", "new"), deadline).await.expect("a quorum follows");
    assert!(!group.nodes[old].lacks_quorum());
    let soon = Clock::system().now() + Duration::from_secs(1);
    let shown = group.nodes[old].view(soon).await.map(|view| value(&view, "k"));
    assert!(shown.is_err(), "it shows {shown:?}");

    group.lose_appends_of(None);
    group.cut([]);
    let shown = group.nodes[old].view(deadline).await.map(|view| value(&view, "k"));
    assert_eq!(shown, Ok(Some("new".into())));
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_takes_writes_within_three_seconds() {
    let (group, [old, one, other]) = Group::settled().await;
    // Like a killed process, the leader refuses connections and sends nothing.
    group.network.lock().expect("no panic").nodes.remove(&group.members[old].peer.port());
    group.cut([(old, one), (old, other)]);
    let killed = now();
    group.nodes[one].propose(put("k", "new"), deadline()).await.expect("the write waits for the next leader");
    assert!(killed.elapsed() < Duration::from_secs(3), "{:?}", killed.elapsed());
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_read_that_was_sent_to_a_leader_that_hangs_goes_to_the_next_at_once() {
    let (group, [old, next, other]) = Group::settled().await;
    group.cut([(next, old), (other, old)]);
    let mut read = group.nodes[other].view(deadline());
    // The clock moves only after the read has been sent.
    assert!(timeout(Duration::from_millis(100), &mut read).await.is_err(), "the read waits for the hung leader");
    // A hand-over, because an election takes about as long as the timeout of a read-index round.
    group.nodes[old].transfer_leader(group.members[next].node).await.expect("asked");
    group.leader(&[next, other]).await;
    let view = timeout(AFTER_ELECTION_MAX, read).await.expect("the read stops waiting for the hung leader");
    assert_eq!(view.map(|view| value(&view, "k")), Ok(Some("old".into())));
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_was_sent_to_a_leader_that_hangs_ends_with_the_election() {
    let (group, [old, one, other]) = Group::settled().await;
    group.cut(between(old, one).into_iter().chain(between(old, other)));
    // No time passes before the write is sent, so it goes to the hung leader.
    let begun = now();
    let survivor = &group.nodes[one];
    let elected = async {
        group.leader(&[one, other]).await;
        now()
    };
    let (outcome, elected) = tokio::join!(survivor.propose(put("k", "lost"), deadline()), elected);
    assert!(matches!(&outcome, Err(ProposeError::Unknown(why)) if why.contains("no longer the leader")), "{outcome:?}");
    assert!(elected.elapsed() < AFTER_ELECTION_MAX, "{:?} after the election", elected.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(6), "{:?}", begun.elapsed());
    survivor.propose(put("k", "new"), deadline()).await.expect("a leader is there");
    let shown = survivor.view(deadline()).await.map(|view| value(&view, "k"));
    assert_eq!(shown, Ok(Some("new".into())));
    group.stop().await;
}

#[tokio::test(start_paused = true)]
async fn forwarded_write_waits_briefly_for_a_slow_leader_that_has_handed_over() {
    for (delay_seconds, succeeds) in [(2, true), (4, false)] {
        let (group, [old, next, other]) = Group::settled().await;
        group.network.lock().expect("no panic").proposal_delay = Duration::from_secs(delay_seconds);
        let mut write = Box::pin(group.nodes[other].propose(put("k", "new"), deadline()));
        assert!(timeout(Duration::from_secs(1), &mut write).await.is_err(), "the response is delayed");

        group.nodes[old].transfer_leader(group.members[next].node).await.expect("asked");
        let outcome = write.await;
        assert_eq!(outcome.is_ok(), succeeds, "{outcome:?}");
        assert!(group.nodes[next].is_leader());
        group.stop().await;
    }
}
