//! Proposes commands, here or through the leader, and says what is known of one that failed.
//!
//! Invariant: [`ProposeError::NotExecuted`] is returned only if no log can hold the command: it was not sent, or the node that received it did not append it.
//! Every other failure is [`ProposeError::Unknown`].

use crate::{
    handle::ProposeError,
    limits::{DEPOSED_GRACE, DEPOSED_RESPONSE_MAX, LEADER_PAUSE, PROPOSALS_MAX},
    network::{CallError, Peers, ProposeAnswer, path},
    quorum::{NO_QUORUM, Quorum},
    types::{Command, Peer, Raft},
    version::Gate,
};
use bulkhead_service::{Env, client};
use bytes::Bytes;
use openraft::{
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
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
    This,
    Other(u64, Peer),
    Unknown,
}

/// Finds the leader.
pub(crate) fn leader(raft: &Raft, node: u64) -> Leader {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    match metrics.current_leader {
        Some(id) if id == node => Leader::This,
        Some(id) => match metrics.membership_config.membership().get_node(&id) {
            Some(peer) => Leader::Other(id, peer.clone()),
            None => Leader::Unknown,
        },
        None => Leader::Unknown,
    }
}

/// Operations that only the leader can do.
#[derive(Clone)]
pub(crate) struct Leading {
    pub raft: Raft,
    pub env: Env,
    pub gate: Gate,
}

impl Leading {
    /// Appends, commits and applies a command, if this node leads. Refuses formats that not every member reads, in forwarded commands too.
    pub async fn propose(&self, command: Bytes, deadline: Instant) -> Result<Bytes, ProposeError> {
        if let Some(why) = self.gate.refusal(&command) {
            return Err(ProposeError::NotExecuted(why));
        }
        let write = self.raft.client_write(Command(command));
        match time::timeout_at(deadline, write).await {
            Ok(Ok(done)) => Ok(done.data.0),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(ProposeError::NotExecuted(format!("this node is not the leader: {to}")))
            }
            Ok(Err(error)) => Err(ProposeError::Unknown(error.to_string())),
            Err(_) => Err(ProposeError::Unknown("not committed and applied within the deadline".into())),
        }
    }

    /// As [`Leading::propose`], for a command that a peer forwarded.
    pub async fn answer(&self, command: Bytes, patience: Duration) -> ProposeAnswer {
        match self.propose(command, self.env.clock.now() + patience).await {
            Ok(outcome) => ProposeAnswer::Outcome(outcome),
            Err(ProposeError::NotExecuted(why)) => ProposeAnswer::NotExecuted(why),
            Err(ProposeError::Unknown(why)) => ProposeAnswer::Unknown(why),
            Err(error @ ProposeError::TooLarge { .. }) => ProposeAnswer::NotExecuted(error.to_string()),
        }
    }
}

/// Proposes from any node.
pub(crate) struct Proposals {
    pub node: u64,
    pub leading: Leading,
    pub peers: Peers,
    pub quorum: Arc<Quorum>,
    /// Which of the followers is asked to confirm this leader's reads.
    pub followers_turn: AtomicUsize,
    slots: Arc<Semaphore>,
}

impl Proposals {
    pub fn new(node: u64, leading: Leading, peers: Peers, quorum: Arc<Quorum>) -> Self {
        let slots = Arc::new(Semaphore::new(PROPOSALS_MAX));
        Self { node, leading, peers, quorum, followers_turn: AtomicUsize::new(0), slots }
    }

    /// Proposes a command and returns its outcome. Retries until the deadline while no leader is known, or if the leader certainly did not append the
    /// command: that is safe, and an election ends before most deadlines. Fails at once if the quorum is lost, because no leader can be elected.
    pub async fn propose(&self, command: Bytes, deadline: Instant) -> Result<Bytes, ProposeError> {
        let Ok(_slot) = self.slots.try_acquire() else {
            return Err(ProposeError::NotExecuted(format!("this node has {PROPOSALS_MAX} proposals in flight")));
        };
        let mut lost = pin!(self.quorum.lost());
        loop {
            if self.quorum.is_lost() {
                return Err(ProposeError::NotExecuted(NO_QUORUM.into()));
            }
            let outcome = tokio::select! {
                biased;
                outcome = self.attempt(command.clone(), deadline) => outcome,
                // The command may be in a log already, and be committed when the other nodes are back.
                () = lost.as_mut() => return Err(ProposeError::Unknown(NO_QUORUM.into())),
            };
            match outcome {
                Err(ProposeError::NotExecuted(_)) if self.env().clock.now() < deadline => tokio::select! {
                    biased;
                    () = lost.as_mut() => return Err(ProposeError::NotExecuted(NO_QUORUM.into())),
                    () = self.leader_change(deadline) => {}
                },
                Ok(_) | Err(_) => return outcome,
            }
        }
    }

    /// Proposes once, to the leader that this node knows.
    async fn attempt(&self, command: Bytes, deadline: Instant) -> Result<Bytes, ProposeError> {
        match leader(&self.leading.raft, self.node) {
            Leader::This => self.leading.propose(command, deadline).await,
            Leader::Other(id, peer) => self.forward(id, &peer, command, deadline).await,
            Leader::Unknown => Err(ProposeError::NotExecuted("no leader is known".into())),
        }
    }

    /// Waits for a change of the leader, at most [`LEADER_PAUSE`].
    pub async fn leader_change(&self, deadline: Instant) {
        let mut news = self.leading.raft.server_metrics();
        // Marks the current value as seen. Otherwise `changed` returns at once, and the caller spins.
        drop(news.borrow_and_update());
        let until = deadline.min(self.env().clock.now() + LEADER_PAUSE);
        if let Ok(Err(_stopped)) = time::timeout_at(until, news.changed()).await {
            time::sleep_until(until).await;
        }
    }

    /// Resolves [`DEPOSED_GRACE`] after a node other than `id` has become the leader. Without it, requests would wait for a hung leader until their deadline.
    pub async fn deposed(&self, id: u64) {
        let mut news = self.leading.raft.server_metrics();
        loop {
            let leader = news.borrow_and_update().current_leader;
            if leader.is_some_and(|leader| leader != id) {
                return time::sleep(DEPOSED_GRACE).await;
            }
            if news.changed().await.is_err() {
                // Consensus has stopped. The caller still waits for the response.
                return std::future::pending().await;
            }
        }
    }

    fn env(&self) -> &Env {
        &self.leading.env
    }

    async fn forward(&self, id: u64, peer: &Peer, command: Bytes, deadline: Instant) -> Result<Bytes, ProposeError> {
        let patience = deadline.saturating_duration_since(self.env().clock.now());
        if patience.is_zero() {
            return Err(ProposeError::NotExecuted("the deadline has passed".into()));
        }
        let sent = self.peers.send::<ProposeAnswer>(id, peer, path::PROPOSE, client::full(command), patience);
        // A leader that has handed over because it is slow still reports the outcome.
        let abandoned = async {
            self.deposed(id).await;
            time::timeout(DEPOSED_RESPONSE_MAX, self.quorum.silent(id)).await
        };
        let answer = tokio::select! {
            biased;
            answer = sent => answer,
            _ = abandoned => {
                return Err(ProposeError::Unknown(format!("node {id} did not answer and is no longer the leader")));
            }
        };
        match answer {
            Ok(ProposeAnswer::Outcome(outcome)) => Ok(outcome),
            Ok(ProposeAnswer::NotExecuted(why)) => Err(ProposeError::NotExecuted(why)),
            Ok(ProposeAnswer::Unknown(why)) => Err(ProposeError::Unknown(why)),
            Err(error) => Err(explain(id, &error)),
        }
    }
}

/// Whether a command whose forwarding failed may have been executed.
fn explain(leader: u64, error: &CallError) -> ProposeError {
    let text = format!("node {leader}: {error}");
    match error {
        CallError::Transport(transport) if transport.certainly_not_sent() => ProposeError::NotExecuted(text),
        CallError::Transport(_) | CallError::Refused(_) | CallError::Wire(_) => ProposeError::Unknown(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::client::ClientError;

    #[test]
    fn only_what_was_never_sent_is_called_not_executed() {
        let not_executed = |error| matches!(explain(1, &error), ProposeError::NotExecuted(_));
        assert!(not_executed(CallError::Transport(ClientError::Unreachable("refused".into()))));
        assert!(!not_executed(CallError::Transport(ClientError::Lost("reset".into()))));
        assert!(!not_executed(CallError::Transport(ClientError::TimedOut(Duration::from_secs(1)))));
        assert!(!not_executed(CallError::Refused("503".into())));
    }
}
