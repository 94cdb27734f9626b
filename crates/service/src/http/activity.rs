//! Tracks whether a connection is idle, which means that closing it would interrupt no request and no response.

use super::{BoxError, erased_handler::ResponseBody};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

/// Orders the moments at which connections became idle.
static NEXT_IDLE_NUMBER: AtomicU64 = AtomicU64::new(BUSY + 1);
const BUSY: u64 = 0;

/// The activity of one connection. Only the connection's task changes it. The default tracks nothing.
#[derive(Debug, Clone, Default)]
pub(super) struct Activity(Option<Arc<State>>);

#[derive(Debug, Default)]
struct State {
    requests: AtomicUsize,
    idle_since: AtomicU64,
}

impl Activity {
    /// Returns the activity of a new connection, which is idle.
    pub fn tracked() -> Self {
        let activity = Self(Some(Arc::default()));
        activity.record_all_sent();
        activity
    }

    /// Returns a number that is lower for a connection that has been idle for longer, or `None` if this one is busy.
    pub fn idle_since(&self) -> Option<u64> {
        Some(self.0.as_ref()?.idle_since.load(Ordering::Relaxed)).filter(|number| *number != BUSY)
    }

    /// Makes the connection busy until the result has been dropped and [`Self::record_all_sent`] is called.
    pub fn begin_request(&self) -> ActiveRequest {
        if let Some(state) = &self.0 {
            state.requests.fetch_add(1, Ordering::Relaxed);
            state.idle_since.store(BUSY, Ordering::Relaxed);
        }
        ActiveRequest(self.clone())
    }

    /// Records that the connection has no buffered output.
    pub fn record_all_sent(&self) {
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
