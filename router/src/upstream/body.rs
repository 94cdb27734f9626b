//! Request bodies as they are sent to a cell, possibly in several attempts on different nodes.
//!
//! A large body is not read from the client until a cell asks for it (`100 Continue`, which every cell sends before it
//! reads). An attempt that is rejected after its headers, or whose node does not respond, can therefore be retried
//! elsewhere. Starting to read the body and abandoning an attempt use the same lock, so an abandoned attempt never
//! reads from the client.
//!
//! A cell gets a request only when the first bytes of its body have been prefetched, so slow clients are cut off by the
//! router and use no resources of a cell. The exception is clients that wait for `100 Continue`, which has to come from
//! the cell.

use crate::limits;
use bulkhead_service::http::{BodyError, RequestBody};
use bytes::{Bytes, BytesMut};
use futures::task::AtomicWaker;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
};

/// A type-erased body error.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A client's body, of which the first bytes may have arrived.
#[derive(Debug)]
pub struct PrefetchedBody {
    prefix: Bytes,
    rest: RequestBody,
}

impl PrefetchedBody {
    /// Wraps a body without reading any of it.
    pub fn unread(rest: RequestBody) -> Self {
        Self { prefix: Bytes::new(), rest }
    }

    /// Waits for the first bytes of `rest`.
    ///
    /// # Errors
    /// Fails if the client sends no bytes, or sends them too slowly.
    pub async fn prefetch(mut rest: RequestBody) -> Result<Self, BodyError> {
        let mut prefix = BytesMut::new();
        while prefix.len() < limits::PREFETCH_BYTES
            && let Some(frame) = rest.frame().await.transpose()?
        {
            match frame.into_data() {
                // In the usual case the first frame is large enough, so nothing is copied.
                Ok(data) if prefix.is_empty() && data.len() >= limits::PREFETCH_BYTES => {
                    return Ok(Self { prefix: data, rest });
                }
                Ok(data) => prefix.extend_from_slice(&data),
                Err(_trailers) => break,
            }
        }

        Ok(Self { prefix: prefix.freeze(), rest })
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if self.prefix.is_empty() {
            Pin::new(&mut self.rest).poll_frame(cx)
        } else {
            Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.prefix)))))
        }
    }

    fn is_end_stream(&self) -> bool {
        self.prefix.is_empty() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let prefix_len = self.prefix.len() as u64;
        let rest = self.rest.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(rest.lower() + prefix_len);
        if let Some(upper) = rest.upper() {
            hint.set_upper(upper + prefix_len);
        }
        hint
    }
}

/// A client's body that is streamed, shared by the attempts of one request.
#[derive(Debug)]
pub struct StreamedBody {
    body: Mutex<Option<PrefetchedBody>>,
    size: SizeHint,
    bytes_sent: AtomicU64,
    error: Mutex<Option<BodyError>>,
}

impl StreamedBody {
    /// Wraps a body that has not yet been sent to a cell.
    pub fn new(body: PrefetchedBody) -> Arc<Self> {
        let size = body.size_hint();
        Arc::new(Self { body: Mutex::new(Some(body)), size, bytes_sent: AtomicU64::new(0), error: Mutex::new(None) })
    }

    /// Bytes sent to cells so far.
    pub fn bytes_sent(&self) -> u64 {
        self.bytes_sent.load(Ordering::Relaxed)
    }

    /// Whether no attempt has started to read the body.
    pub fn is_unread(&self) -> bool {
        self.body.lock().is_some()
    }

    /// Whether the client's body ended early.
    pub fn has_failed(&self) -> bool {
        self.error.lock().is_some()
    }

    /// Takes the error with which the client's body ended early, if any.
    pub fn take_error(&self) -> Option<BodyError> {
        self.error.lock().take()
    }
}

/// Whether one attempt may read the streamed body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GateStatus {
    /// Waiting for the cell to ask for the body.
    Closed,
    /// The attempt may read the body.
    Open,
    /// The attempt must not read the body any more.
    Abandoned,
}

/// Controls whether an attempt may read the streamed body. Dropping the gate abandons the attempt.
#[derive(Debug)]
pub struct BodyGate {
    streamed_body: Arc<StreamedBody>,
    shared_gate: Arc<SharedGate>,
}

#[derive(Debug)]
struct SharedGate {
    status: Mutex<GateStatus>,
    reader_waker: AtomicWaker,
}

impl SharedGate {
    fn set_status(&self, status: GateStatus) {
        let mut current = self.status.lock();
        if *current != GateStatus::Abandoned {
            *current = status;
        }
        drop(current);
        self.reader_waker.wake();
    }
}

impl BodyGate {
    /// Creates a closed gate for a new attempt, and the body that the attempt sends.
    pub fn new(streamed_body: &Arc<StreamedBody>) -> (Self, AttemptBody) {
        let shared_gate =
            Arc::new(SharedGate { status: Mutex::new(GateStatus::Closed), reader_waker: AtomicWaker::new() });
        let gate = Self { streamed_body: Arc::clone(streamed_body), shared_gate: Arc::clone(&shared_gate) };
        (
            gate,
            AttemptBody::Streamed(Box::new(GatedBody {
                streamed_body: Arc::clone(streamed_body),
                shared_gate,
                body: None,
            })),
        )
    }

    /// Returns the callback that the HTTP client calls when the cell has sent `100 Continue`.
    pub fn open_callback(&self) -> impl Fn() + Send + Sync + 'static {
        let shared_gate = Arc::clone(&self.shared_gate);
        move || shared_gate.set_status(GateStatus::Open)
    }

    /// Abandons the attempt. Returns whether the body is still unread, so that another attempt can send it.
    pub fn abandon(self) -> bool {
        self.shared_gate.set_status(GateStatus::Abandoned);
        self.streamed_body.is_unread()
    }
}

impl Drop for BodyGate {
    fn drop(&mut self) {
        self.shared_gate.set_status(GateStatus::Abandoned);
    }
}

/// The body of one attempt.
#[derive(Debug)]
pub enum AttemptBody {
    Buffered(Option<Bytes>),
    Streamed(Box<GatedBody>),
}

/// Reads from the client once the gate is open.
#[derive(Debug)]
pub struct GatedBody {
    streamed_body: Arc<StreamedBody>,
    shared_gate: Arc<SharedGate>,
    body: Option<PrefetchedBody>,
}

/// The error that an attempt's body returns once the attempt is abandoned, for example because the response has already
/// finished.
#[derive(Debug, thiserror::Error)]
#[error("the attempt was cancelled")]
struct AbandonedError;

impl GatedBody {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.shared_gate.reader_waker.register(cx.waker());
        if self.body.is_none() {
            ready!(self.poll_take_body())?;
        } else if *self.shared_gate.status.lock() == GateStatus::Abandoned {
            return Poll::Ready(Some(Err(AbandonedError.into())));
        }

        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        match ready!(body.poll_frame(cx)) {
            Some(Ok(frame)) => {
                // HTTP trailers of the chunked transfer coding are hop-by-hop, so they are not forwarded.
                let Ok(data) = frame.into_data() else { return Poll::Ready(None) };
                self.streamed_body.bytes_sent.fetch_add(data.len() as u64, Ordering::Relaxed);
                Poll::Ready(Some(Ok(Frame::data(data))))
            }
            Some(Err(error)) => {
                let text = error.to_string();
                *self.streamed_body.error.lock() = Some(error);
                Poll::Ready(Some(Err(text.into())))
            }
            None => Poll::Ready(None),
        }
    }

    fn poll_take_body(&mut self) -> Poll<Result<(), BoxError>> {
        // Hold the status lock while taking the body. `BodyGate::abandon` sets the status under this lock and then
        // checks whether the body was taken, so the two cannot race.
        let status = self.shared_gate.status.lock();
        match *status {
            GateStatus::Closed => return Poll::Pending,
            GateStatus::Open => {}
            GateStatus::Abandoned => return Poll::Ready(Err(AbandonedError.into())),
        }

        self.body = self.streamed_body.body.lock().take();
        Poll::Ready(if self.body.is_some() { Ok(()) } else { Err(AbandonedError.into()) })
    }
}

impl Body for AttemptBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Self::Buffered(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Self::Streamed(gated_body) => gated_body.poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Buffered(bytes) => bytes.is_none(),
            Self::Streamed(gated_body) => gated_body.body.as_ref().is_some_and(PrefetchedBody::is_end_stream),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Buffered(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            Self::Streamed(gated_body) => {
                gated_body.body.as_ref().map_or(gated_body.streamed_body.size, PrefetchedBody::size_hint)
            }
        }
    }
}
