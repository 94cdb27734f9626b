//! Sends a chunk to all its replicas at once and acknowledges it when two copies are durable. The third copy continues in the background.
//!
//! A peer that recently did not answer is used only when the others cannot make two copies. Missing copies are noted for repair.
//!
//! If two replicas are down, another node in one of their AZs stores the second copy. The census frees that copy once
//! all replicas have the chunk.

use crate::{
    NodeError, PutError,
    pace::Class,
    payload::Chunk,
    replicate::{COPIES_NEEDED, Shared},
};
use bulkhead_cell_limits::THIRD_COPY_TIMEOUT;
use bulkhead_model::{NodeId, api::cell::Member};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::{collections::VecDeque, sync::Arc};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument as _;

/// The copies of one chunk that are being made.
struct Round {
    shared: Arc<Shared>,
    chunk: Chunk,
    deadline: Instant,
    running: FuturesUnordered<BoxFuture<'static, (NodeId, Result<(), NodeError>)>>,
    /// Nodes of the running copies.
    pending: Vec<NodeId>,
    /// Suspect replicas that were not asked yet.
    waiting: VecDeque<Member>,
    /// All nodes that were asked.
    asked: Vec<Member>,
    durable: usize,
    failed: Vec<(NodeId, NodeError)>,
}

/// Stores a chunk on [`COPIES_NEEDED`] of its replicas.
///
/// # Errors
/// See [`PutError`].
pub(super) fn put(shared: &Arc<Shared>, chunk: Chunk, deadline: Instant) -> BoxFuture<'_, Result<(), PutError>> {
    Box::pin(async move {
        let mut round = Round::begin(shared, chunk, deadline);
        match timeout_at(deadline, round.until_durable()).await {
            Ok(Ok(())) => {
                round.leave().await;
                Ok(())
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(PutError::Deadline),
        }
    })
}

impl Round {
    fn begin(shared: &Arc<Shared>, chunk: Chunk, deadline: Instant) -> Self {
        let now = shared.env.clock.now();
        let replicas = shared.replicas(chunk.id);
        let (suspect, trusted): (Vec<_>, Vec<_>) =
            replicas.into_iter().partition(|member| shared.breakers.is_suspect(member.node, now));
        let mut round = Self {
            shared: Arc::clone(shared),
            chunk,
            deadline,
            running: FuturesUnordered::new(),
            pending: Vec::new(),
            waiting: suspect.into(),
            asked: Vec::new(),
            durable: 0,
            failed: Vec::new(),
        };
        trusted.into_iter().for_each(|member| round.start(member));
        round
    }

    fn start(&mut self, member: Member) {
        let shared = Arc::clone(&self.shared);
        let chunk = self.chunk.clone();
        let deadline = self.deadline;
        let span = tracing::info_span!("chunk_copy", chunk = %chunk.id, node = %member.node);
        self.pending.push(member.node);
        self.asked.push(member.clone());
        let copy = async move { (member.node, shared.copy_to(&member, &chunk, Class::Foreground, deadline).await) };
        self.running.push(copy.instrument(span).boxed());
    }

    /// Returns once enough copies are durable, or can no longer become so.
    async fn until_durable(&mut self) -> Result<(), PutError> {
        // Only a simulation has cells of one node, because they run faster.
        let is_alone = self.shared.env.tasks.simulated().is_some() && self.shared.replicas(self.chunk.id).len() == 1;
        let needed = if is_alone { 1 } else { COPIES_NEEDED };
        while self.durable < needed {
            while self.durable + self.running.len() < needed
                && let Some(member) = self.next_target()
            {
                self.start(member);
            }
            if self.durable + self.running.len() < needed {
                return Err(refusal(self.durable, &self.failed));
            }
            if let Some((node, outcome)) = self.running.next().await {
                self.ended(node, outcome);
            }
        }
        Ok(())
    }

    /// Chooses a node in an AZ that has no durable or running copy. Nodes that recently failed come last.
    fn next_target(&mut self) -> Option<Member> {
        // A full node is not substituted, because repair could not bring the chunk to it later.
        let is_down = |asked: &Member| {
            self.failed.iter().any(|(node, error)| {
                *node == asked.node && !matches!(error, NodeError::Full | NodeError::Conflict | NodeError::Size { .. })
            })
        };
        let is_eligible = |member: &Member| {
            self.asked.iter().filter(|asked| asked.az == member.az).all(|asked| asked != member && is_down(asked))
        };

        let now = self.shared.env.clock.now();
        let candidates = self.waiting.iter().cloned().chain(self.shared.substitutes(self.chunk.id));
        let target =
            candidates.filter(is_eligible).min_by_key(|member| self.shared.breakers.is_suspect(member.node, now))?;
        self.waiting.retain(|member| *member != target);
        Some(target)
    }

    fn ended(&mut self, node: NodeId, outcome: Result<(), NodeError>) {
        self.pending.retain(|pending| *pending != node);
        match outcome {
            Ok(()) => self.durable += 1,
            Err(error) => {
                metrics::counter!("bulkhead_chunk_copies_failed_total").increment(1);
                tracing::debug!(chunk = %self.chunk.id, %node, %error, "a copy failed");
                self.failed.push((node, error));
            }
        }
    }

    /// After the chunk is durable: notes missing copies for repair, and lets a copy that is still running continue.
    async fn leave(mut self) {
        for (node, _) in &self.failed {
            self.shared.lacks(self.chunk.id, *node);
        }
        for member in &self.waiting {
            self.shared.lacks(self.chunk.id, member.node);
        }
        self.failed.clear();
        if self.running.is_empty() {
            return;
        }
        let bytes = u32::try_from(self.chunk.payload.data().len()).expect("the store checked the chunk's size");
        let room = Arc::clone(&self.shared.third_copies).acquire_many_owned(bytes);
        tokio::select! {
            biased;
            Some((node, outcome)) = self.running.next() => self.settle(node, outcome),
            room = timeout(THIRD_COPY_TIMEOUT, room) => match room {
                Ok(Ok(room)) => {
                    let tasks = self.shared.env.tasks.clone();
                    let span = tracing::Span::current();
                    let rest = async move {
                        self.finish().await;
                        drop(room);
                    };
                    tasks.spawn("third-copy", rest.instrument(span));
                }
                Ok(Err(_)) | Err(_) => self.give_up(),
            },
        }
    }

    async fn finish(&mut self) {
        while let Some((node, outcome)) = self.running.next().await {
            self.settle(node, outcome);
        }
    }

    fn settle(&mut self, node: NodeId, outcome: Result<(), NodeError>) {
        let failed = outcome.is_err();
        self.ended(node, outcome);
        if failed {
            self.shared.lacks(self.chunk.id, node);
        }
    }

    /// The third copy found no room to continue, so its node is too slow. Dropping its future cancels it.
    fn give_up(&self) {
        metrics::counter!("bulkhead_chunk_third_copies_given_up_total").increment(1);
        for node in &self.pending {
            tracing::debug!(chunk = %self.chunk.id, %node, "a third copy was too slow");
            self.shared.breakers.failed(*node, self.shared.env.clock.now());
            self.shared.lacks(self.chunk.id, *node);
        }
    }
}

/// The error for a chunk with too few copies.
fn refusal(durable: usize, failed: &[(NodeId, NodeError)]) -> PutError {
    let any = |wanted: fn(&NodeError) -> bool| failed.iter().any(|(_, error)| wanted(error));
    let all = |wanted: fn(&NodeError) -> bool| failed.iter().all(|(_, error)| wanted(error));
    if any(|error| matches!(error, NodeError::Conflict)) {
        return PutError::Conflict;
    }
    if !failed.is_empty() && all(|error| matches!(error, NodeError::Full)) {
        return PutError::DiskFull;
    }
    if !failed.is_empty() && all(|error| matches!(error, NodeError::Deadline)) {
        return PutError::Deadline;
    }
    let why = failed.iter().map(|(node, error)| format!("node {node}: {error}")).collect::<Vec<_>>().join("; ");
    let why = if why.is_empty() { "the cell has too few nodes".to_owned() } else { why };
    PutError::NotEnoughReplicas { durable, needed: COPIES_NEEDED, why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_what_the_caller_can_do_about_it() {
        let unreachable = NodeError::Unreachable("refused".into());
        let full = NodeError::Full;
        let disk_full = |failed: &[NodeError]| {
            let failed: Vec<_> = failed.iter().cloned().map(|error| (NodeId(1), error)).collect();
            refusal(0, &failed)
        };
        assert_eq!(disk_full(&[full.clone(), full.clone()]), PutError::DiskFull);
        assert!(matches!(disk_full(&[full, unreachable]), PutError::NotEnoughReplicas { .. }));
        assert_eq!(disk_full(&[NodeError::Deadline, NodeError::Deadline]), PutError::Deadline);
        assert_eq!(disk_full(&[NodeError::Conflict]), PutError::Conflict);
        assert!(matches!(disk_full(&[]), PutError::NotEnoughReplicas { .. }));
    }
}
