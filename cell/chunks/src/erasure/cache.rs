//! Bounds the memory used to reconstruct erasure-coded chunks for reads (invariant P4), and caches each result briefly.
//!
//! A download reads a chunk in several byte ranges, but only a complete chunk can be verified against its checksum.
//! Without the cache, the read of each range would decode the whole chunk again.

use super::Stripe;
use crate::ChunkId;
use bulkhead_cell_limits::{
    RECONSTRUCTED_CACHE_BYTES_MAX, RECONSTRUCTED_CACHE_CHUNKS_MAX, RECONSTRUCTED_CACHE_TTL,
    RECONSTRUCTION_MEMORY_BYTES_MAX,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{collections::VecDeque, ops::Range, sync::Arc};
use tokio::{
    sync::{OnceCell, Semaphore, SemaphorePermit},
    time::Instant,
};

/// The running and recent reconstructions of a node.
pub(crate) struct ReconstructionCache {
    memory_permits: Semaphore,
    /// The recent reconstructions, oldest first.
    recent: Mutex<VecDeque<Entry>>,
}

struct Entry {
    stripe: Stripe,
    expires_at: Instant,
    /// The lowest offset that was read, and the total length of all reads.
    lowest_read_offset: u32,
    read_bytes: u32,
    chunk_parts: Arc<OnceCell<Vec<Bytes>>>,
}

impl Default for ReconstructionCache {
    fn default() -> Self {
        Self { memory_permits: Semaphore::new(RECONSTRUCTION_MEMORY_BYTES_MAX), recent: Mutex::default() }
    }
}

impl ReconstructionCache {
    /// Waits until there is memory to reconstruct a chunk.
    pub(super) async fn reserve_memory(&self, stripe: Stripe) -> SemaphorePermit<'_> {
        self.memory_permits.acquire_many(stripe.chunk_len).await.expect("the semaphore is never closed")
    }

    /// Returns the shared result of a running or recent reconstruction, if there is one.
    pub(super) fn find(&self, id: ChunkId, now: Instant) -> Option<Arc<OnceCell<Vec<Bytes>>>> {
        let mut recent = self.recent.lock();
        recent.retain(|entry| entry.expires_at > now);
        recent.iter().find(|entry| entry.stripe.chunk_id == id).map(|entry| Arc::clone(&entry.chunk_parts))
    }

    /// Returns the `OnceCell` in which all readers of this chunk share the result, and creates it if necessary.
    pub(super) fn get_or_insert(&self, stripe: Stripe, now: Instant) -> Arc<OnceCell<Vec<Bytes>>> {
        let mut recent = self.recent.lock();
        if let Some(entry) = recent.iter().find(|entry| entry.stripe.chunk_id == stripe.chunk_id) {
            return Arc::clone(&entry.chunk_parts);
        }

        let chunk_parts = Arc::new(OnceCell::new());
        let expires_at = now + RECONSTRUCTED_CACHE_TTL;
        recent.push_back(Entry {
            stripe,
            expires_at,
            lowest_read_offset: stripe.chunk_len,
            read_bytes: 0,
            chunk_parts: Arc::clone(&chunk_parts),
        });

        while recent.len() > RECONSTRUCTED_CACHE_CHUNKS_MAX
            || recent.iter().map(|entry| entry.stripe.chunk_len as usize).sum::<usize>() > RECONSTRUCTED_CACHE_BYTES_MAX
        {
            recent.pop_front();
        }

        chunk_parts
    }

    /// Records a read, and evicts the chunk once everything from the lowest offset read to the end of the chunk has
    /// been read. The bytes are counted because the ranges may be read out of order.
    pub(super) fn record_read(&self, id: ChunkId, range: &Range<u32>) {
        let mut recent = self.recent.lock();
        let Some(position) = recent.iter().position(|entry| entry.stripe.chunk_id == id) else { return };
        let entry = &mut recent[position];
        entry.lowest_read_offset = entry.lowest_read_offset.min(range.start);
        entry.read_bytes += range.end - range.start;
        if entry.lowest_read_offset + entry.read_bytes >= entry.stripe.chunk_len {
            recent.remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{chunk_id, deadline};
    use bulkhead_model::erasure::ErasureScheme;
    use futures::FutureExt as _;

    #[test]
    fn reconstructions_are_bounded_in_bytes_and_in_time() {
        let cache = ReconstructionCache::default();
        let now = deadline();
        let stripe_of_half_the_limit = |number, limit_bytes: usize| Stripe {
            chunk_id: chunk_id(number),
            scheme: ErasureScheme::default(),
            chunk_len: limit_bytes as u32 / 2,
        };

        for number in 1..=3 {
            cache
                .get_or_insert(stripe_of_half_the_limit(number, RECONSTRUCTED_CACHE_BYTES_MAX), now)
                .set(Vec::new())
                .expect("a new entry");
        }

        assert_eq!([1, 2, 3].map(|number| cache.find(chunk_id(number), now).is_some()), [false, true, true]);
        assert_eq!(cache.find(chunk_id(3), now + RECONSTRUCTED_CACHE_TTL), None);
        let permits = [1, 2, 3].map(|number| {
            cache.reserve_memory(stripe_of_half_the_limit(number, RECONSTRUCTION_MEMORY_BYTES_MAX)).now_or_never()
        });
        assert_eq!(permits.map(|permit| permit.is_some()), [true, true, false]);
    }
}
