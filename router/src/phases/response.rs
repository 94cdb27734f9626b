//! The response body for the client, and the resources that are held until it has finished.

use super::RequestContext;
use crate::{
    Router,
    limits::STREAM_STALL_TIMEOUT,
    upstream::{attempt::AttemptGuard, body::BoxError, local_node::NodeBody},
};
use bulkhead_s3::Call;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _, Shared};
use http_body::{Body, Frame, SizeHint};
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::time::{Instant, Sleep, sleep_until};

/// The last line that an event stream (a ListenBucketNotification response) sends at shutdown. It is deliberately not
/// JSON, so that clients report an error. If the stream simply ended, they would reconnect silently and miss events.
const SHUTDOWN_LINE: &[u8] = b"The stream of events has ended. ServiceUnavailable: The server is shutting down.\n";

/// The body of the response to the client.
#[derive(Debug)]
pub struct ResponseBody {
    content: Content,
    /// The request is logged and counted when this context is dropped, at the end of the response.
    cx: Box<RequestContext>,
    /// Resolves at shutdown. It is set only for an event stream, which would otherwise never end.
    shutdown: Option<Shared<BoxFuture<'static, ()>>>,
}

#[derive(Debug)]
enum Content {
    Generated(Option<Bytes>),
    Forwarded {
        node_body: NodeBody,
        guard: AttemptGuard,
        /// Whether the router is waiting for the cell, and not for the client.
        is_waiting_for_cell: bool,
        stall_timer: StallTimer,
    },
}

/// Detects that a node has stopped sending a response body. Without it, the response would hang for as long as the
/// connection stays open.
#[derive(Debug, Default)]
struct StallTimer {
    /// The timer is not reset for every frame. When it fires, it is rearmed if the node has sent something in the
    /// meantime.
    timer: Option<Pin<Box<Sleep>>>,
    waiting_since: Option<Instant>,
}

impl StallTimer {
    /// Whether the node has sent nothing for too long.
    fn has_expired(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let deadline = *self.waiting_since.get_or_insert(now) + STREAM_STALL_TIMEOUT;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        while timer.as_mut().poll(cx).is_ready() {
            if timer.deadline() >= deadline {
                return true;
            }
            timer.as_mut().reset(deadline);
        }

        false
    }
}

impl ResponseBody {
    /// Creates a body that the router generated itself.
    pub fn generated(bytes: Bytes, cx: RequestContext) -> Self {
        let content = Content::Generated((!bytes.is_empty()).then_some(bytes));
        Self::new(content, cx)
    }

    /// Creates a body that streams the cell's response.
    pub fn forwarded(node_body: NodeBody, guard: AttemptGuard, cx: RequestContext) -> Self {
        Self::new(
            Content::Forwarded { node_body, guard, is_waiting_for_cell: false, stall_timer: StallTimer::default() },
            cx,
        )
    }

    /// Makes the body end when the router shuts down, if it is an event stream.
    #[must_use]
    pub fn until_shutdown(self, router: &Router) -> Self {
        let is_event_stream = self.cx.identity.operation.is_some_and(Call::is_event_stream);
        Self {
            shutdown: is_event_stream.then(|| router.env.tasks.drain_token().cancelled_owned().boxed().shared()),
            ..self
        }
    }

    fn new(content: Content, cx: RequestContext) -> Self {
        let mut body = Self { content, cx: Box::new(cx), shutdown: None };
        body.cx.outcome.is_complete = body.is_end_stream();
        body
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let (frame, was_waiting_for_cell) = match &mut this.content {
            Content::Generated(bytes) => (bytes.take().map(|bytes| Ok(Frame::data(bytes))), false),
            Content::Forwarded { node_body, is_waiting_for_cell, stall_timer, .. } => {
                let poll_result = Pin::new(node_body).poll_frame(cx);
                let was_waiting_for_cell = std::mem::replace(is_waiting_for_cell, poll_result.is_pending());
                if poll_result.is_ready() {
                    stall_timer.waiting_since = None;
                    (ready!(poll_result), was_waiting_for_cell)
                } else if this.shutdown.take_if(|shutdown| shutdown.poll_unpin(cx).is_ready()).is_some() {
                    this.content = Content::Generated(None);
                    (Some(Ok(Frame::data(Bytes::from_static(SHUTDOWN_LINE)))), false)
                } else if stall_timer.has_expired(cx, this.cx.clock.now()) {
                    (Some(Err("the node stopped sending".into())), true)
                } else {
                    return Poll::Pending;
                }
            }
        };

        let is_finished = frame.is_none() || this.is_end_stream();
        let outcome = &mut this.cx.outcome;
        outcome.is_complete |= is_finished;
        match &frame {
            Some(Ok(frame)) => outcome.response_bytes += frame.data_ref().map_or(0, |data| data.len() as u64),
            Some(Err(_)) => {
                outcome.is_truncated_by_cell = true;
                outcome.is_complete = false;
                // A cell closes the connection if the response is not being read, which happens when the client is
                // slow. The error therefore counts as a node failure only if the router was waiting for the cell.
                if let (true, Content::Forwarded { guard, .. }, Some(cell)) =
                    (was_waiting_for_cell, &this.content, &this.cx.cell)
                {
                    cell.record_failure(&guard.in_flight, this.cx.clock.now());
                }
            }
            None => {}
        }

        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Generated(bytes) => bytes.is_none(),
            Content::Forwarded { node_body, .. } => node_body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Generated(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            Content::Forwarded { node_body, .. } => node_body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;
    use std::{future::poll_fn, time::Duration};
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn stall_timer_expires_only_after_continuous_silence() {
        const SECOND: Duration = Duration::from_secs(1);
        let clock = Clock::system();
        let mut stall_timer = StallTimer::default();
        for _ in 0..3 {
            assert!(
                !poll_fn(|cx| Poll::Ready(stall_timer.has_expired(cx, clock.now()))).await,
                "the wait has only just started"
            );
            advance(STREAM_STALL_TIMEOUT - SECOND).await;
            stall_timer.waiting_since = None;
        }

        let started_at = clock.now();
        poll_fn(|cx| if stall_timer.has_expired(cx, clock.now()) { Poll::Ready(()) } else { Poll::Pending }).await;
        let elapsed = clock.now() - started_at;
        assert!((STREAM_STALL_TIMEOUT..STREAM_STALL_TIMEOUT + SECOND).contains(&elapsed), "{elapsed:?}");
    }
}
