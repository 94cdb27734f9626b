//! The body of a request as handlers see it, with timeouts and a record of how far it was read.

use super::{
    BoxError, activity::Activity, body_pace::BodyPace, http2, minimum_rate::MinimumRate, timeout_stream::IdleTimeout,
};
use crate::env::Clock;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, Either, combinators::BoxBody};
use hyper::body::Incoming;
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

/// The reason why a request's body ended early.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("the client sent nothing for {} s", .0.as_secs())]
    Stalled(Duration),
    #[error("the client sends too slowly")]
    TooSlow,
    #[error("the body could not be read: {0}")]
    ReadFailed(#[source] BoxError),
}

/// Progress flag: a frame has arrived. A client that was waiting for `100 Continue` has therefore received it.
const FRAME_RECEIVED: u8 = 1;
/// Progress flag: the whole body has been read.
const ENDED: u8 = 2;

/// How far a handler has read a body. Shared between the body and the connection it came on.
#[derive(Debug, Clone)]
pub(super) struct ReadProgress(Arc<AtomicU8>);

impl ReadProgress {
    fn set_flags(&self, bits: u8) {
        self.0.fetch_or(bits, Ordering::Relaxed);
    }

    pub(super) fn has_received_frame(&self) -> bool {
        self.0.load(Ordering::Relaxed) & FRAME_RECEIVED != 0
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.load(Ordering::Relaxed) & ENDED != 0
    }
}

/// A request's body. A frame that does not arrive in time is an error.
pub struct RequestBody {
    incoming: Either<Incoming, Either<http2::Incoming, BoxBody<Bytes, BoxError>>>,
    progress: ReadProgress,
    stall_timeout: Duration,
    idle_timeout: IdleTimeout,
    minimum_rate: MinimumRate,
    /// `None` on an internal listener, and once the body has ended.
    pace: Option<Box<BodyPace>>,
}

impl RequestBody {
    pub(super) fn new(
        incoming: Either<Incoming, http2::Incoming>,
        stall_timeout: Duration,
        minimum_rate: MinimumRate,
    ) -> Self {
        let incoming = match incoming {
            Either::Left(http1) => Either::Left(http1),
            Either::Right(http2) => Either::Right(Either::Left(http2)),
        };
        Self::from_source(incoming, stall_timeout, minimum_rate)
    }

    fn from_source(
        incoming: Either<Incoming, Either<http2::Incoming, BoxBody<Bytes, BoxError>>>,
        stall_timeout: Duration,
        minimum_rate: MinimumRate,
    ) -> Self {
        let progress = ReadProgress(Arc::new(AtomicU8::new(if incoming.is_end_stream() { ENDED } else { 0 })));
        let idle_timeout = IdleTimeout::new(stall_timeout);
        Self { incoming, progress, stall_timeout, idle_timeout, minimum_rate, pace: None }
    }

    /// Lets the connection count as idle while this body lags.
    pub(super) fn reporting_lag_to(self, activity: &Activity) -> Self {
        let can_lag = activity.is_tracked() && !self.progress.has_ended();
        Self {
            pace: can_lag.then(|| Box::new(BodyPace::new(activity.clone(), self.minimum_rate.clock().clone()))),
            ..self
        }
    }

    /// Wraps any HTTP body, such as bytes in memory or another server's response, so that it can be used as a request
    /// body. `stall_timeout` limits the time without progress.
    pub fn from_http_body<B>(body: B, stall_timeout: Duration, clock: Clock) -> Self
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + Sync + 'static,
    {
        let body = body.map_err(Into::into).boxed();
        Self::from_source(Either::Right(Either::Right(body)), stall_timeout, MinimumRate::new(clock, stall_timeout, 1))
    }

    pub(super) fn progress(&self) -> ReadProgress {
        self.progress.clone()
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        match Pin::new(&mut this.incoming).poll_frame(cx) {
            Poll::Ready(frame) => {
                this.idle_timeout.reset();
                if matches!(frame, Some(Ok(_))) {
                    this.progress.set_flags(FRAME_RECEIVED);
                }
                if frame.is_none() || this.incoming.is_end_stream() {
                    this.progress.set_flags(ENDED);
                }

                let bytes = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
                if this.progress.has_ended() {
                    this.pace = None;
                } else if let Some(pace) = &mut this.pace {
                    pace.record_bytes(bytes);
                }

                if this.minimum_rate.record_and_check_too_slow(bytes) && !this.progress.has_ended() {
                    return Poll::Ready(Some(Err(BodyError::TooSlow)));
                }
                Poll::Ready(frame.map(|frame| frame.map_err(BodyError::ReadFailed)))
            }
            Poll::Pending => {
                this.minimum_rate.start_waiting();
                if let Some(pace) = &mut this.pace {
                    pace.record_wait(cx);
                }
                this.idle_timeout.poll_expired(cx).map(|()| Some(Err(BodyError::Stalled(this.stall_timeout))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

impl std::fmt::Debug for RequestBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RequestBody").field("size", &self.incoming.size_hint()).finish_non_exhaustive()
    }
}
