//! Followers that catch up from a checkpoint while writes continue.

use crate::{
    cluster::{Cluster, Down, HELD_ENTRIES, deadline, value},
    promises::{bytes_below, is_purged, write_much},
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
const CHECKPOINT: &str = "/raft/checkpoint";

/// The connection to a follower.
struct Link {
    /// Checkpoint calls fail once this many bytes have been delivered.
    breaks_at: AtomicU64,
    delivered: AtomicU64,
    calls: AtomicU64,
    /// An append of many entries takes one permit.
    appends: Semaphore,
}

impl Link {
    fn attach(cluster: &mut Cluster, breaks_at: u64, appends: usize) -> Arc<Self> {
        let appends = Semaphore::new(appends);
        let link = Arc::new(Self { breaks_at: breaks_at.into(), delivered: 0.into(), calls: 0.into(), appends });
        let shared = Arc::clone(&link);
        cluster.wrap_api = Box::new(move |api| {
            let link = Arc::clone(&shared);
            api.layer(from_fn(move |request, next| Arc::clone(&link).carry(request, next)))
        });
        link
    }

    fn is_broken(&self) -> bool {
        self.delivered.load(Relaxed) >= self.breaks_at.load(Relaxed)
    }

    /// Delivers each checkpoint call twice, as if its first reply had been lost.
    async fn carry(self: Arc<Self>, request: Request, next: Next) -> Response {
        let (head, body) = request.into_parts();
        let Ok(body) = to_bytes(body, usize::MAX).await else { return StatusCode::BAD_REQUEST.into_response() };
        let request = || Request::from_parts(head.clone(), Body::from(body.clone()));
        if head.uri.path() == CHECKPOINT {
            self.calls.fetch_add(1, Relaxed);
            if self.is_broken() {
                return StatusCode::BAD_GATEWAY.into_response();
            }
            next.clone().run(request()).await;
            self.delivered.fetch_add(body.len() as u64, Relaxed);
        } else if head.uri.path() == "/raft/append" && body.len() > 1_000 {
            self.appends.acquire().await.expect("never closed").forget();
        }
        next.run(request()).await
    }
}

/// A group that takes a checkpoint after each MiB, its leader, and a follower that is down.
async fn one_down() -> (Cluster, u64, Down) {
    let mut cluster = Cluster::formed(MIB).await;
    let leader = cluster.leader().await.0;
    let down = cluster.kill(NodeId(leader % 3 + 1)).await;
    (cluster, leader, down)
}

/// Writes 25 MiB.
async fn write(cluster: &Cluster, leader: u64, prefix: &str) {
    write_much(cluster.node(leader), prefix, 20, &"x".repeat(16 << 10)).await;
    cluster.until("the log is purged", |cluster| is_purged(cluster.node(leader))).await;
}

async fn assert_caught_up(cluster: &Cluster, node: u64, prefix: &str) {
    let view = cluster.node(node).replica.view(deadline()).await.expect("a view");
    assert!((0..20).all(|round| value(&view, &format!("{prefix}{round}-79")).is_some()));
    assert!(cluster.node(node).dir.path().join("state/g-0000000002").exists(), "exactly one checkpoint is installed");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_transfer_resumes_while_writes_continue() {
    let (mut cluster, leader, down) = one_down().await;
    write(&cluster, leader, "before-").await;
    let link = Link::attach(&mut cluster, 10 * MIB, Semaphore::MAX_PERMITS);
    let follower = cluster.start(down).await;
    cluster.until("the connection breaks", |_| link.is_broken()).await;
    let down = cluster.kill(NodeId(follower)).await;
    write(&cluster, leader, "meanwhile-").await;

    link.breaks_at.store(u64::MAX, Relaxed);
    cluster.start(down).await;
    assert_caught_up(&cluster, follower, "before-").await;
    assert_caught_up(&cluster, follower, "meanwhile-").await;
    let delivered = link.delivered.load(Relaxed);
    assert!(delivered < 30 * MIB, "{delivered} bytes were sent for a checkpoint of 25 MiB");
    cluster.until("the files are deleted", |cluster| bytes_below(cluster.node(follower), "incoming") == 0).await;
    cluster.until("the log is released", |cluster| bytes_below(cluster.node(leader), "log") < 16 * MIB).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_build_gets_the_checkpoint_in_one_request() {
    async fn older(request: Request, next: Next) -> Response {
        if request.uri().path() == CHECKPOINT { StatusCode::NOT_FOUND.into_response() } else { next.run(request).await }
    }
    let (mut cluster, leader, down) = one_down().await;
    write(&cluster, leader, "").await;
    cluster.wrap_api = Box::new(|api| api.layer(from_fn(older)));
    let follower = cluster.start(down).await;
    assert_caught_up(&cluster, follower, "").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_slower_than_the_writes_does_not_keep_the_log() {
    let (mut cluster, leader, down) = one_down().await;
    let link = Link::attach(&mut cluster, 0, 0);
    let follower = cluster.start(down).await;
    cluster.node(follower).replica.view(deadline()).await.expect("a view");
    // An append has at most 1,024 entries, so the follower falls behind by over 1,000 in each round.
    for _ in 0..3 * HELD_ENTRIES / 1_000 {
        write_much(cluster.node(leader), "", 26, &"x".repeat(1 << 10)).await;
        link.appends.add_permits(1);
        if link.calls.load(Relaxed) > 0 {
            break;
        }
    }
    link.appends.add_permits(1_000);
    cluster.until("the follower needs a checkpoint", |_| link.calls.load(Relaxed) > 0).await;
    cluster.stop().await;
}
