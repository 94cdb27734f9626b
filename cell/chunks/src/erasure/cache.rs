//! Bounds the memory of reconstructions for reads (P4), and shares each result between the slices of a download.
//!
//! Only a whole chunk can be verified against its checksum. Without sharing, each slice would decode the chunk again.

use super::Stripe;
use crate::ChunkId;
use bulkhead_cell_limits::{
    RECONSTRUCTED_BYTES_MAX, RECONSTRUCTED_CHUNKS_MAX, RECONSTRUCTED_KEPT, RECONSTRUCTING_BYTES_MAX,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{collections::VecDeque, ops::Range, sync::Arc};
use tokio::{
    sync::{OnceCell, Semaphore, SemaphorePermit},
    time::Instant,
};

/// The running and recent reconstructions of a node.
pub(crate) struct Reconstructions {
    running_bytes: Semaphore,
    /// The oldest first.
    recent: Mutex<VecDeque<Entry>>,
}

struct Entry {
    stripe: Stripe,
    expires: Instant,
    /// The lowest offset that was read, and the total length of all reads.
    read_from: u32,
    read_bytes: u32,
    chunk: Arc<OnceCell<Vec<Bytes>>>,
}

impl Default for Reconstructions {
    fn default() -> Self {
        Self { running_bytes: Semaphore::new(RECONSTRUCTING_BYTES_MAX), recent: Mutex::default() }
    }
}

impl Reconstructions {
    /// Waits until there is memory to reconstruct a chunk.
    pub(super) async fn admit(&self, stripe: Stripe) -> SemaphorePermit<'_> {
        self.running_bytes.acquire_many(stripe.len).await.expect("the semaphore is never closed")
    }

    /// The place for the result of a running or recent reconstruction.
    pub(super) fn find(&self, id: ChunkId, now: Instant) -> Option<Arc<OnceCell<Vec<Bytes>>>> {
        let mut recent = self.recent.lock();
        recent.retain(|entry| entry.expires > now);
        recent.iter().find(|entry| entry.stripe.id == id).map(|entry| Arc::clone(&entry.chunk))
    }

    /// The place for the result that all readers of this chunk share.
    pub(super) fn share(&self, stripe: Stripe, now: Instant) -> Arc<OnceCell<Vec<Bytes>>> {
        let mut recent = self.recent.lock();
        if let Some(entry) = recent.iter().find(|entry| entry.stripe.id == stripe.id) {
            return Arc::clone(&entry.chunk);
        }
        let chunk = Arc::new(OnceCell::new());
        let expires = now + RECONSTRUCTED_KEPT;
        recent.push_back(Entry { stripe, expires, read_from: stripe.len, read_bytes: 0, chunk: Arc::clone(&chunk) });
        while recent.len() > RECONSTRUCTED_CHUNKS_MAX
            || recent.iter().map(|entry| entry.stripe.len as usize).sum::<usize>() > RECONSTRUCTED_BYTES_MAX
        {
            recent.pop_front();
        }
        chunk
    }

    /// Drops a chunk once it has been read to its end. The last slice may overtake the one before it.
    pub(super) fn note_read(&self, id: ChunkId, range: &Range<u32>) {
        let mut recent = self.recent.lock();
        let Some(at) = recent.iter().position(|entry| entry.stripe.id == id) else { return };
        let entry = &mut recent[at];
        entry.read_from = entry.read_from.min(range.start);
        entry.read_bytes += range.end - range.start;
        if entry.read_from + entry.read_bytes >= entry.stripe.len {
            recent.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{deadline, id};
    use bulkhead_model::erasure::Scheme;
    use futures::FutureExt as _;

    #[test]
    fn reconstructions_are_bounded_in_bytes_and_in_time() {
        let cache = Reconstructions::default();
        let now = deadline();
        let half = |number, bound: usize| Stripe { id: id(number), scheme: Scheme::default(), len: bound as u32 / 2 };
        for number in 1..=3 {
            cache.share(half(number, RECONSTRUCTED_BYTES_MAX), now).set(Vec::new()).expect("a new entry");
        }
        assert_eq!([1, 2, 3].map(|number| cache.find(id(number), now).is_some()), [false, true, true]);
        assert_eq!(cache.find(id(3), now + RECONSTRUCTED_KEPT), None);
        let permits = [1, 2, 3].map(|number| cache.admit(half(number, RECONSTRUCTING_BYTES_MAX)).now_or_never());
        assert_eq!(permits.map(|permit| permit.is_some()), [true, true, false]);
    }
}
