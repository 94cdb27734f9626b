//! Reads a range of a chunk from the nearest replica that has it intact. Asks the next one when that fails, or is slow (hedged request).
//!
//! After the replicas, it asks the nodes that may have [substituted](crate::put) for them.

use crate::{ChunkId, GetError, ReadError, pace::Class, payload::Blocks, replicate::Shared};
use bulkhead_cell_limits::READ_HEDGE;
use bulkhead_model::{NodeId, api::cell::Member};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument as _;

/// Chooses when a read is hedged. If all disks are saturated, early hedges would only multiply their load.
#[derive(Default)]
pub(super) struct HedgeDelay {
    /// The moving average of successful reads. Reads of a hung disk or node never finish, so they do not raise it.
    average: Mutex<Duration>,
}

impl HedgeDelay {
    pub fn record(&self, took: Duration) {
        let mut average = self.average.lock();
        *average = (*average * 15 + took) / 16;
    }

    pub fn get(&self) -> Duration {
        (*self.average.lock() * 3).clamp(READ_HEDGE, READ_HEDGE * 8)
    }
}

/// Reads bytes `range` of a chunk.
///
/// # Errors
/// See [`GetError`].
pub(super) async fn get(
    shared: &Arc<Shared>,
    id: ChunkId,
    range: Range<u32>,
    deadline: Instant,
) -> Result<Bytes, GetError> {
    let replicas = shared.replicas(id);
    let mut search = Search {
        shared,
        id,
        range,
        deadline,
        waiting: replicas.into(),
        running: FuturesUnordered::new(),
        failed: Vec::new(),
        substitutes: Vec::new(),
    };
    timeout_at(deadline, search.run()).await.unwrap_or(Err(GetError::Deadline))
}

struct Search<'a> {
    shared: &'a Arc<Shared>,
    id: ChunkId,
    range: Range<u32>,
    deadline: Instant,
    /// Replicas not asked yet, the best first.
    waiting: VecDeque<Member>,
    running: FuturesUnordered<BoxFuture<'a, (NodeId, Result<Blocks, ReadError>)>>,
    failed: Vec<(NodeId, ReadError)>,
    /// Empty until a replica has failed.
    substitutes: Vec<Member>,
}

impl Search<'_> {
    async fn run(&mut self) -> Result<Bytes, GetError> {
        loop {
            if self.running.is_empty() && !self.ask_next() {
                return Err(verdict(&self.failed));
            }
            tokio::select! {
                biased;
                Some((node, outcome)) = self.running.next() => {
                    if let Some(bytes) = self.ended(node, outcome)? {
                        return Ok(bytes);
                    }
                }
                () = sleep(self.shared.hedge_delay.get()), if !self.waiting.is_empty() => {
                    metrics::counter!("bulkhead_chunk_reads_hedged_total").increment(1);
                    self.ask_next();
                }
            }
        }
    }

    fn ask_next(&mut self) -> bool {
        let Some(member) = self.waiting.pop_front() else { return false };
        let shared = Arc::clone(self.shared);
        let id = self.id;
        let range = self.range.clone();
        let deadline = self.deadline;
        let span = tracing::debug_span!("chunk_read", chunk = %id, node = %member.node);
        let read = async move {
            let began = shared.env.clock.now();
            let outcome = shared.read_from(&member, id, range, Class::Foreground, deadline).await;
            if outcome.is_ok() {
                shared.hedge_delay.record(shared.env.clock.now().saturating_duration_since(began));
            }
            (member.node, outcome)
        };
        self.running.push(read.instrument(span).boxed());
        true
    }

    fn ended(&mut self, node: NodeId, outcome: Result<Blocks, ReadError>) -> Result<Option<Bytes>, GetError> {
        let error = match outcome {
            Ok(blocks) => match blocks.cut(&self.range) {
                Some(bytes) => return Ok(Some(bytes)),
                None => ReadError::Protocol("bytes that were not requested".to_owned()),
            },
            Err(ReadError::Range { range, len }) => return Err(GetError::Range { range, len }),
            Err(error) => error,
        };
        if self.failed.is_empty() {
            self.substitutes = self.shared.substitutes(self.id);
            self.waiting.extend(self.substitutes.iter().cloned());
        }
        let is_replica = self.substitutes.iter().all(|substitute| substitute.node != node);
        if is_replica && matches!(error, ReadError::Missing | ReadError::Damaged(_)) {
            self.shared.lacks(self.id, node);
        }
        metrics::counter!("bulkhead_chunk_reads_elsewhere_total").increment(1);
        tracing::debug!(chunk = %self.id, %node, %error, "a replica could not serve a read");
        self.failed.push((node, error));
        Ok(None)
    }
}

/// The error when no replica could serve the read.
fn verdict(failed: &[(NodeId, ReadError)]) -> GetError {
    let why = failed.iter().map(|(node, error)| format!("node {node}: {error}")).collect::<Vec<_>>().join("; ");
    let gone = |error: &ReadError| matches!(error, ReadError::Missing | ReadError::Damaged(_));
    if failed.is_empty() {
        GetError::Unavailable { why: "the cell's nodes are not known yet".to_owned() }
    } else if failed.iter().all(|(_, error)| gone(error)) {
        GetError::Missing { why }
    } else {
        GetError::Unavailable { why }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_hedged_later_only_while_all_of_them_are_slow() {
        let delay = HedgeDelay::default();
        for (reads, milliseconds, expected) in
            [(1, 1_000, READ_HEDGE), (50, 1_000, READ_HEDGE * 8), (50, 10, READ_HEDGE)]
        {
            (0..reads).for_each(|_| delay.record(Duration::from_millis(milliseconds)));
            assert_eq!(delay.get(), expected);
        }
    }

    #[test]
    fn a_chunk_is_missing_only_when_every_replica_says_so() {
        let failed = |errors: &[ReadError]| errors.iter().cloned().map(|error| (NodeId(1), error)).collect::<Vec<_>>();
        let missing = ReadError::Missing;
        let damaged = ReadError::Damaged("bit".into());
        assert!(matches!(verdict(&failed(&[missing.clone(), damaged])), GetError::Missing { .. }));
        for unknown in [ReadError::Unreachable("refused".into()), ReadError::Deadline, ReadError::Stopping] {
            assert!(matches!(verdict(&failed(&[missing.clone(), unknown])), GetError::Unavailable { .. }));
        }
        assert!(matches!(verdict(&[]), GetError::Unavailable { .. }));
    }
}
