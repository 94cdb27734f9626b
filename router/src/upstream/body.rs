//! The body of a request, as its tries send it.
//!
//! A large body stays with the client until a cell asks for it (`100 Continue`, which every cell sends before it reads). So a
//! try that is refused at the head, or whose node is silent, can be repeated elsewhere. Taking the body and abandoning a try
//! use one lock: an abandoned try never reads from the client.
//!
//! A cell gets a request only when its body has begun to arrive: slow clients are the router's to cut off, and take nothing of
//! a cell. The exception are clients that wait for `100 Continue`, which has to come from the cell.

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

/// Any error of a body.
pub type Boxed = Box<dyn std::error::Error + Send + Sync>;

/// A client's body, of which the first bytes may have arrived.
#[derive(Debug)]
pub struct Begun {
    first: Bytes,
    rest: RequestBody,
}

impl Begun {
    /// A body of which nothing has been read.
    pub fn untouched(rest: RequestBody) -> Self {
        Self { first: Bytes::new(), rest }
    }

    /// Waits for the first bytes of `rest`.
    ///
    /// # Errors
    /// When the client sends none, or too slowly.
    pub async fn of(mut rest: RequestBody) -> Result<Self, BodyError> {
        let mut first = BytesMut::new();
        while first.len() < limits::FIRST_BYTES
            && let Some(frame) = rest.frame().await.transpose()?
        {
            match frame.into_data() {
                // The usual case: all at once, so nothing is copied.
                Ok(data) if first.is_empty() && data.len() >= limits::FIRST_BYTES => {
                    return Ok(Self { first: data, rest });
                }
                Ok(data) => first.extend_from_slice(&data),
                Err(_trailers) => break,
            }
        }
        Ok(Self { first: first.freeze(), rest })
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if self.first.is_empty() {
            Pin::new(&mut self.rest).poll_frame(cx)
        } else {
            Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.first)))))
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_empty() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let first = self.first.len() as u64;
        let rest = self.rest.size_hint();
        let mut all = SizeHint::new();
        all.set_lower(rest.lower() + first);
        if let Some(upper) = rest.upper() {
            all.set_upper(upper + first);
        }
        all
    }
}

/// A client's body that is streamed, shared by the tries of one request.
#[derive(Debug)]
pub struct Source {
    body: Mutex<Option<Begun>>,
    size: SizeHint,
    sent: AtomicU64,
    failed: Mutex<Option<BodyError>>,
}

impl Source {
    /// A body of which nothing has been sent to a cell.
    pub fn new(body: Begun) -> Arc<Self> {
        let size = body.size_hint();
        Arc::new(Self { body: Mutex::new(Some(body)), size, sent: AtomicU64::new(0), failed: Mutex::new(None) })
    }

    /// Bytes sent to cells so far.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Whether no try has begun to read it.
    pub fn is_untouched(&self) -> bool {
        self.body.lock().is_some()
    }

    /// Whether the client's body ended early.
    pub fn has_failed(&self) -> bool {
        self.failed.lock().is_some()
    }

    /// Why the client's body ended early, if it did. Returned once.
    pub fn take_failure(&self) -> Option<BodyError> {
        self.failed.lock().take()
    }
}

/// The state of one try's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Waiting for the cell to ask for the body.
    Closed,
    /// The try may read the body.
    Open,
    /// The try must not read the body any more.
    Abandoned,
}

/// Controls the body of a streamed try. Dropping it abandons the try.
#[derive(Debug)]
pub struct Gate {
    source: Arc<Source>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    stage: Mutex<Stage>,
    reader: AtomicWaker,
}

impl Shared {
    fn wake(&self, stage: Stage) {
        let mut current = self.stage.lock();
        if *current != Stage::Abandoned {
            *current = stage;
        }
        drop(current);
        self.reader.wake();
    }
}

impl Gate {
    /// Starts a new try of `source`, and returns its body.
    pub fn new(source: &Arc<Source>) -> (Self, TryBody) {
        let shared = Arc::new(Shared { stage: Mutex::new(Stage::Closed), reader: AtomicWaker::new() });
        let gate = Self { source: Arc::clone(source), shared: Arc::clone(&shared) };
        (gate, TryBody::Streamed(Streamed { source: Arc::clone(source), shared, taken: None }))
    }

    /// Called by the HTTP client when the cell has answered `100 Continue`.
    pub fn opener(&self) -> impl Fn() + Send + Sync + 'static {
        let shared = Arc::clone(&self.shared);
        move || shared.wake(Stage::Open)
    }

    /// Abandons the try. Returns whether the body is untouched, so that another try can send it.
    pub fn abandon(self) -> bool {
        self.shared.wake(Stage::Abandoned);
        self.source.is_untouched()
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.shared.wake(Stage::Abandoned);
    }
}

/// The body of one try.
#[derive(Debug)]
pub enum TryBody {
    Whole(Option<Bytes>),
    Streamed(Streamed),
}

/// Reads from the client once the gate is open.
#[derive(Debug)]
pub struct Streamed {
    source: Arc<Source>,
    shared: Arc<Shared>,
    taken: Option<Begun>,
}

/// The answer to the client has ended, so nobody needs the rest of the request.
#[derive(Debug, thiserror::Error)]
#[error("the attempt was cancelled")]
struct Abandoned;

impl Streamed {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Boxed>>> {
        self.shared.reader.register(cx.waker());
        if self.taken.is_none() {
            ready!(self.poll_take())?;
        } else if *self.shared.stage.lock() == Stage::Abandoned {
            return Poll::Ready(Some(Err(Abandoned.into())));
        }
        let Some(body) = &mut self.taken else { return Poll::Ready(None) };
        match ready!(body.poll_frame(cx)) {
            Some(Ok(frame)) => {
                // Trailers of the transfer coding are hop-by-hop, so they end here.
                let Ok(data) = frame.into_data() else { return Poll::Ready(None) };
                self.source.sent.fetch_add(data.len() as u64, Ordering::Relaxed);
                Poll::Ready(Some(Ok(Frame::data(data))))
            }
            Some(Err(error)) => {
                let text = error.to_string();
                *self.source.failed.lock() = Some(error);
                Poll::Ready(Some(Err(text.into())))
            }
            None => Poll::Ready(None),
        }
    }

    fn poll_take(&mut self) -> Poll<Result<(), Boxed>> {
        // Keep this lock while taking the body: `Gate::abandon` changes the stage under it before it looks for the body.
        let stage = self.shared.stage.lock();
        match *stage {
            Stage::Closed => return Poll::Pending,
            Stage::Open => {}
            Stage::Abandoned => return Poll::Ready(Err(Abandoned.into())),
        }
        self.taken = self.source.body.lock().take();
        Poll::Ready(if self.taken.is_some() { Ok(()) } else { Err(Abandoned.into()) })
    }
}

impl Body for TryBody {
    type Data = Bytes;
    type Error = Boxed;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Boxed>>> {
        match self.get_mut() {
            Self::Whole(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Self::Streamed(streamed) => streamed.poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_none(),
            Self::Streamed(streamed) => streamed.taken.as_ref().is_some_and(Begun::is_end_stream),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            Self::Streamed(streamed) => streamed.taken.as_ref().map_or(streamed.source.size, Begun::size_hint),
        }
    }
}
