//! The writes that one disk has been given and has not finished.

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
    counts: HashMap<ChunkId, usize>,
    bytes: u64,
}

/// Counts as a pending write until it is dropped. The writer drops it, since a write can outlast its caller.
pub(crate) struct PendingWrite {
    all: Arc<PendingWrites>,
    id: ChunkId,
    bytes: u64,
}

impl PendingWrites {
    pub fn add(self: &Arc<Self>, chunk: &Chunk) -> PendingWrite {
        let bytes = (chunk.payload.data().len() as u64).next_multiple_of(PAGE_BYTES);
        let mut state = self.0.lock();
        *state.counts.entry(chunk.id).or_default() += 1;
        state.bytes += bytes;
        PendingWrite { all: Arc::clone(self), id: chunk.id, bytes }
    }

    pub fn contains(&self, id: ChunkId) -> bool {
        self.0.lock().counts.contains_key(&id)
    }

    pub fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let mut state = self.all.0.lock();
        state.bytes -= self.bytes;
        if let Entry::Occupied(mut count) = state.counts.entry(self.id) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
