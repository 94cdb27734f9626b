//! Proposes commands, locally or through the leader, and reports whether a failed command may have been executed.
//!
//! Invariant: [`ProposeError::NotExecuted`] is returned only if no log can hold the command: it was not sent, or the
//! node that received it did not append it. Every other failure is [`ProposeError::OutcomeUnknown`].

use crate::{
    format_version::FormatGate,
    handle::ProposeError,
    limits::{LEADER_RETRY_DELAY, OLD_LEADER_IN_FLIGHT_WAIT, OLD_LEADER_RESPONSE_TIMEOUT, PROPOSALS_IN_FLIGHT_MAX},
    network::{CallError, PeerRpc, ProposeResponse, path},
    quorum::{NO_QUORUM_MESSAGE, QuorumTracker},
    read_leases::{GrantedLeases, HeldLeases, LeaseError},
    types::{Command, Peer, Raft},
};
use bulkhead_service::{Env, client};
use bytes::Bytes;
use futures::StreamExt as _;
use openraft::{
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, Fatal},
    raft::WriteOption,
};
use std::{
    pin::pin,
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};
use tokio::time::Instant;
use tokio::{sync::Semaphore, time};

/// The leader, as far as this node knows.
pub(crate) enum Leader {
    ThisNode,
    Other(u64, Peer),
    Unknown,
}

/// Returns the current leader as seen by `node`.
pub(crate) fn current_leader(raft: &Raft, node: u64) -> Leader {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    match metrics.current_leader {
        Some(id) if id == node => Leader::ThisNode,
        Some(id) => match metrics.membership_config.membership().get_node(&id) {
            Some(peer) => Leader::Other(id, peer.clone()),
            None => Leader::Unknown,
        },
        None => Leader::Unknown,
    }
}

/// Operations that only the leader can do.
#[derive(Clone)]
pub(crate) struct LeaderOps {
    pub raft: Raft,
    pub env: Env,
    pub format_gate: FormatGate,
    pub peer_rpc: PeerRpc,
    pub granted_leases: Arc<GrantedLeases>,
    pub held_leases: Arc<HeldLeases>,
}

impl LeaderOps {
    /// Appends, commits and applies a command, if this node is the leader. Rejects a command in a format that some
    /// member cannot read, even if a peer forwarded it.
    pub async fn propose(&self, command: Bytes, deadline: Instant) -> Result<Bytes, ProposeError> {
        if let Some(reason) = self.format_gate.rejection_reason(&command) {
            return Err(ProposeError::NotExecuted(reason));
        }

        let scope = self.format_gate.machine.write_scope(&command);
        let running_write = time::timeout_at(deadline, self.begin_write(scope)).await;
        let running_write = running_write
            .unwrap_or(Err(LeaseError::RevocationTimedOut))
            .map_err(|error| ProposeError::NotExecuted(error.to_string()))?;

        let write = async {
            let option = WriteOption::expect_leader(running_write.vote.leader_id);
            let mut results = self.raft.client_write_many([Command(command)], option).await?;
            results.next().await.unwrap_or(Err(Fatal::Stopped))
        };
        match time::timeout_at(deadline, write).await {
            Ok(Ok(Ok(applied))) => Ok(applied.response.0),
            Ok(Ok(Err(ClientWriteError::ForwardToLeader(to)))) => {
                Err(ProposeError::NotExecuted(format!("this node is not the leader: {to}")))
            }
            Ok(Ok(Err(error))) => Err(ProposeError::OutcomeUnknown(error.to_string())),
            Ok(Err(stopped)) => Err(ProposeError::OutcomeUnknown(stopped.to_string())),
            Err(_) => Err(ProposeError::OutcomeUnknown("not committed and applied within the deadline".into())),
        }
    }

    /// Like [`LeaderOps::propose`], but for a command that a peer forwarded.
    pub async fn propose_forwarded(&self, command: Bytes, timeout: Duration) -> ProposeResponse {
        match self.propose(command, self.env.clock.now() + timeout).await {
            Ok(outcome) => ProposeResponse::Outcome(outcome),
            Err(ProposeError::NotExecuted(reason)) => ProposeResponse::NotExecuted(reason),
            Err(ProposeError::OutcomeUnknown(reason)) => ProposeResponse::OutcomeUnknown(reason),
            Err(error @ ProposeError::TooLarge { .. }) => ProposeResponse::NotExecuted(error.to_string()),
        }
    }
}

/// Proposes commands on any node, and forwards them to the leader if necessary.
pub(crate) struct Proposer {
    pub node_id: u64,
    pub leader_ops: LeaderOps,
    pub peer_rpc: PeerRpc,
    pub quorum_tracker: Arc<QuorumTracker>,
    /// A rotating index that selects which follower this leader asks to confirm its leadership for a read.
    pub next_follower_index: AtomicUsize,
    in_flight_permits: Arc<Semaphore>,
}

impl Proposer {
    pub fn new(node: u64, leader_ops: LeaderOps, peer_rpc: PeerRpc, quorum_tracker: Arc<QuorumTracker>) -> Self {
        let in_flight_permits = Arc::new(Semaphore::new(PROPOSALS_IN_FLIGHT_MAX));
        Self {
            node_id: node,
            leader_ops,
            peer_rpc,
            quorum_tracker,
            next_follower_index: AtomicUsize::new(0),
            in_flight_permits,
        }
    }

    /// Proposes a command and returns its outcome. Retries until the deadline while no leader is known, or if the
    /// leader certainly did not append the command. Such a retry is safe, and an election usually ends before the
    /// deadline. Fails at once if the quorum is lost, because no leader can be elected.
    pub async fn propose(&self, command: Bytes, deadline: Instant) -> Result<Bytes, ProposeError> {
        let Ok(_permit) = self.in_flight_permits.try_acquire() else {
            return Err(ProposeError::NotExecuted(format!(
                "this node has {PROPOSALS_IN_FLIGHT_MAX} proposals in flight"
            )));
        };
        let mut quorum_lost = pin!(self.quorum_tracker.wait_until_lost());
        loop {
            if self.quorum_tracker.is_lost() {
                return Err(ProposeError::NotExecuted(NO_QUORUM_MESSAGE.into()));
            }

            let outcome = tokio::select! {
                biased;
                outcome = self.propose_once(command.clone(), deadline) => outcome,
                // The outcome is unknown: the command may already be in a log, and may be committed when the other
                // nodes return.
                () = quorum_lost.as_mut() => return Err(ProposeError::OutcomeUnknown(NO_QUORUM_MESSAGE.into())),
            };

            match outcome {
                Err(ProposeError::NotExecuted(_)) if self.env().clock.now() < deadline => tokio::select! {
                    biased;
                    () = quorum_lost.as_mut() => return Err(ProposeError::NotExecuted(NO_QUORUM_MESSAGE.into())),
                    () = self.wait_for_leader_change(deadline) => {}
                },
                Ok(_) | Err(_) => return outcome,
            }
        }
    }

    /// Proposes once, to the leader that this node knows.
    async fn propose_once(&self, command: Bytes, deadline: Instant) -> Result<Bytes, ProposeError> {
        match current_leader(&self.leader_ops.raft, self.node_id) {
            Leader::ThisNode => self.leader_ops.propose(command, deadline).await,
            Leader::Other(id, peer) => self.forward(id, &peer, command, deadline).await,
            Leader::Unknown => Err(ProposeError::NotExecuted("no leader is known".into())),
        }
    }

    /// Waits for a change of the leader, at most [`LEADER_RETRY_DELAY`].
    pub async fn wait_for_leader_change(&self, deadline: Instant) {
        let mut server_metrics = self.leader_ops.raft.server_metrics();
        // Marks the current value as seen. Otherwise `changed` returns at once, and the caller spins.
        drop(server_metrics.borrow_and_update());
        let wake_at = deadline.min(self.env().clock.now() + LEADER_RETRY_DELAY);
        if let Ok(Err(_stopped)) = time::timeout_at(wake_at, server_metrics.changed()).await {
            time::sleep_until(wake_at).await;
        }
    }

    /// Resolves [`OLD_LEADER_IN_FLIGHT_WAIT`] after a node other than `id` has become the leader. Without this,
    /// requests would wait for a hung leader until their deadline.
    pub async fn wait_until_leader_replaced(&self, id: u64) {
        let mut server_metrics = self.leader_ops.raft.server_metrics();
        loop {
            let leader = server_metrics.borrow_and_update().current_leader;
            if leader.is_some_and(|leader| leader != id) {
                return time::sleep(OLD_LEADER_IN_FLIGHT_WAIT).await;
            }

            if server_metrics.changed().await.is_err() {
                // Consensus has stopped, so no new leader will be reported. Never resolve, so that the caller keeps
                // waiting for its response.
                return std::future::pending().await;
            }
        }
    }

    fn env(&self) -> &Env {
        &self.leader_ops.env
    }

    async fn forward(&self, id: u64, peer: &Peer, command: Bytes, deadline: Instant) -> Result<Bytes, ProposeError> {
        let remaining = deadline.saturating_duration_since(self.env().clock.now());
        if remaining.is_zero() {
            return Err(ProposeError::NotExecuted("the deadline has passed".into()));
        }

        let request =
            self.peer_rpc.send_body::<ProposeResponse>(id, peer, path::PROPOSE, client::full_body(command), remaining);
        // Keep waiting for the former leader while it responds to latency probes. If it only transferred leadership
        // because it is slow, it will still report the outcome.
        let leader_unresponsive = async {
            self.wait_until_leader_replaced(id).await;
            time::timeout(OLD_LEADER_RESPONSE_TIMEOUT, self.quorum_tracker.wait_until_unresponsive(id)).await
        };

        let response = tokio::select! {
            biased;
            response = request => response,
            _ = leader_unresponsive => {
                return Err(ProposeError::OutcomeUnknown(format!("node {id} did not answer and is no longer the \
                    leader")));
            }
        };

        match response {
            Ok(ProposeResponse::Outcome(outcome)) => Ok(outcome),
            Ok(ProposeResponse::NotExecuted(reason)) => Err(ProposeError::NotExecuted(reason)),
            Ok(ProposeResponse::OutcomeUnknown(reason)) => Err(ProposeError::OutcomeUnknown(reason)),
            Err(error) => Err(classify_forward_error(id, &error)),
        }
    }
}

/// Returns the error for a command whose forwarding failed, which depends on whether it may have been executed.
fn classify_forward_error(leader: u64, error: &CallError) -> ProposeError {
    let text = format!("node {leader}: {error}");
    match error {
        CallError::Transport(transport) if transport.is_certainly_unsent() => ProposeError::NotExecuted(text),
        CallError::Transport(_) | CallError::Rejected(_) | CallError::Wire(_) => ProposeError::OutcomeUnknown(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::client::ClientError;

    #[test]
    fn only_unsent_commands_are_reported_as_not_executed() {
        let not_executed = |error| matches!(classify_forward_error(1, &error), ProposeError::NotExecuted(_));
        assert!(not_executed(CallError::Transport(ClientError::Unreachable("refused".into()))));
        assert!(!not_executed(CallError::Transport(ClientError::ConnectionLost("reset".into()))));
        assert!(!not_executed(CallError::Transport(ClientError::TimedOut(Duration::from_secs(1)))));
        assert!(!not_executed(CallError::Rejected("503".into())));
    }
}
