//! A test cluster that runs the indexes of three nodes in one process, each with its own directory, port and wall
//! clock.

use bulkhead_cell_index::{
    apply::IndexStateMachine,
    command::{Command, CommandEnvelope, Outcome, PutObject, WriteCondition},
    index::{IndexHandle, SubmitError},
    record::{BucketId, Layout},
};
use bulkhead_index_testing::{self as testing, START_TIME, put_account};
use bulkhead_model::{NodeId, RequestId, Timestamp, api::cell::Member, blueprint::Capacity};
use bulkhead_raft_store::{Replica, ReplicaConfig};
use bulkhead_service::{
    Env,
    http::{ListenerOptions, ServerHandle, serve},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::{net::TcpSocket, time::Instant};

/// The timeout for each command, and for each wait until a node or leader is ready.
pub const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
pub const HOUR_MS: u64 = 3_600_000;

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
    server: ServerHandle,
}

/// A node that is not running.
pub struct StoppedNode {
    member: Member,
    dir: TempDir,
    wall_time: Timestamp,
}

pub struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    capacity: Capacity,
    node_start_count: u64,
    /// Sockets that are bound to the nodes' ports but do not listen, so that the kernel does not give a port to another
    /// test while its node is down.
    reserved_sockets: Vec<TcpSocket>,
}

impl Cluster {
    /// Starts three nodes, forms their Raft group and creates one account.
    pub async fn start_with_account(capacity: Capacity) -> Self {
        let mut cluster = Self { nodes: BTreeMap::new(), capacity, node_start_count: 0, reserved_sockets: Vec::new() };
        for id in 1..=3 {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.set_reuseaddr(true).expect("the node may listen on the same port");
            socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
            let peer = socket.local_addr().expect("an address");
            cluster.reserved_sockets.push(socket);
            let az = format!("az-{id}").parse().expect("a valid AZ name");
            let member = Member { node: NodeId(id), az, peer_address: peer };
            cluster
                .start_node(StoppedNode { member, dir: TempDir::new().expect("a directory"), wall_time: START_TIME })
                .await;
        }

        let members: Vec<Member> = cluster.nodes.values().map(|node| node.member.clone()).collect();
        cluster.nodes[&1].index.replica().form_group(&members).await.expect("formed");
        for node in cluster.nodes.values() {
            assert!(node.index.replica().wait_ready(deadline()).await);
        }

        cluster.run(1, None, put_account(0, 1)).await.expect("the cell has capacity for the account");
        cluster
    }

    pub async fn start_node(&mut self, stopped: StoppedNode) {
        self.node_start_count += 1;
        let env = Env::for_tests(stopped.member.node.0 + 100 * self.node_start_count);
        env.clock.set_manual_time(stopped.wall_time);

        let config = ReplicaConfig {
            dir: stopped.dir.path().to_owned(),
            node_id: stopped.member.node,
            az: stopped.member.az.clone(),
            peer_address: stopped.member.peer_address,
            cache_bytes: 8 << 20,
            resources: Default::default(),
            checkpoint_log_bytes: 1 << 20,
            peer_token: None,
            transport_security: Default::default(),
        };

        let retry_deadline = deadline();
        let replica = loop {
            // The previous replica may still be closing its files.
            match Replica::open(config.clone(), Arc::new(IndexStateMachine::new(self.capacity.clone())), env.clone())
                .await
            {
                Ok(replica) => break replica,
                Err(error) => assert!(now() < retry_deadline, "{error}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        let server = loop {
            match serve(&env, stopped.member.peer_address, ListenerOptions::new("peer"), replica.peer_api()).await {
                Ok(server) => break server,
                Err(error) => assert!(now() < retry_deadline, "{error}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        let StoppedNode { member, dir, wall_time: _ } = stopped;
        let index = IndexHandle::new(replica, env.clone(), member.node);
        self.nodes.insert(member.node.0, Node { index, env, member, dir, server });
    }

    /// Stops a node without notifying the others.
    pub async fn kill(&mut self, id: u64) -> StoppedNode {
        let node = self.nodes.remove(&id).expect("a running node");
        let wall_time = node.env.clock.wall_time();
        node.index.replica().shutdown().await;
        drop((node.index, node.server));
        assert!(node.env.tasks.shutdown(TIMEOUT).await, "a task did not stop");
        StoppedNode { member: node.member, dir: node.dir, wall_time }
    }

    pub async fn restart_all(&mut self) {
        let mut stopped = Vec::new();
        for id in 1..=3 {
            stopped.push(self.kill(id).await);
        }
        for node in stopped {
            self.start_node(node).await;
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
        let find_leader = async {
            loop {
                if let Some((id, _)) = self.nodes.iter().find(|(_, node)| node.index.replica().is_leader()) {
                    return *id;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };

        tokio::time::timeout(TIMEOUT, find_leader).await.expect("there is a leader in time")
    }

    /// Runs a command through a node, with a timestamp from that node's clock, and retries until the outcome is known.
    pub async fn run(&self, node: u64, request_id: Option<u128>, command: Command) -> Outcome {
        let node = &self.nodes[&node];
        let request_id = request_id.map(RequestId);
        let retry_deadline = deadline();
        loop {
            let envelope =
                CommandEnvelope { request_id, ..CommandEnvelope::new(node.env.clock.wall_time(), command.clone()) };

            match node.index.submit(envelope, retry_deadline).await {
                Ok(outcome) => return outcome,
                Err(SubmitError::NotExecuted(error)) => assert!(now() < retry_deadline, "{error}"),
                // If the leader dies during the request, the outcome is unknown. A retry is safe if the command has a
                // request id.
                Err(SubmitError::OutcomeUnknown(error)) if request_id.is_some() => {
                    assert!(now() < retry_deadline, "{error}")
                }
                Err(error) => panic!("{error}"),
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns a command that puts an inline object of `len` bytes.
pub async fn build_put_command(
    cluster: &Cluster,
    bucket: BucketId,
    key: &str,
    etag_byte: u8,
    len: u64,
    condition: WriteCondition,
) -> Command {
    let lease = cluster.nodes[&1].index.lease_blob_id(deadline()).await.expect("an upload epoch can be opened");
    let body = vec![etag_byte; usize::try_from(len).expect("small")];
    let put = testing::build_put(bucket, key, etag_byte, len, Layout::Inline(lease.blob()), Some(body.into()));
    Command::PutObject(PutObject { condition, ..put })
}
