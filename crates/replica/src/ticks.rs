//! Sends the leader's heartbeats, and runs openraft's ticker only while an election may become due.
//!
//! The ticker wakes a node 25 times a second, which costs more than anything else that an idle node does. It is enabled
//! before the earliest possible election timeout, so elections start at the same time as if it ran continuously.

use crate::{
    limits::{ELECTION_MIN, HEARTBEAT},
    types::{Raft, TypeConfig},
};
use bulkhead_service::env::Clock;
use openraft::{Instant as _, async_runtime::watch::WatchReceiver, errors::Fatal};
use std::{convert::Infallible, time::Duration};
use tokio_util::sync::CancellationToken;

/// Runs until `stop` is cancelled or consensus ends.
pub(crate) async fn run(raft: Raft, clock: Clock, stop: CancellationToken) {
    if let Some(Err(error)) = stop.run_until_cancelled(repeat(&raft, &clock)).await {
        tracing::debug!(%error, "no more heartbeats are sent: consensus has stopped");
    }
    // Consensus can outlive this task during a shutdown.
    raft.runtime_config().tick(true);
}

async fn repeat(raft: &Raft, clock: &Clock) -> Result<Infallible, Fatal<TypeConfig>> {
    loop {
        let pause = clock.pause(HEARTBEAT);
        let until_next_check = pause.deadline().saturating_duration_since(clock.now());
        let leads = raft.metrics().borrow_watched().state.is_leader();
        let needs_ticks = if leads {
            raft.trigger().heartbeat().await?;
            false
        } else {
            leader_silence(raft).await?.is_none_or(|silence| silence + until_next_check >= ELECTION_MIN)
        };
        raft.runtime_config().tick(needs_ticks);
        pause.await;
    }
}

/// The time since this node last heard from its leader, or `None` if it follows no other node.
async fn leader_silence(raft: &Raft) -> Result<Option<Duration>, Fatal<TypeConfig>> {
    let (vote, heard) = raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified())).await?;
    let follows = vote.is_committed() && vote.leader_id.node_id != *raft.node_id();
    Ok(heard.filter(|_| follows).map(|heard| heard.elapsed()))
}
