//! The indexes of three nodes in one process, each with its own directory, port and wall clock.

use bulkhead_cell_index::{
    apply::Index,
    command::{Command, Condition, Envelope, Outcome, PutObject},
    index::{IndexHandle, SubmitError},
    record::{BucketId, Layout},
    testing::{self, START, put_account},
};
use bulkhead_model::{NodeId, RequestId, Timestamp, api::cell::Member, blueprint::Capacity};
use bulkhead_replica::{Replica, ReplicaConfig};
use bulkhead_service::{
    Env,
    http::{Options, Running, serve},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{net::TcpSocket, time::Instant};

/// The timeout of every step.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The polling interval.
const LOOK: Duration = Duration::from_millis(5);
pub const HOUR: u64 = 3_600_000;

#[expect(clippy::disallowed_methods, reason = "these tests run in real time")]
pub fn now() -> Instant {
    Instant::now()
}

pub fn deadline() -> Instant {
    now() + TIMEOUT
}

pub struct Node {
    pub index: IndexHandle,
    pub env: Env,
    member: Member,
    dir: TempDir,
    server: Running,
}

/// A node that is not running.
pub struct Down {
    member: Member,
    dir: TempDir,
    time: Timestamp,
}

pub struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    capacity: Capacity,
    starts: u64,
    /// Bound but not listening, so that the kernel gives a node's port to no other test while the node is down.
    ports: Vec<TcpSocket>,
}

impl Cluster {
    /// A formed cell with one account.
    pub async fn formed(capacity: Capacity) -> Self {
        let mut cluster = Self { nodes: BTreeMap::new(), capacity, starts: 0, ports: Vec::new() };
        for id in 1..=3 {
            let port = TcpSocket::new_v4().expect("a socket");
            port.set_reuseaddr(true).expect("the node may listen on the same port");
            port.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
            let peer = port.local_addr().expect("an address");
            cluster.ports.push(port);
            let az = format!("az-{id}").parse().expect("a label");
            let member = Member { node: NodeId(id), az, peer };
            cluster.start(Down { member, dir: TempDir::new().expect("a directory"), time: START }).await;
        }
        let members: Vec<Member> = cluster.nodes.values().map(|node| node.member.clone()).collect();
        cluster.nodes[&1].index.replica().form(&members).await.expect("formed");
        for node in cluster.nodes.values() {
            assert!(node.index.replica().wait_ready(deadline()).await);
        }
        cluster.run(1, None, put_account(0, 1)).await.expect("there is room");
        cluster
    }

    pub async fn start(&mut self, down: Down) {
        self.starts += 1;
        let env = Env::for_tests(down.member.node.0 + 100 * self.starts);
        env.clock.set_wall(down.time);
        let config = ReplicaConfig {
            dir: down.dir.path().to_owned(),
            node: down.member.node,
            az: down.member.az.clone(),
            peer: down.member.peer,
            cache_bytes: 8 << 20,
            resources: Default::default(),
            checkpoint_log_bytes: 1 << 20,
            peer_token: None,
            wire: Default::default(),
        };
        let until = deadline();
        let replica = loop {
            // The previous replica may still be closing its files.
            match Replica::open(config.clone(), Arc::new(Index::new(self.capacity.clone())), env.clone()).await {
                Ok(replica) => break replica,
                Err(error) => assert!(now() < until, "{error}"),
            }
            tokio::time::sleep(LOOK).await;
        };
        let server = loop {
            match serve(&env, down.member.peer, Options::new("peer"), replica.peer_api()).await {
                Ok(server) => break server,
                Err(error) => assert!(now() < until, "{error}"),
            }
            tokio::time::sleep(LOOK).await;
        };
        let Down { member, dir, time: _ } = down;
        let index = IndexHandle::new(replica, env.clone(), member.node);
        self.nodes.insert(member.node.0, Node { index, env, member, dir, server });
    }

    /// Stops a node without notice to the others.
    pub async fn kill(&mut self, id: u64) -> Down {
        let node = self.nodes.remove(&id).expect("a running node");
        let time = node.env.clock.wall();
        node.index.replica().shutdown().await;
        drop((node.index, node.server));
        assert!(node.env.tasks.shutdown(TIMEOUT).await, "a task does not stop");
        Down { member: node.member, dir: node.dir, time }
    }

    pub async fn restart_all(&mut self) {
        let mut down = Vec::new();
        for id in 1..=3 {
            down.push(self.kill(id).await);
        }
        for node in down {
            self.start(node).await;
        }
        for node in self.nodes.values() {
            assert!(node.index.replica().wait_ready(deadline()).await);
        }
    }

    pub async fn stop(mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.kill(id).await;
        }
    }

    pub async fn leader(&self) -> u64 {
        let found = async {
            loop {
                if let Some((id, _)) = self.nodes.iter().find(|(_, node)| node.index.replica().is_leader()) {
                    return *id;
                }
                tokio::time::sleep(LOOK).await;
            }
        };
        tokio::time::timeout(TIMEOUT, found).await.expect("there is a leader in time")
    }

    /// Runs a command through a node, stamped with that node's clock, until its outcome is known.
    pub async fn run(&self, node: u64, request: Option<u128>, command: Command) -> Outcome {
        let node = &self.nodes[&node];
        let request = request.map(RequestId);
        let until = deadline();
        loop {
            let envelope =
                Envelope { time: node.env.clock.wall(), request, routed: None, cause: None, command: command.clone() };
            match node.index.submit(envelope, until).await {
                Ok(outcome) => return outcome,
                Err(SubmitError::NotExecuted(why)) => assert!(now() < until, "{why}"),
                // The connection to a dying leader leaves the outcome open. With a request id a retry is safe.
                Err(SubmitError::Unknown(why)) if request.is_some() => assert!(now() < until, "{why}"),
                Err(error) => panic!("{error}"),
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// A command that puts `len` bytes, which are part of the command.
pub async fn put(cluster: &Cluster, bucket: BucketId, key: &str, tag: u8, len: u64, condition: Condition) -> Command {
    let lease = cluster.nodes[&1].index.lease_blob(deadline()).await.expect("an epoch opens");
    let body = vec![tag; usize::try_from(len).expect("small")];
    let put = testing::put(bucket, key, tag, len, Layout::Inline(lease.blob()), Some(body.into()));
    Command::PutObject(PutObject { condition, ..put })
}
