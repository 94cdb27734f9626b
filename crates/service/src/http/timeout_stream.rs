//! Wraps the stream of one connection to add timeouts that hyper lacks: for request headers that arrive too slowly, and
//! for a client that does not read.
//!
//! It also passes all input to [`FramingTracker`], so that the server can reject requests whose length is ambiguous
//! (request smuggling).

use super::{framing::FramingTracker, minimum_rate::MinimumRate};
use crate::limits;
use std::{
    future::Future as _,
    io::{Error, ErrorKind, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    time::{Sleep, sleep, timeout},
};

/// A connection with time limits.
pub(super) struct TimeoutStream<IO> {
    io: IO,
    framing: FramingTracker,
    /// Set once a request with ambiguous framing has arrived. The server checks this flag for every request.
    has_ambiguous_framing: Arc<AtomicBool>,
    header_timeout: IdleTimeout,
    stall_timeout: IdleTimeout,
    /// Whether the current response has the [`AllowReadPauses`](super::AllowReadPauses) extension. If so,
    /// `read_pause_timeout` replaces `stall_timeout` and `minimum_rate`.
    allows_read_pauses: Arc<AtomicBool>,
    read_pause_timeout: IdleTimeout,
    /// The minimum rate at which the client must read responses.
    minimum_rate: MinimumRate,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> TimeoutStream<IO> {
    pub(super) fn new(io: IO, header_timeout: Duration, stall_timeout: Duration, minimum_rate: MinimumRate) -> Self {
        Self {
            io,
            framing: FramingTracker::new(),
            has_ambiguous_framing: Arc::default(),
            header_timeout: IdleTimeout::new(header_timeout),
            stall_timeout: IdleTimeout::new(stall_timeout),
            allows_read_pauses: Arc::default(),
            read_pause_timeout: IdleTimeout::new(limits::READ_PAUSE_TIMEOUT),
            minimum_rate,
        }
    }

    /// Returns the shared flag that is set once a request with ambiguous framing has arrived.
    pub(super) fn ambiguous_framing_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_ambiguous_framing)
    }

    pub(super) fn allows_read_pauses_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.allows_read_pauses)
    }

    /// Closes the connection. If the client is still sending, keeps reading for a while first. Closing at once would
    /// reset the connection, and the client could lose a response that it has not read yet.
    pub(super) async fn close(mut self) {
        if timeout(limits::LINGER_TIMEOUT, self.io.shutdown()).await.is_err() || !self.framing.is_in_body() {
            return;
        }

        let mut remaining_bytes = limits::LINGER_BYTES_MAX;
        let mut discard_buffer = vec![0; 16 << 10];
        let drain = async {
            while remaining_bytes > 0 {
                match self.io.read(&mut discard_buffer).await {
                    Ok(0) | Err(_) => return,
                    Ok(bytes_read) => remaining_bytes = remaining_bytes.saturating_sub(bytes_read),
                }
            }
        };

        // A timeout is expected here and is not an error.
        let _ = timeout(limits::LINGER_TIMEOUT, drain).await;
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for TimeoutStream<IO> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        let filled_before = buffer.filled().len();
        match Pin::new(&mut this.io).poll_read(cx, buffer) {
            Poll::Ready(result) => {
                result?;
                this.framing.feed(&buffer.filled()[filled_before..]);
                if this.framing.is_ambiguous() {
                    this.has_ambiguous_framing.store(true, Ordering::Relaxed);
                }
                if !this.framing.is_in_head() {
                    this.header_timeout.reset();
                }
                Poll::Ready(Ok(()))
            }
            Poll::Pending if this.framing.is_in_head() => {
                this.header_timeout.poll_timeout_error(cx, "timed out waiting for the request headers")
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for TimeoutStream<IO> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        let this = self.get_mut();
        let write_result = Pin::new(&mut this.io).poll_write(cx, bytes);
        this.check_write_progress(cx, write_result)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        let this = self.get_mut();
        let write_result = Pin::new(&mut this.io).poll_write_vectored(cx, bytes);
        this.check_write_progress(cx, write_result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        let flush_result = Pin::new(&mut this.io).poll_flush(cx);
        this.check_stall(cx, flush_result)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(cx)
    }
}

impl<IO> TimeoutStream<IO> {
    /// Disconnects a client that does not read, or reads too slowly.
    fn check_write_progress(
        &mut self,
        cx: &mut Context<'_>,
        write_result: Poll<std::io::Result<usize>>,
    ) -> Poll<std::io::Result<usize>> {
        match &write_result {
            Poll::Ready(Ok(bytes)) => {
                if self.minimum_rate.record_and_check_too_slow(*bytes) {
                    return Poll::Ready(Err(Error::new(ErrorKind::TimedOut, "the client reads too slowly")));
                }
            }
            Poll::Ready(Err(_)) => {}
            Poll::Pending if self.allows_read_pauses.load(Ordering::Relaxed) => {}
            Poll::Pending => self.minimum_rate.start_waiting(),
        }

        self.check_stall(cx, write_result)
    }

    fn check_stall<T>(
        &mut self,
        cx: &mut Context<'_>,
        io_result: Poll<std::io::Result<T>>,
    ) -> Poll<std::io::Result<T>> {
        let Self { stall_timeout, read_pause_timeout, allows_read_pauses, .. } = self;
        let (active_timeout, inactive_timeout) = if allows_read_pauses.load(Ordering::Relaxed) {
            (read_pause_timeout, stall_timeout)
        } else {
            (stall_timeout, read_pause_timeout)
        };
        inactive_timeout.reset();
        active_timeout.check_progress(cx, io_result)
    }
}

/// A timeout that starts with the first wait, and is reset by progress.
pub(super) struct IdleTimeout {
    limit: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl IdleTimeout {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, timer: None }
    }

    pub(super) fn reset(&mut self) {
        self.timer = None;
    }

    /// Ready once the limit has passed since the first poll after a reset.
    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let limit = self.limit;
        self.timer.get_or_insert_with(|| Box::pin(sleep(limit))).as_mut().poll(cx)
    }

    fn poll_timeout_error<T>(&mut self, cx: &mut Context<'_>, message: &'static str) -> Poll<std::io::Result<T>> {
        ready!(self.poll_expired(cx));
        Poll::Ready(Err(Error::new(ErrorKind::TimedOut, message)))
    }

    fn check_progress<T>(
        &mut self,
        cx: &mut Context<'_>,
        io_result: Poll<std::io::Result<T>>,
    ) -> Poll<std::io::Result<T>> {
        match io_result {
            Poll::Ready(result) => {
                self.reset();
                Poll::Ready(result)
            }
            Poll::Pending => self.poll_timeout_error(cx, "the client did not read the response in time"),
        }
    }
}
