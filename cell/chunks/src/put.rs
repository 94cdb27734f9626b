//! Sends a chunk to all its replicas at once and acknowledges it when two copies are durable. The third copy continues
//! in the background.
//!
//! A peer that recently failed to respond is used only if the others cannot make two copies. Missing copies are queued
//! for repair.
//!
//! If two replicas are down, another node in one of their AZs stores the second copy as a substitute. The census, a job
//! that compares a node's chunks with the index, frees that copy once all replicas have the chunk.

use crate::{
    PutError, ReplicaWriteError,
    chunk_store::{ChunkStoreInner, WRITE_QUORUM},
    io_pacer::IoClass,
    payload::Chunk,
};
use bulkhead_cell_limits::THIRD_COPY_BUDGET_TIMEOUT;
use bulkhead_model::{NodeId, api::cell::Member};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument as _;

/// The state of writing one chunk to several nodes.
struct ReplicatedWrite {
    store: Arc<ChunkStoreInner>,
    chunk: Chunk,
    deadline: Instant,
    copies_in_flight: FuturesUnordered<BoxFuture<'static, (NodeId, Result<(), ReplicaWriteError>)>>,
    /// The nodes to which copies are still being written.
    nodes_in_flight: Vec<NodeId>,
    /// Replicas that were skipped so far because they recently failed to respond.
    skipped_replicas: VecDeque<Member>,
    /// All nodes to which a copy was sent.
    contacted_members: Vec<Member>,
    durable_count: usize,
    failures: Vec<(NodeId, ReplicaWriteError)>,
}

/// Stores a chunk on [`WRITE_QUORUM`] of its replicas, or on the only node of a standalone cell.
///
/// # Errors
/// See [`PutError`].
pub(super) fn put(
    store: &Arc<ChunkStoreInner>,
    chunk: Chunk,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), PutError>> {
    Box::pin(async move {
        let mut write = ReplicatedWrite::new(store, chunk, deadline);
        match timeout_at(deadline, write.wait_until_durable()).await {
            Ok(Ok(())) => {
                write.continue_in_background().await;
                Ok(())
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(PutError::DeadlineExceeded),
        }
    })
}

impl ReplicatedWrite {
    fn new(store: &Arc<ChunkStoreInner>, chunk: Chunk, deadline: Instant) -> Self {
        let now = store.env.clock.now();
        let replicas = store.replica_nodes(chunk.id);
        let (suspect_replicas, healthy_replicas): (Vec<_>, Vec<_>) =
            replicas.into_iter().partition(|member| store.circuit_breakers.is_suspect(member.node, now));
        let mut write = Self {
            store: Arc::clone(store),
            chunk,
            deadline,
            copies_in_flight: FuturesUnordered::new(),
            nodes_in_flight: Vec::new(),
            skipped_replicas: suspect_replicas.into(),
            contacted_members: Vec::new(),
            durable_count: 0,
            failures: Vec::new(),
        };

        healthy_replicas.into_iter().for_each(|member| write.start_copy(member));
        write
    }

    fn start_copy(&mut self, member: Member) {
        let store = Arc::clone(&self.store);
        let chunk = self.chunk.clone();
        let deadline = self.deadline;
        let span = tracing::info_span!("chunk_copy", chunk = %chunk.id, node = %member.node);
        self.nodes_in_flight.push(member.node);
        self.contacted_members.push(member.clone());
        let copy =
            async move { (member.node, store.write_copy_to(&member, &chunk, IoClass::Foreground, deadline).await) };
        self.copies_in_flight.push(copy.instrument(span).boxed());
    }

    /// Waits until enough copies are durable, or until that has become impossible.
    async fn wait_until_durable(&mut self) -> Result<(), PutError> {
        // Simulations also run ordinary cells with a single node, for speed. No real process can take that path.
        let is_simulated_single_node =
            self.store.env.tasks.simulated_disk_delay().is_some() && self.store.replica_nodes(self.chunk.id).len() == 1;
        let keeps_one_copy = self.store.is_standalone.load(Ordering::Relaxed) || is_simulated_single_node;
        let required_count = if keeps_one_copy { 1 } else { WRITE_QUORUM };
        while self.durable_count < required_count {
            while self.durable_count + self.copies_in_flight.len() < required_count
                && let Some(member) = self.next_fallback_node()
            {
                self.start_copy(member);
            }

            if self.durable_count + self.copies_in_flight.len() < required_count {
                return Err(put_error(self.durable_count, required_count, &self.failures));
            }
            if let Some((node, outcome)) = self.copies_in_flight.next().await {
                self.on_copy_finished(node, outcome);
            }
        }

        Ok(())
    }

    /// Chooses a skipped replica or a substitute, in an AZ that has no durable copy and no copy in flight. Nodes that
    /// recently failed come last.
    fn next_fallback_node(&mut self) -> Option<Member> {
        // Use a substitute only for a node that is down. If a node rejected the chunk, for example because it is full,
        // repair could not copy the chunk to it later either.
        let is_down = |contacted_member: &Member| {
            self.failures.iter().any(|(node, error)| {
                *node == contacted_member.node
                    && !matches!(
                        error,
                        ReplicaWriteError::DiskFull
                            | ReplicaWriteError::ContentConflict
                            | ReplicaWriteError::InvalidSize { .. }
                    )
            })
        };

        let is_eligible = |member: &Member| {
            self.contacted_members
                .iter()
                .filter(|contacted_member| contacted_member.az == member.az)
                .all(|contacted_member| contacted_member != member && is_down(contacted_member))
        };

        let now = self.store.env.clock.now();
        let candidates = self.skipped_replicas.iter().cloned().chain(self.store.substitute_nodes(self.chunk.id));
        let target = candidates
            .filter(is_eligible)
            .min_by_key(|member| self.store.circuit_breakers.is_suspect(member.node, now))?;
        self.skipped_replicas.retain(|member| *member != target);
        Some(target)
    }

    fn on_copy_finished(&mut self, node: NodeId, outcome: Result<(), ReplicaWriteError>) {
        self.nodes_in_flight.retain(|running_node| *running_node != node);
        match outcome {
            Ok(()) => self.durable_count += 1,
            Err(error) => {
                metrics::counter!("bulkhead_chunk_copies_failed_total").increment(1);
                tracing::debug!(chunk = %self.chunk.id, %node, %error, "a copy failed");
                self.failures.push((node, error));
            }
        }
    }

    /// Called once the chunk is durable. Queues missing copies for repair, and lets a copy that is still running
    /// continue in the background.
    async fn continue_in_background(mut self) {
        for (node, _) in &self.failures {
            self.store.report_missing(self.chunk.id, *node);
        }
        for member in &self.skipped_replicas {
            self.store.report_missing(self.chunk.id, member.node);
        }

        self.failures.clear();
        if self.copies_in_flight.is_empty() {
            return;
        }

        let bytes = u32::try_from(self.chunk.payload.data().len()).expect("the store checked the chunk's size");
        let permit = Arc::clone(&self.store.third_copy_memory_permits).acquire_many_owned(bytes);
        tokio::select! {
            biased;
            Some((node, outcome)) = self.copies_in_flight.next() => self.on_background_copy_finished(node, outcome),
            permit = timeout(THIRD_COPY_BUDGET_TIMEOUT, permit) => match permit {
                Ok(Ok(permit)) => {
                    let tasks = self.store.env.tasks.clone();
                    let span = tracing::Span::current();
                    let remaining_copies = async move {
                        self.wait_for_remaining_copies().await;
                        drop(permit);
                    };
                    tasks.spawn("third-copy", remaining_copies.instrument(span));
                }
                Ok(Err(_)) | Err(_) => self.abandon_third_copy(),
            },
        }
    }

    async fn wait_for_remaining_copies(&mut self) {
        while let Some((node, outcome)) = self.copies_in_flight.next().await {
            self.on_background_copy_finished(node, outcome);
        }
    }

    fn on_background_copy_finished(&mut self, node: NodeId, outcome: Result<(), ReplicaWriteError>) {
        let has_failed = outcome.is_err();
        self.on_copy_finished(node, outcome);
        if has_failed {
            self.store.report_missing(self.chunk.id, node);
        }
    }

    /// Abandons a third copy because the memory budget for background copies stayed exhausted, which means that its
    /// node is too slow. The copy is queued for repair, and is cancelled when `self` is dropped.
    fn abandon_third_copy(&self) {
        metrics::counter!("bulkhead_chunk_third_copies_given_up_total").increment(1);
        for node in &self.nodes_in_flight {
            tracing::debug!(chunk = %self.chunk.id, %node, "a third copy was too slow");
            self.store.circuit_breakers.record_failure(*node, self.store.env.clock.now());
            self.store.report_missing(self.chunk.id, *node);
        }
    }
}

/// Returns the error for a put that could not store enough copies.
fn put_error(durable_count: usize, required_count: usize, failures: &[(NodeId, ReplicaWriteError)]) -> PutError {
    let any_error = |predicate: fn(&ReplicaWriteError) -> bool| failures.iter().any(|(_, error)| predicate(error));
    let all_errors = |predicate: fn(&ReplicaWriteError) -> bool| failures.iter().all(|(_, error)| predicate(error));
    if any_error(|error| matches!(error, ReplicaWriteError::ContentConflict)) {
        return PutError::ContentConflict;
    }
    if !failures.is_empty() && all_errors(|error| matches!(error, ReplicaWriteError::DiskFull)) {
        return PutError::DiskFull;
    }
    if !failures.is_empty() && all_errors(|error| matches!(error, ReplicaWriteError::DeadlineExceeded)) {
        return PutError::DeadlineExceeded;
    }

    let reason = failures.iter().map(|(node, error)| format!("node {node}: {error}")).collect::<Vec<_>>().join("; ");
    let reason = if reason.is_empty() { "the cell has too few nodes".to_owned() } else { reason };
    PutError::NotEnoughReplicas { durable: durable_count, needed: required_count, reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_error_reflects_the_cause_of_replica_failures() {
        let unreachable = ReplicaWriteError::Unreachable("refused".into());
        let full = ReplicaWriteError::DiskFull;
        let error_for = |errors: &[ReplicaWriteError]| {
            let failures: Vec<_> = errors.iter().cloned().map(|error| (NodeId(1), error)).collect();
            put_error(0, WRITE_QUORUM, &failures)
        };

        assert_eq!(error_for(&[full.clone(), full.clone()]), PutError::DiskFull);
        assert!(matches!(error_for(&[full, unreachable]), PutError::NotEnoughReplicas { .. }));
        assert_eq!(
            error_for(&[ReplicaWriteError::DeadlineExceeded, ReplicaWriteError::DeadlineExceeded]),
            PutError::DeadlineExceeded
        );
        assert_eq!(error_for(&[ReplicaWriteError::ContentConflict]), PutError::ContentConflict);
        assert!(matches!(error_for(&[]), PutError::NotEnoughReplicas { .. }));
    }
}
