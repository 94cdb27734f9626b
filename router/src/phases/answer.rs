//! The answer to the client, and what is held until it has ended.

use super::RequestCx;
use crate::{
    Router,
    limits::STREAM_STALL_TIMEOUT,
    upstream::{attempt::TryGuard, body::Boxed, local::NodeBody},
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

/// The last line of a stream of events. Clients report a line that is not JSON, but would reconnect silently after a plain end and miss events.
const SHUTDOWN_LINE: &[u8] = b"The stream of events has ended. ServiceUnavailable: The server is shutting down.\n";

/// The body of the answer to the client.
#[derive(Debug)]
pub struct AnswerBody {
    content: Content,
    /// Recorded when it is dropped, at the end of the answer.
    cx: Box<RequestCx>,
    /// Ends an endless answer.
    shutdown: Option<Shared<BoxFuture<'static, ()>>>,
}

#[derive(Debug)]
enum Content {
    Made(Option<Bytes>),
    Passed {
        incoming: NodeBody,
        held: TryGuard,
        /// The router waits for the cell, not for the client.
        awaits_cell: bool,
        stall: Stall,
    },
}

/// Ends an answer whose node has stopped sending. While the connection stays open, nothing else would.
#[derive(Debug, Default)]
struct Stall {
    /// Set once for many frames. When it fires, it is reset if the node has sent something since.
    timer: Option<Pin<Box<Sleep>>>,
    since: Option<Instant>,
}

impl Stall {
    /// Whether the node has sent nothing for too long.
    fn is_over(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let until = *self.since.get_or_insert(now) + STREAM_STALL_TIMEOUT;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(until)));
        while timer.as_mut().poll(cx).is_ready() {
            if timer.deadline() >= until {
                return true;
            }
            timer.as_mut().reset(until);
        }
        false
    }
}

impl AnswerBody {
    /// The router's own answer.
    pub fn made(bytes: Bytes, cx: RequestCx) -> Self {
        let content = Content::Made((!bytes.is_empty()).then_some(bytes));
        Self::new(content, cx)
    }

    /// The cell's answer.
    pub fn passed(incoming: NodeBody, held: TryGuard, cx: RequestCx) -> Self {
        Self::new(Content::Passed { incoming, held, awaits_cell: false, stall: Stall::default() }, cx)
    }

    /// Ends a stream of events when the router stops.
    #[must_use]
    pub fn until_shutdown(self, router: &Router) -> Self {
        let is_endless = self.cx.identity.call == Some(Call::ListenBucketNotification);
        Self { shutdown: is_endless.then(|| router.env.tasks.draining().cancelled_owned().boxed().shared()), ..self }
    }

    fn new(content: Content, cx: RequestCx) -> Self {
        let mut body = Self { content, cx: Box::new(cx), shutdown: None };
        body.cx.result.complete = body.is_end_stream();
        body
    }
}

impl Body for AnswerBody {
    type Data = Bytes;
    type Error = Boxed;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Boxed>>> {
        let this = self.get_mut();
        let (frame, was_awaited) = match &mut this.content {
            Content::Made(bytes) => (bytes.take().map(|bytes| Ok(Frame::data(bytes))), false),
            Content::Passed { incoming, awaits_cell, stall, .. } => {
                let polled = Pin::new(incoming).poll_frame(cx);
                let was_awaited = std::mem::replace(awaits_cell, polled.is_pending());
                if polled.is_ready() {
                    stall.since = None;
                    (ready!(polled), was_awaited)
                } else if this.shutdown.take_if(|shutdown| shutdown.poll_unpin(cx).is_ready()).is_some() {
                    this.content = Content::Made(None);
                    (Some(Ok(Frame::data(Bytes::from_static(SHUTDOWN_LINE)))), false)
                } else if stall.is_over(cx, this.cx.clock.now()) {
                    (Some(Err("the node stopped sending".into())), true)
                } else {
                    return Poll::Pending;
                }
            }
        };
        let ended = frame.is_none() || this.is_end_stream();
        let result = &mut this.cx.result;
        result.complete |= ended;
        match &frame {
            Some(Ok(frame)) => result.bytes += frame.data_ref().map_or(0, |data| data.len() as u64),
            Some(Err(_)) => {
                result.broken_by_cell = true;
                result.complete = false;
                // A cell may cut off a client that does not read. That is no fault of the node.
                if let (true, Content::Passed { held, .. }, Some(cell)) = (was_awaited, &this.content, &this.cx.cell) {
                    cell.failed(&held.in_flight, this.cx.clock.now());
                }
            }
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Made(bytes) => bytes.is_none(),
            Content::Passed { incoming, .. } => incoming.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Made(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            Content::Passed { incoming, .. } => incoming.size_hint(),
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
    async fn an_answer_ends_when_its_node_has_been_silent_for_long_and_not_while_it_goes_on() {
        const SECOND: Duration = Duration::from_secs(1);
        let clock = Clock::system();
        let mut stall = Stall::default();
        for _ in 0..3 {
            assert!(!poll_fn(|cx| Poll::Ready(stall.is_over(cx, clock.now()))).await, "it has just begun to wait");
            advance(STREAM_STALL_TIMEOUT - SECOND).await;
            stall.since = None;
        }
        let begun = clock.now();
        poll_fn(|cx| if stall.is_over(cx, clock.now()) { Poll::Ready(()) } else { Poll::Pending }).await;
        let took = clock.now() - begun;
        assert!((STREAM_STALL_TIMEOUT..STREAM_STALL_TIMEOUT + SECOND).contains(&took), "{took:?}");
    }
}
