//! The buffer sizes of connections.
//!
//! A large buffer transfers a large body in fewer system calls. However, a buffer never shrinks, and a client can keep
//! it full, so only a fixed number of connections get a large one. The size must be chosen when a connection opens,
//! before anything is known about its requests, because hyper cannot change it later.

use crate::{
    budgets::Budgets,
    limits::{CONNECTION_BUFFER_BYTES, LARGE_BUFFER_BYTES},
};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Assigns buffer sizes to the connections of a listener or a pool. Cheap to clone; clones share the limit on large
/// buffers.
#[derive(Debug, Clone)]
pub struct BufferSizePolicy {
    default_bytes: usize,
    large_buffer_permits: Arc<Semaphore>,
    /// One permit for each HTTP/2 connection that has a large flow-control window for uploads.
    pub(crate) large_window_permits: Arc<Semaphore>,
    /// One permit for each HTTP/2 request in flight. Over HTTP/1.1, the connection limit bounds the requests instead.
    pub(crate) http2_request_permits: Arc<Semaphore>,
}

/// The buffer size that was assigned to one connection. Dropping this value allows another connection to get a large
/// buffer.
#[derive(Debug)]
pub(crate) struct AssignedBufferSize {
    /// The size of the buffer in each direction.
    pub bytes: usize,
    _large_permit: Option<OwnedSemaphorePermit>,
}

impl BufferSizePolicy {
    /// Gives large buffers to as many connections as `budgets` allows, and [`CONNECTION_BUFFER_BYTES`] to the others.
    pub fn with_limited_large_buffers(budgets: &Budgets) -> Self {
        Self {
            default_bytes: CONNECTION_BUFFER_BYTES,
            large_buffer_permits: Arc::new(Semaphore::new(budgets.large_buffers)),
            large_window_permits: Arc::new(Semaphore::new(budgets.large_windows)),
            http2_request_permits: Arc::new(Semaphore::new(budgets.client_connections)),
        }
    }

    /// The same size for all connections.
    pub fn uniform(bytes: usize) -> Self {
        let budgets = Budgets { large_buffers: 0, ..Budgets::default() };
        Self { default_bytes: bytes, ..Self::with_limited_large_buffers(&budgets) }
    }

    /// Assigns a buffer size to a new connection.
    pub(crate) fn acquire(&self) -> AssignedBufferSize {
        let large_permit = Arc::clone(&self.large_buffer_permits).try_acquire_owned().ok();
        AssignedBufferSize {
            bytes: if large_permit.is_some() { LARGE_BUFFER_BYTES } else { self.default_bytes },
            _large_permit: large_permit,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_large_buffers_is_limited() {
        let policy = BufferSizePolicy::with_limited_large_buffers(&Budgets { large_buffers: 3, ..Budgets::default() });
        let mut large_buffers: Vec<AssignedBufferSize> = (0..3).map(|_| policy.clone().acquire()).collect();
        assert!(large_buffers.iter().all(|buffer| buffer.bytes == LARGE_BUFFER_BYTES));
        assert_eq!(policy.acquire().bytes, CONNECTION_BUFFER_BYTES);
        large_buffers.pop();
        assert_eq!(policy.acquire().bytes, LARGE_BUFFER_BYTES);
    }
}
