//! Queue of missing copies that wait for repair. Only a hint: the census finds again what does not fit or is lost by a restart.
//!
//! Missing shards are queued under their own ids. A loss is noted for the whole chunk, whichever id the caller gives.

use crate::ChunkId;
use bulkhead_cell_limits::REPAIRS_QUEUED_MAX;
use bulkhead_model::{NodeId, erasure::Scheme};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// A copy that a node should have and lacks, or has damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MissingChunk {
    pub chunk: ChunkId,
    pub node: NodeId,
}

/// Two bounded sets of missing copies, those of this node and those of others, so that a dead node's copies never displace this node's.
#[derive(Debug)]
pub struct Repairs {
    node: NodeId,
    waiting: Mutex<Waiting>,
}

/// Holds for each copy whether the chunk is referenced, which is assumed until the index was asked. A chunk that is still being written is
/// not referenced yet, and does not count as missing.
#[derive(Debug, Default)]
struct Waiting {
    here: BTreeMap<MissingChunk, bool>,
    elsewhere: BTreeMap<MissingChunk, bool>,
    /// Chunks of queued copies that no node has, each with whether it is unrecoverable: no other cell and no backup has it either.
    lost: BTreeMap<ChunkId, bool>,
    unavailable: BTreeSet<ChunkId>,
    dropped_here: u64,
}

impl Waiting {
    fn set(&mut self, is_here: bool) -> &mut BTreeMap<MissingChunk, bool> {
        if is_here { &mut self.here } else { &mut self.elsewhere }
    }

    /// Whether any id from `first` to `last` is queued for any node.
    fn has_any(&self, first: ChunkId, last: ChunkId) -> bool {
        let first = MissingChunk { chunk: first, node: NodeId(0) };
        let last = MissingChunk { chunk: last, node: NodeId(u64::MAX) };
        self.here.range(first..=last).chain(self.elsewhere.range(first..=last)).next().is_some()
    }

    fn has_shard_of(&self, chunk: ChunkId) -> bool {
        let is_queued = |scheme: Scheme| self.has_any(chunk.shard(scheme, 0), chunk.shard(scheme, scheme.total() - 1));
        chunk.can_be_coded() && Scheme::ALL.into_iter().any(is_queued)
    }

    fn publish(&self) {
        let queued = self.here.len() + self.elsewhere.len();
        metrics::gauge!("bulkhead_chunk_repairs_queued").set(u32::try_from(queued).unwrap_or(u32::MAX));
    }
}

impl Repairs {
    /// The queue of `node`.
    pub fn new(node: NodeId) -> Self {
        Self { node, waiting: Mutex::default() }
    }

    /// Adds a missing copy. When its set is full, the copy is dropped and counted.
    pub fn add(&self, missing: MissingChunk) {
        let mut waiting = self.waiting.lock();
        let set = waiting.set(missing.node == self.node);
        if set.len() < REPAIRS_QUEUED_MAX {
            set.entry(missing).or_insert(true);
            waiting.publish();
        } else if !set.contains_key(&missing) {
            waiting.dropped_here += u64::from(missing.node == self.node);
            metrics::counter!("bulkhead_chunk_repairs_dropped_total").increment(1);
        }
    }

    /// How many of this node's copies did not fit into the queue. Only a new census finds them again.
    pub fn dropped_here(&self) -> u64 {
        self.waiting.lock().dropped_here
    }

    /// Removes a copy of this node that is still missing, to make room for others.
    pub fn postpone(&self, chunk: ChunkId) {
        self.waiting.lock().dropped_here += 1;
        self.settle(&MissingChunk { chunk, node: self.node });
    }

    /// Removes a copy that exists now or is not needed any more.
    pub fn settle(&self, settled: &MissingChunk) {
        let mut waiting = self.waiting.lock();
        waiting.set(settled.node == self.node).remove(settled);
        let chunk = settled.chunk.whole();
        // One copy makes a chunk readable, but one shard does not.
        if waiting.lost.contains_key(&chunk) && !waiting.has_shard_of(chunk) {
            waiting.lost.remove(&chunk);
        }
        waiting.publish();
    }

    /// Notes whether the index references the chunk.
    pub fn judged(&self, copy: &MissingChunk, is_named: bool) {
        if let Some(known) = self.waiting.lock().set(copy.node == self.node).get_mut(copy) {
            *known = is_named;
        }
    }

    /// Number of missing copies in the queue.
    pub fn len(&self) -> usize {
        let waiting = self.waiting.lock();
        waiting.here.len() + waiting.elsewhere.len()
    }

    /// Number of copies missing on this node, of chunks that are referenced. Lost chunks do not count, because waiting would not bring them back.
    pub fn here(&self) -> usize {
        let waiting = self.waiting.lock();
        waiting
            .here
            .iter()
            .filter(|(copy, is_named)| **is_named && !waiting.lost.contains_key(&copy.chunk.whole()))
            .count()
    }

    /// The same including lost chunks, which take room in the queue.
    pub fn queued_here(&self) -> usize {
        self.waiting.lock().here.values().filter(|is_named| **is_named).count()
    }

    /// Notes that a chunk cannot be read or rebuilt. Ignored unless a copy or shard of it is queued, since
    /// [`Self::settle`] ends the note.
    pub fn note_lost(&self, chunk: ChunkId, is_unrecoverable: bool) {
        let mut waiting = self.waiting.lock();
        let chunk = chunk.whole();
        if waiting.has_any(chunk, chunk) || waiting.has_shard_of(chunk) {
            *waiting.lost.entry(chunk).or_default() |= is_unrecoverable;
        }
    }

    /// Notes that some node has a chunk again.
    pub fn note_found(&self, chunk: ChunkId) {
        self.waiting.lock().lost.remove(&chunk.whole());
    }

    pub fn is_lost(&self, chunk: ChunkId) -> bool {
        self.waiting.lock().lost.contains_key(&chunk.whole())
    }

    pub fn is_unrecoverable(&self, chunk: ChunkId) -> bool {
        self.waiting.lock().lost.get(&chunk.whole()) == Some(&true)
    }

    /// All lost chunks, each with whether it is unrecoverable.
    pub fn lost(&self) -> Vec<(ChunkId, bool)> {
        self.waiting.lock().lost.iter().map(|(chunk, is_unrecoverable)| (*chunk, *is_unrecoverable)).collect()
    }

    /// Chunks that cannot be read until a disk or node returns. They are not known to be lost.
    pub fn unavailable(&self) -> BTreeSet<ChunkId> {
        self.waiting.lock().unavailable.clone()
    }

    /// Replaces the [unavailable](Self::unavailable) chunks after a round of repair.
    pub fn set_unavailable(&self, chunks: impl IntoIterator<Item = ChunkId>) {
        self.waiting.lock().unavailable = chunks.into_iter().map(ChunkId::whole).collect();
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All missing copies in the queue.
    pub fn list(&self) -> Vec<MissingChunk> {
        let waiting = self.waiting.lock();
        waiting.here.keys().chain(waiting.elsewhere.keys()).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_dead_node_lacks_does_not_crowd_out_what_this_one_does() {
        let repairs = Repairs::new(NodeId(1));
        let own = |number| ChunkId { blob: number, index: 0 };
        for number in 0..REPAIRS_QUEUED_MAX as u128 + 10 {
            repairs.add(MissingChunk { chunk: own(number), node: NodeId(2) });
        }
        assert_eq!((repairs.len(), repairs.here()), (REPAIRS_QUEUED_MAX, 0));
        let mine = MissingChunk { chunk: own(7), node: NodeId(1) };
        repairs.add(mine);
        assert_eq!((repairs.here(), repairs.list()[0]), (1, mine));
        repairs.settle(&mine);
        assert_eq!(repairs.here(), 0);
    }

    #[test]
    fn a_lost_chunk_is_not_waited_for_until_a_copy_is_found() {
        let repairs = Repairs::new(NodeId(1));
        let chunk = ChunkId { blob: 7, index: 0 };
        let mine = MissingChunk { chunk, node: NodeId(1) };
        repairs.note_lost(chunk, false);
        assert_eq!(repairs.lost(), [], "no copy is queued");
        repairs.add(mine);
        repairs.note_lost(chunk, true);
        repairs.note_lost(chunk, false);
        assert_eq!((repairs.here(), repairs.queued_here(), repairs.lost()), (0, 1, vec![(chunk, true)]));
        repairs.note_found(chunk);
        assert_eq!((repairs.here(), repairs.is_lost(chunk)), (1, false));
        repairs.note_lost(chunk, false);
        repairs.settle(&mine);
        assert_eq!(repairs.lost(), []);
    }

    #[test]
    fn a_coded_chunk_stays_lost_while_any_of_its_shards_is_queued() {
        let repairs = Repairs::new(NodeId(1));
        let chunk = ChunkId { blob: 7, index: 2 };
        let shard = |number| MissingChunk { chunk: chunk.shard(Scheme::FivePlusFour, number), node: NodeId(1) };
        repairs.add(shard(0));
        repairs.add(shard(8));
        for index in [1, 2, 3, u32::MAX] {
            repairs.note_lost(ChunkId { index, ..chunk }, true);
        }
        repairs.settle(&shard(0));
        repairs.settle(&MissingChunk { chunk, node: NodeId(1) });
        assert_eq!((repairs.here(), repairs.lost()), (0, vec![(chunk, true)]));
        repairs.settle(&shard(8));
        assert_eq!(repairs.lost(), []);
    }

    #[test]
    fn what_has_no_name_yet_waits_and_is_not_missing() {
        let repairs = Repairs::new(NodeId(1));
        let mine = MissingChunk { chunk: ChunkId { blob: 7, index: 0 }, node: NodeId(1) };
        repairs.add(mine);
        repairs.judged(&mine, false);
        repairs.add(mine);
        assert_eq!((repairs.here(), repairs.list()), (0, vec![mine]));
        repairs.judged(&mine, true);
        assert_eq!(repairs.here(), 1);
    }
}
