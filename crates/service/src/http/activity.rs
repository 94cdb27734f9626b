//! Tracks whether a connection is idle, which means that closing it would interrupt no response, and no request whose
//! client keeps up.

use super::{BoxError, erased_handler::ResponseBody};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Orders the moments at which connections became idle.
static NEXT_IDLE_NUMBER: AtomicU64 = AtomicU64::new(BUSY + 1);
const BUSY: u64 = 0;

/// The activity of one connection. The default tracks nothing.
#[derive(Debug, Clone, Default)]
pub(super) struct Activity(Option<Arc<State>>);

#[derive(Debug, Default)]
struct State {
    /// Only the connection's task changes these two.
    requests: AtomicUsize,
    idle_since: AtomicU64,
    /// The requests whose bodies lag, and the moment at which the last of them began to.
    lagging_requests: AtomicUsize,
    lagging_since: AtomicU64,
}

impl Activity {
    /// Returns the activity of a new connection, which is idle.
    pub fn tracked() -> Self {
        let activity = Self(Some(Arc::default()));
        activity.record_all_sent();
        activity
    }

    pub fn is_tracked(&self) -> bool {
        self.0.is_some()
    }

    /// Returns a number that is lower for a connection that has been idle for longer, or `None` if this one is busy.
    pub fn idle_since(&self) -> Option<u64> {
        let state = self.0.as_ref()?;
        let requests = state.requests.load(Ordering::Relaxed);
        let do_all_lag = requests > 0 && state.lagging_requests.load(Ordering::Relaxed) >= requests;
        let since = if do_all_lag { &state.lagging_since } else { &state.idle_since };
        Some(since.load(Ordering::Relaxed)).filter(|number| *number != BUSY)
    }

    /// Makes the connection busy until the result has been dropped and all output has been flushed.
    pub fn begin_request(&self) -> ActiveRequest {
        if let Some(state) = &self.0 {
            state.requests.fetch_add(1, Ordering::Relaxed);
            state.idle_since.store(BUSY, Ordering::Relaxed);
        }
        ActiveRequest(self.clone())
    }

    /// Stops one request from keeping the connection busy, until the result is dropped.
    pub fn begin_lag(&self) -> LaggingRequest {
        if let Some(state) = &self.0 {
            state.lagging_since.store(NEXT_IDLE_NUMBER.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
            state.lagging_requests.fetch_add(1, Ordering::Relaxed);
        }
        LaggingRequest(self.clone())
    }

    /// Keeps the connection busy if `result` shows that output has to wait.
    fn record_output<T>(&self, result: Poll<T>) -> Poll<T> {
        if let Some(state) = &self.0
            && result.is_pending()
        {
            state.idle_since.store(BUSY, Ordering::Relaxed);
        }
        result
    }

    /// Records that the connection has no buffered output.
    fn record_all_sent(&self) {
        if let Some(state) = &self.0
            && state.requests.load(Ordering::Relaxed) == 0
            && self.idle_since().is_none()
        {
            state.idle_since.store(NEXT_IDLE_NUMBER.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
        }
    }
}

/// A request whose response has not been produced completely.
pub(super) struct ActiveRequest(Activity);

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        if let Some(state) = &self.0.0 {
            state.requests.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A request whose body lags.
pub(super) struct LaggingRequest(Activity);

impl Drop for LaggingRequest {
    fn drop(&mut self) {
        if let Some(state) = &self.0.0 {
            state.lagging_requests.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// A stream that keeps its connection busy while it has unsent output.
pub(super) struct ActivityStream<IO> {
    pub io: IO,
    pub activity: Activity,
}

impl<IO: AsyncRead + Unpin> AsyncRead for ActivityStream<IO> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for ActivityStream<IO> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.activity.record_output(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.activity.record_output(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        if result.is_ready() {
            self.activity.record_all_sent();
        }
        self.activity.record_output(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// A response body that keeps its request active.
pub(super) struct ActiveBody {
    pub body: ResponseBody,
    pub _request: ActiveRequest,
}

impl Body for ActiveBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
