//! How much an HTTP/1.1 connection buffers.
//!
//! A wide buffer moves a large body in fewer system calls. But a buffer never shrinks, and a client can keep it full, so only a fixed number of connections
//! have one. hyper takes the size when a connection begins, before anything is known about its requests.

use crate::limits::{CONNECTION_BUFFER_BYTES, WIDE_BUFFER_BYTES, WIDE_BUFFERS_MAX};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The buffers of a listener's or a pool's connections. Cheap to clone; clones share the wide ones.
#[derive(Debug, Clone)]
pub struct Buffers {
    narrow_bytes: usize,
    wide: Arc<Semaphore>,
}

/// The buffer of one connection. A wide one is free for another connection once this is dropped.
#[derive(Debug)]
pub(crate) struct Buffer {
    /// In each direction.
    pub bytes: usize,
    _wide: Option<OwnedSemaphorePermit>,
}

impl Buffers {
    /// Wide for [`WIDE_BUFFERS_MAX`] connections at a time, and [`CONNECTION_BUFFER_BYTES`] for the others.
    pub fn some_wide() -> Self {
        Self { narrow_bytes: CONNECTION_BUFFER_BYTES, wide: Arc::new(Semaphore::new(WIDE_BUFFERS_MAX)) }
    }

    /// The same size for all connections.
    pub fn all_of(bytes: usize) -> Self {
        Self { narrow_bytes: bytes, wide: Arc::new(Semaphore::new(0)) }
    }

    /// The buffer for a new connection.
    pub(crate) fn take(&self) -> Buffer {
        let wide = Arc::clone(&self.wide).try_acquire_owned().ok();
        Buffer { bytes: if wide.is_some() { WIDE_BUFFER_BYTES } else { self.narrow_bytes }, _wide: wide }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_so_many_connections_have_a_wide_buffer_at_a_time() {
        let buffers = Buffers::some_wide();
        let mut wide: Vec<Buffer> = (0..WIDE_BUFFERS_MAX).map(|_| buffers.clone().take()).collect();
        assert!(wide.iter().all(|buffer| buffer.bytes == WIDE_BUFFER_BYTES));
        assert_eq!(buffers.take().bytes, CONNECTION_BUFFER_BYTES);
        wide.pop();
        assert_eq!(buffers.take().bytes, WIDE_BUFFER_BYTES);
    }
}
