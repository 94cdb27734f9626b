//! Reads a range of a chunk from a replica that has it intact, starting with this node if it is one. Tries the next
//! replica if that read fails or is slow (a hedged request).
//!
//! After the replicas, the read tries the [substitutes](crate::put): nodes that may have stored the chunk in place of a
//! replica that could not.

use crate::{
    ChunkId, GetError, ReplicaReadError, chunk_store::ChunkStoreInner, io_pacer::IoClass, payload::VerifiedBlocks,
};
use bulkhead_cell_limits::READ_HEDGE_DELAY;
use bulkhead_model::{NodeId, api::cell::Member};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument as _;

/// Chooses how long a read waits before it is also sent to the next replica. The delay grows with the average latency,
/// because early hedged requests would only add load when all disks are saturated.
#[derive(Default)]
pub(super) struct HedgeDelay {
    /// The moving average latency of successful reads. Reads from a hung disk or node never finish, so they do not
    /// raise it.
    average_latency: Mutex<Duration>,
}

impl HedgeDelay {
    pub fn record(&self, latency: Duration) {
        let mut average = self.average_latency.lock();
        *average = (*average * 15 + latency) / 16;
    }

    pub fn get(&self) -> Duration {
        (*self.average_latency.lock() * 3).clamp(READ_HEDGE_DELAY, READ_HEDGE_DELAY * 8)
    }
}

/// Reads bytes `range` of a chunk.
///
/// # Errors
/// See [`GetError`].
pub(super) async fn get(
    store: &Arc<ChunkStoreInner>,
    id: ChunkId,
    range: Range<u32>,
    deadline: Instant,
) -> Result<Bytes, GetError> {
    let replicas = store.replica_nodes(id);
    let mut hedged_read = HedgedRead {
        store,
        id,
        range,
        deadline,
        untried_nodes: replicas.into(),
        running_reads: FuturesUnordered::new(),
        failures: Vec::new(),
        substitute_nodes: Vec::new(),
    };

    timeout_at(deadline, hedged_read.run()).await.unwrap_or(Err(GetError::DeadlineExceeded))
}

struct HedgedRead<'a> {
    store: &'a Arc<ChunkStoreInner>,
    id: ChunkId,
    range: Range<u32>,
    deadline: Instant,
    /// The nodes that have not been tried yet, in order of preference.
    untried_nodes: VecDeque<Member>,
    running_reads: FuturesUnordered<BoxFuture<'a, (NodeId, Result<VerifiedBlocks, ReplicaReadError>)>>,
    failures: Vec<(NodeId, ReplicaReadError)>,
    /// The nodes that may hold the chunk in place of a replica. They are looked up only after the first read has
    /// failed.
    substitute_nodes: Vec<Member>,
}

impl HedgedRead<'_> {
    async fn run(&mut self) -> Result<Bytes, GetError> {
        loop {
            if self.running_reads.is_empty() && !self.start_next_read() {
                return Err(final_error(&self.failures));
            }

            tokio::select! {
                biased;
                Some((node, outcome)) = self.running_reads.next() => {
                    if let Some(bytes) = self.on_read_finished(node, outcome)? {
                        return Ok(bytes);
                    }
                }
                () = sleep(self.store.hedge_delay.get()), if !self.untried_nodes.is_empty() => {
                    metrics::counter!("bulkhead_chunk_reads_hedged_total").increment(1);
                    self.start_next_read();
                }
            }
        }
    }

    fn start_next_read(&mut self) -> bool {
        let Some(member) = self.untried_nodes.pop_front() else { return false };
        let store = Arc::clone(self.store);
        let id = self.id;
        let range = self.range.clone();
        let deadline = self.deadline;
        let span = tracing::debug_span!("chunk_read", chunk = %id, node = %member.node);

        let read = async move {
            let started_at = store.env.clock.now();
            let outcome = store.read_from(&member, id, range, IoClass::Foreground, deadline).await;
            if outcome.is_ok() {
                store.hedge_delay.record(store.env.clock.now().saturating_duration_since(started_at));
            }
            (member.node, outcome)
        };

        self.running_reads.push(read.instrument(span).boxed());
        true
    }

    fn on_read_finished(
        &mut self,
        node: NodeId,
        outcome: Result<VerifiedBlocks, ReplicaReadError>,
    ) -> Result<Option<Bytes>, GetError> {
        let error = match outcome {
            Ok(blocks) => match blocks.slice_range(&self.range) {
                Some(bytes) => return Ok(Some(bytes)),
                None => ReplicaReadError::Protocol("bytes that were not requested".to_owned()),
            },
            Err(ReplicaReadError::InvalidRange { range, len }) => return Err(GetError::InvalidRange { range, len }),
            Err(error) => error,
        };

        if self.failures.is_empty() {
            self.substitute_nodes = self.store.substitute_nodes(self.id);
            self.untried_nodes.extend(self.substitute_nodes.iter().cloned());
        }

        let is_replica = self.substitute_nodes.iter().all(|substitute| substitute.node != node);
        if is_replica && matches!(error, ReplicaReadError::Missing | ReplicaReadError::Damaged(_)) {
            self.store.report_missing(self.id, node);
        }

        metrics::counter!("bulkhead_chunk_reads_elsewhere_total").increment(1);
        tracing::debug!(chunk = %self.id, %node, %error, "a replica could not serve a read");
        self.failures.push((node, error));
        Ok(None)
    }
}

/// Returns the error for a read that no node could serve. The chunk is reported as missing only if every node has
/// confirmed that it has no intact copy.
fn final_error(failures: &[(NodeId, ReplicaReadError)]) -> GetError {
    let reason = failures.iter().map(|(node, error)| format!("node {node}: {error}")).collect::<Vec<_>>().join("; ");
    let is_confirmed_missing =
        |error: &ReplicaReadError| matches!(error, ReplicaReadError::Missing | ReplicaReadError::Damaged(_));
    if failures.is_empty() {
        GetError::Unavailable { reason: "the cell's nodes are not known yet".to_owned() }
    } else if failures.iter().all(|(_, error)| is_confirmed_missing(error)) {
        GetError::Missing { reason }
    } else {
        GetError::Unavailable { reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedge_delay_grows_only_while_reads_are_consistently_slow() {
        let delay = HedgeDelay::default();
        for (read_count, latency_ms, expected) in
            [(1, 1_000, READ_HEDGE_DELAY), (50, 1_000, READ_HEDGE_DELAY * 8), (50, 10, READ_HEDGE_DELAY)]
        {
            (0..read_count).for_each(|_| delay.record(Duration::from_millis(latency_ms)));
            assert_eq!(delay.get(), expected);
        }
    }

    #[test]
    fn chunk_is_missing_only_if_every_replica_confirms_it() {
        let to_failures =
            |errors: &[ReplicaReadError]| errors.iter().cloned().map(|error| (NodeId(1), error)).collect::<Vec<_>>();
        let missing = ReplicaReadError::Missing;
        let damaged = ReplicaReadError::Damaged("bit".into());
        assert!(matches!(final_error(&to_failures(&[missing.clone(), damaged])), GetError::Missing { .. }));

        for inconclusive_error in [
            ReplicaReadError::Unavailable("refused".into()),
            ReplicaReadError::DeadlineExceeded,
            ReplicaReadError::Stopping,
        ] {
            assert!(matches!(
                final_error(&to_failures(&[missing.clone(), inconclusive_error])),
                GetError::Unavailable { .. }
            ));
        }

        assert!(matches!(final_error(&[]), GetError::Unavailable { .. }));
    }
}
