//! The queue of missing copies that wait for repair. The queue is bounded and kept in memory, so it may be incomplete.
//! The census, a job that compares a node's chunks with the index, finds any copies that did not fit into the queue or
//! were lost from it in a restart.
//!
//! Missing shards are queued under their own ids. A loss is always recorded under the id of the whole chunk, even if
//! the caller passes the id of a shard.

use crate::ChunkId;
use bulkhead_cell_limits::REPAIRS_QUEUED_MAX;
use bulkhead_model::{NodeId, erasure::ErasureScheme};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// A copy that a node should have, but that is missing or damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MissingCopy {
    pub chunk_id: ChunkId,
    pub node: NodeId,
}

/// The queue of missing copies. This node's copies and those of other nodes are in separate bounded sets, so that the
/// copies missing on a dead node never displace this node's.
#[derive(Debug)]
pub struct RepairQueue {
    node: NodeId,
    state: Mutex<QueueState>,
}

/// The contents of the queue. The value for each copy is true if the cell's index references its chunk, and also while
/// that has not been checked yet. A chunk that is still being written is not referenced yet, and does not count as
/// missing.
#[derive(Debug, Default)]
struct QueueState {
    local_copies: BTreeMap<MissingCopy, bool>,
    remote_copies: BTreeMap<MissingCopy, bool>,
    /// The queued chunks that no node has. The value is true if the chunk is unrecoverable, which means that no other
    /// cell and no backup has it either.
    lost_chunks: BTreeMap<ChunkId, bool>,
    unavailable_chunks: BTreeSet<ChunkId>,
    dropped_local_count: u64,
}

impl QueueState {
    fn copies_mut(&mut self, is_local: bool) -> &mut BTreeMap<MissingCopy, bool> {
        if is_local { &mut self.local_copies } else { &mut self.remote_copies }
    }

    /// Whether any id from `first` to `last` is queued for any node.
    fn is_any_queued_in_range(&self, first: ChunkId, last: ChunkId) -> bool {
        let first = MissingCopy { chunk_id: first, node: NodeId(0) };
        let last = MissingCopy { chunk_id: last, node: NodeId(u64::MAX) };
        self.local_copies.range(first..=last).chain(self.remote_copies.range(first..=last)).next().is_some()
    }

    fn is_any_shard_queued(&self, chunk: ChunkId) -> bool {
        let is_queued = |scheme: ErasureScheme| {
            self.is_any_queued_in_range(chunk.shard_id(scheme, 0), chunk.shard_id(scheme, scheme.total_shards() - 1))
        };
        chunk.can_be_erasure_coded() && ErasureScheme::ALL.into_iter().any(is_queued)
    }

    fn publish_gauge(&self) {
        let queued = self.local_copies.len() + self.remote_copies.len();
        metrics::gauge!("bulkhead_chunk_repairs_queued").set(u32::try_from(queued).unwrap_or(u32::MAX));
    }
}

impl RepairQueue {
    /// Creates an empty queue for the local node `node`.
    pub fn new(node: NodeId) -> Self {
        Self { node, state: Mutex::default() }
    }

    /// Adds a missing copy. If its set (this node's copies or those of other nodes) is full, the copy is counted as
    /// dropped instead.
    pub fn add(&self, copy: MissingCopy) {
        let mut state = self.state.lock();
        let copies = state.copies_mut(copy.node == self.node);
        if copies.len() < REPAIRS_QUEUED_MAX {
            copies.entry(copy).or_insert(true);
            state.publish_gauge();
        } else if !copies.contains_key(&copy) {
            state.dropped_local_count += u64::from(copy.node == self.node);
            metrics::counter!("bulkhead_chunk_repairs_dropped_total").increment(1);
        }
    }

    /// Returns how many of this node's missing copies were dropped from the queue or did not fit into it. Only a new
    /// census finds them again.
    pub fn dropped_local_count(&self) -> u64 {
        self.state.lock().dropped_local_count
    }

    /// Removes this node's copy of `chunk` from the queue, although it is still missing, to make space for others. The
    /// copy is counted as dropped, so that the next census finds it again.
    pub fn leave_to_next_census(&self, chunk: ChunkId) {
        self.state.lock().dropped_local_count += 1;
        self.remove(&MissingCopy { chunk_id: chunk, node: self.node });
    }

    /// Removes a copy from the queue, because it has been repaired or is no longer needed.
    pub fn remove(&self, copy: &MissingCopy) {
        let mut state = self.state.lock();
        state.copies_mut(copy.node == self.node).remove(copy);
        let chunk = copy.chunk_id.whole_chunk_id();

        // Keep the chunk marked as lost while any of its shards is queued, because one restored shard does not make the
        // chunk readable.
        if state.lost_chunks.contains_key(&chunk) && !state.is_any_shard_queued(chunk) {
            state.lost_chunks.remove(&chunk);
        }
        state.publish_gauge();
    }

    /// Records whether the cell's index references the chunk.
    pub fn set_referenced(&self, copy: &MissingCopy, is_referenced: bool) {
        if let Some(stored_is_referenced) = self.state.lock().copies_mut(copy.node == self.node).get_mut(copy) {
            *stored_is_referenced = is_referenced;
        }
    }

    /// Number of missing copies in the queue.
    pub fn len(&self) -> usize {
        let state = self.state.lock();
        state.local_copies.len() + state.remote_copies.len()
    }

    /// Returns the number of copies of referenced chunks that are missing on this node. Lost chunks do not count,
    /// because repair has no source from which to restore them.
    pub fn missing_local_count(&self) -> usize {
        let state = self.state.lock();
        state
            .local_copies
            .iter()
            .filter(|(copy, is_referenced)| {
                **is_referenced && !state.lost_chunks.contains_key(&copy.chunk_id.whole_chunk_id())
            })
            .count()
    }

    /// Like [`Self::missing_local_count`], but includes lost chunks, which take up space in the queue.
    pub fn queued_local_count(&self) -> usize {
        self.state.lock().local_copies.values().filter(|is_referenced| **is_referenced).count()
    }

    /// Records that a chunk cannot be read or rebuilt. The call is ignored unless a copy or shard of the chunk is
    /// queued, because [`Self::remove`] would otherwise never clear the mark.
    pub fn record_lost(&self, chunk: ChunkId, is_unrecoverable: bool) {
        let mut state = self.state.lock();
        let chunk = chunk.whole_chunk_id();
        if state.is_any_queued_in_range(chunk, chunk) || state.is_any_shard_queued(chunk) {
            *state.lost_chunks.entry(chunk).or_default() |= is_unrecoverable;
        }
    }

    /// Records that some node has the chunk again.
    pub fn record_available_again(&self, chunk: ChunkId) {
        self.state.lock().lost_chunks.remove(&chunk.whole_chunk_id());
    }

    pub fn is_lost(&self, chunk: ChunkId) -> bool {
        self.state.lock().lost_chunks.contains_key(&chunk.whole_chunk_id())
    }

    pub fn is_unrecoverable(&self, chunk: ChunkId) -> bool {
        self.state.lock().lost_chunks.get(&chunk.whole_chunk_id()) == Some(&true)
    }

    /// All lost chunks, each with whether it is unrecoverable.
    pub fn lost_chunks(&self) -> Vec<(ChunkId, bool)> {
        self.state.lock().lost_chunks.iter().map(|(chunk, is_unrecoverable)| (*chunk, *is_unrecoverable)).collect()
    }

    /// Chunks that cannot be read until a disk or node returns. They are not known to be lost.
    pub fn unavailable_chunks(&self) -> BTreeSet<ChunkId> {
        self.state.lock().unavailable_chunks.clone()
    }

    /// Replaces the set of [unavailable](Self::unavailable_chunks) chunks. The repair job calls this after each pass
    /// over the queue.
    pub fn set_unavailable(&self, chunks: impl IntoIterator<Item = ChunkId>) {
        self.state.lock().unavailable_chunks = chunks.into_iter().map(ChunkId::whole_chunk_id).collect();
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All missing copies in the queue.
    pub fn list(&self) -> Vec<MissingCopy> {
        let state = self.state.lock();
        state.local_copies.keys().chain(state.remote_copies.keys()).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_missing_on_a_dead_node_do_not_displace_local_repairs() {
        let repair_queue = RepairQueue::new(NodeId(1));
        let chunk_id = |number| ChunkId { blob: number, index: 0 };
        for number in 0..REPAIRS_QUEUED_MAX as u128 + 10 {
            repair_queue.add(MissingCopy { chunk_id: chunk_id(number), node: NodeId(2) });
        }

        assert_eq!((repair_queue.len(), repair_queue.missing_local_count()), (REPAIRS_QUEUED_MAX, 0));
        let local_copy = MissingCopy { chunk_id: chunk_id(7), node: NodeId(1) };
        repair_queue.add(local_copy);
        assert_eq!((repair_queue.missing_local_count(), repair_queue.list()[0]), (1, local_copy));
        repair_queue.remove(&local_copy);
        assert_eq!(repair_queue.missing_local_count(), 0);
    }

    #[test]
    fn lost_chunk_does_not_count_as_missing_until_a_copy_is_found() {
        let repair_queue = RepairQueue::new(NodeId(1));
        let chunk = ChunkId { blob: 7, index: 0 };
        let local_copy = MissingCopy { chunk_id: chunk, node: NodeId(1) };
        repair_queue.record_lost(chunk, false);
        assert_eq!(repair_queue.lost_chunks(), [], "no copy is queued");
        repair_queue.add(local_copy);
        repair_queue.record_lost(chunk, true);
        repair_queue.record_lost(chunk, false);
        assert_eq!(
            (repair_queue.missing_local_count(), repair_queue.queued_local_count(), repair_queue.lost_chunks()),
            (0, 1, vec![(chunk, true)])
        );

        repair_queue.record_available_again(chunk);
        assert_eq!((repair_queue.missing_local_count(), repair_queue.is_lost(chunk)), (1, false));
        repair_queue.record_lost(chunk, false);
        repair_queue.remove(&local_copy);
        assert_eq!(repair_queue.lost_chunks(), []);
    }

    #[test]
    fn erasure_coded_chunk_stays_lost_while_any_shard_is_queued() {
        let repair_queue = RepairQueue::new(NodeId(1));
        let chunk = ChunkId { blob: 7, index: 2 };
        let shard =
            |number| MissingCopy { chunk_id: chunk.shard_id(ErasureScheme::FivePlusFour, number), node: NodeId(1) };
        repair_queue.add(shard(0));
        repair_queue.add(shard(8));
        for index in [1, 2, 3, u32::MAX] {
            repair_queue.record_lost(ChunkId { index, ..chunk }, true);
        }

        repair_queue.remove(&shard(0));
        repair_queue.remove(&MissingCopy { chunk_id: chunk, node: NodeId(1) });
        assert_eq!((repair_queue.missing_local_count(), repair_queue.lost_chunks()), (0, vec![(chunk, true)]));
        repair_queue.remove(&shard(8));
        assert_eq!(repair_queue.lost_chunks(), []);
    }

    #[test]
    fn unreferenced_chunk_stays_queued_but_does_not_count_as_missing() {
        let repair_queue = RepairQueue::new(NodeId(1));
        let local_copy = MissingCopy { chunk_id: ChunkId { blob: 7, index: 0 }, node: NodeId(1) };
        repair_queue.add(local_copy);
        repair_queue.set_referenced(&local_copy, false);
        repair_queue.add(local_copy);
        assert_eq!((repair_queue.missing_local_count(), repair_queue.list()), (0, vec![local_copy]));
        repair_queue.set_referenced(&local_copy, true);
        assert_eq!(repair_queue.missing_local_count(), 1);
    }
}
