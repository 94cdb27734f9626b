//! Tests of followers that catch up from a checkpoint while writes continue.

use crate::{
    cluster::{Cluster, PINNED_ENTRIES_MAX, StoppedNode, deadline, read_value},
    guarantees::{dir_size_bytes, is_log_purged, write_key_batches},
};
use axum::{
    body::{Body, to_bytes},
    extract::Request,
    middleware::{Next, from_fn},
    response::{IntoResponse as _, Response},
};
use bulkhead_model::NodeId;
use http::StatusCode;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};
use tokio::sync::Semaphore;

const MIB: u64 = 1 << 20;
const CHECKPOINT_PATH: &str = "/raft/checkpoint";

/// A link to a follower that can interrupt checkpoint transfers and throttle appends.
struct FaultyLink {
    /// Checkpoint calls fail once this many bytes have been delivered.
    break_after_bytes: AtomicU64,
    delivered_bytes: AtomicU64,
    checkpoint_calls: AtomicU64,
    /// Each append request of more than 1,000 bytes consumes one permit, and waits if there is none.
    append_permits: Semaphore,
}

impl FaultyLink {
    fn attach_to_new_nodes(cluster: &mut Cluster, break_after_bytes: u64, append_permits: usize) -> Arc<Self> {
        let append_permits = Semaphore::new(append_permits);
        let link = Arc::new(Self {
            break_after_bytes: break_after_bytes.into(),
            delivered_bytes: 0.into(),
            checkpoint_calls: 0.into(),
            append_permits,
        });

        let shared_link = Arc::clone(&link);
        cluster.wrap_peer_api = Box::new(move |api| {
            let link = Arc::clone(&shared_link);
            api.layer(from_fn(move |request, next| Arc::clone(&link).forward(request, next)))
        });
        link
    }

    fn is_broken(&self) -> bool {
        self.delivered_bytes.load(Relaxed) >= self.break_after_bytes.load(Relaxed)
    }

    /// Passes a request to the follower, with the link's faults. Each checkpoint call is delivered twice, as if its
    /// first reply had been lost.
    async fn forward(self: Arc<Self>, request: Request, next: Next) -> Response {
        let (parts, body) = request.into_parts();
        let Ok(body) = to_bytes(body, usize::MAX).await else { return StatusCode::BAD_REQUEST.into_response() };
        let request = || Request::from_parts(parts.clone(), Body::from(body.clone()));
        if parts.uri.path() == CHECKPOINT_PATH {
            self.checkpoint_calls.fetch_add(1, Relaxed);
            if self.is_broken() {
                return StatusCode::BAD_GATEWAY.into_response();
            }
            next.clone().run(request()).await;
            self.delivered_bytes.fetch_add(body.len() as u64, Relaxed);
        } else if parts.uri.path() == "/raft/append" && body.len() > 1_000 {
            self.append_permits.acquire().await.expect("never closed").forget();
        }

        next.run(request()).await
    }
}

/// Returns a cluster that takes a checkpoint after each MiB of log, the id of its leader, and a stopped follower.
async fn cluster_with_stopped_follower() -> (Cluster, u64, StoppedNode) {
    let mut cluster = Cluster::start_three_node_group(MIB).await;
    let leader = cluster.leader().await.0;
    let stopped = cluster.kill(NodeId(leader % 3 + 1)).await;
    (cluster, leader, stopped)
}

/// Writes 25 MiB and waits until the leader has purged its log.
async fn write_until_purged(cluster: &Cluster, leader: u64, prefix: &str) {
    write_key_batches(cluster.node(leader), prefix, 20, &"x".repeat(16 << 10)).await;
    cluster.wait_until("the log is purged", |cluster| is_log_purged(cluster.node(leader))).await;
}

async fn assert_caught_up(cluster: &Cluster, node: u64, prefix: &str) {
    let view = cluster.node(node).replica.linearizable_view(deadline()).await.expect("a view");
    assert!((0..20).all(|round| read_value(&view, &format!("{prefix}{round}-79")).is_some()));
    assert!(cluster.node(node).dir.path().join("state/g-0000000002").exists(), "exactly one checkpoint is installed");
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_transfer_resumes_while_writes_continue() {
    let (mut cluster, leader, stopped) = cluster_with_stopped_follower().await;
    write_until_purged(&cluster, leader, "before-").await;
    let link = FaultyLink::attach_to_new_nodes(&mut cluster, 10 * MIB, Semaphore::MAX_PERMITS);
    let follower = cluster.start_node(stopped).await;
    cluster.wait_until("the connection breaks", |_| link.is_broken()).await;
    let stopped = cluster.kill(NodeId(follower)).await;
    write_until_purged(&cluster, leader, "meanwhile-").await;

    link.break_after_bytes.store(u64::MAX, Relaxed);
    cluster.start_node(stopped).await;
    assert_caught_up(&cluster, follower, "before-").await;
    assert_caught_up(&cluster, follower, "meanwhile-").await;

    let delivered_bytes = link.delivered_bytes.load(Relaxed);
    assert!(delivered_bytes < 30 * MIB, "{delivered_bytes} bytes were sent for a checkpoint of 25 MiB");
    cluster
        .wait_until("the files are deleted", |cluster| dir_size_bytes(cluster.node(follower), "incoming") == 0)
        .await;

    cluster.wait_until("the log is released", |cluster| dir_size_bytes(cluster.node(leader), "log") < 16 * MIB).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_slower_than_the_writes_does_not_pin_the_log() {
    let (mut cluster, leader, stopped) = cluster_with_stopped_follower().await;
    let link = FaultyLink::attach_to_new_nodes(&mut cluster, 0, 0);
    let follower = cluster.start_node(stopped).await;
    cluster.node(follower).replica.linearizable_view(deadline()).await.expect("a view");

    // An append request has at most 1,024 entries, and each iteration writes 2,080 but allows only one request. So the
    // follower falls behind by over 1,000 entries each time.
    for _ in 0..3 * PINNED_ENTRIES_MAX / 1_000 {
        write_key_batches(cluster.node(leader), "", 26, &"x".repeat(1 << 10)).await;
        link.append_permits.add_permits(1);
        if link.checkpoint_calls.load(Relaxed) > 0 {
            break;
        }
    }

    link.append_permits.add_permits(1_000);
    cluster.wait_until("the follower needs a checkpoint", |_| link.checkpoint_calls.load(Relaxed) > 0).await;
    cluster.stop().await;
}
