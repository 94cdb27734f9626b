//! Adapts the number of unsent bytes that the kernel holds for a connection to the speed of its client.
//!
//! A fast client needs a long queue, or the socket runs empty before the server is woken. For thousands of slow
//! clients, such queues would take more memory than the server itself, and they count against its control group.

use crate::{
    env::Clock,
    limits::{FAST_CLIENT_BYTES, FAST_CLIENT_WAIT_MAX, SLOW_SOCKET_UNSENT_BYTES_MAX, SOCKET_UNSENT_BYTES_MAX},
};
use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::Instant,
};

/// An accepted connection.
pub(super) struct PacedSocket {
    stream: TcpStream,
    clock: Clock,
    /// The start of the current wait for the client.
    waiting_since: Option<Instant>,
    pace: Pace,
}

/// The bytes that the client has taken since it last made the server wait for long.
#[derive(Default)]
struct Pace(usize);

impl Pace {
    fn record(&mut self, wait: Duration, bytes: usize) {
        self.0 = if wait > FAST_CLIENT_WAIT_MAX { 0 } else { self.0.saturating_add(bytes) };
    }

    fn unsent_bytes_max(&self) -> u32 {
        if self.0 >= FAST_CLIENT_BYTES { SOCKET_UNSENT_BYTES_MAX } else { SLOW_SOCKET_UNSENT_BYTES_MAX }
    }
}

impl PacedSocket {
    pub(super) fn new(stream: TcpStream, clock: Clock) -> Self {
        let socket = Self { stream, clock, waiting_since: None, pace: Pace::default() };
        socket.limit_unsent_bytes();
        socket
    }

    fn limit_unsent_bytes(&self) {
        #[cfg(target_os = "linux")]
        if let Err(error) = socket2::SockRef::from(&self.stream).set_tcp_notsent_lowat(self.pace.unsent_bytes_max()) {
            // This is not fatal. The connection keeps its previous limit.
            tracing::debug!(%error, "the kernel's unsent bytes could not be limited");
        }
    }

    fn record_write(&mut self, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        match result {
            Poll::Ready(Ok(bytes)) => {
                let previous_limit = self.pace.unsent_bytes_max();
                let wait = self.waiting_since.take().map(|since| self.clock.now().saturating_duration_since(since));
                self.pace.record(wait.unwrap_or_default(), bytes);
                if self.pace.unsent_bytes_max() != previous_limit {
                    self.limit_unsent_bytes();
                }
            }
            Poll::Pending if self.waiting_since.is_none() => self.waiting_since = Some(self.clock.now()),
            Poll::Pending | Poll::Ready(Err(_)) => {}
        }

        result
    }
}

impl AsyncRead for PacedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PacedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.record_write(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.record_write(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_holds_many_unsent_bytes_only_while_the_client_is_fast() {
        let mut pace = Pace::default();
        pace.record(Duration::ZERO, FAST_CLIENT_BYTES - 1);
        assert_eq!(pace.unsent_bytes_max(), SLOW_SOCKET_UNSENT_BYTES_MAX);
        pace.record(FAST_CLIENT_WAIT_MAX, 1);
        assert_eq!(pace.unsent_bytes_max(), SOCKET_UNSENT_BYTES_MAX);
        pace.record(FAST_CLIENT_WAIT_MAX * 2, FAST_CLIENT_BYTES);
        assert_eq!(pace.unsent_bytes_max(), SLOW_SOCKET_UNSENT_BYTES_MAX);
    }
}
