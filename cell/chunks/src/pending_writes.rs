//! Tracks the writes that have been submitted to one disk and have not finished.

use crate::{ChunkId, format::PAGE_BYTES, payload::Chunk};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

#[derive(Default)]
pub(crate) struct PendingWrites(Mutex<State>);

#[derive(Default)]
struct State {
    write_count_by_chunk: HashMap<ChunkId, usize>,
    bytes: u64,
}

/// A guard that marks a write as pending until it is dropped. It is passed to the disk's writer thread, because the
/// write can continue after its caller has stopped waiting.
pub(crate) struct PendingWrite {
    writes: Arc<PendingWrites>,
    id: ChunkId,
    bytes: u64,
}

impl PendingWrites {
    pub fn add(self: &Arc<Self>, chunk: &Chunk) -> PendingWrite {
        let bytes = (chunk.payload.data().len() as u64).next_multiple_of(PAGE_BYTES);
        let mut state = self.0.lock();
        *state.write_count_by_chunk.entry(chunk.id).or_default() += 1;
        state.bytes += bytes;
        PendingWrite { writes: Arc::clone(self), id: chunk.id, bytes }
    }

    pub fn contains(&self, id: ChunkId) -> bool {
        self.0.lock().write_count_by_chunk.contains_key(&id)
    }

    pub fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let mut state = self.writes.0.lock();
        state.bytes -= self.bytes;
        if let Entry::Occupied(mut count) = state.write_count_by_chunk.entry(self.id) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
