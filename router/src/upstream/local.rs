//! Tries at the node that a cell endpoint runs in. These call the S3 service directly, on the client's task.
//!
//! Dropping the future or the response body cancels the request, as closing the connection does at another node.

use super::body::{Boxed, TryBody};
use bulkhead_model::NodeId;
use bulkhead_service::client;
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Response, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, combinators::UnsyncBoxBody};
use parking_lot::Mutex;
use std::{
    convert::Infallible,
    fmt,
    pin::Pin,
    task::{Context, Poll},
};
use tower::{Service, ServiceExt as _};

type Responding = BoxFuture<'static, Response<NodeBody>>;

/// The S3 service of this process.
pub struct LocalNode {
    pub id: NodeId,
    service: Box<dyn Fn(Request<TryBody>) -> Responding + Send + Sync>,
}

impl LocalNode {
    pub fn new<S, B>(id: NodeId, service: S) -> Self
    where
        S: Service<Request<TryBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
        B: Body<Data = Bytes, Error: Into<Boxed>> + Send + 'static,
    {
        let wrap = |body: B| NodeBody::Local(Mutex::new(body.map_err(Into::into).boxed_unsync()));
        let call = move |request| service.clone().oneshot(request).map(move |Ok(answer)| answer.map(wrap)).boxed();
        Self { id, service: Box::new(call) }
    }

    pub(super) fn call(&self, mut request: Request<TryBody>) -> Responding {
        // An HTTP/1.1 client would add the length, which clients of HTTP/2 may omit.
        if let Some(length) = request.body().size_hint().exact().filter(|length| *length > 0) {
            request.headers_mut().entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
        }
        (self.service)(request)
    }
}

impl fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LocalNode").field(&self.id).finish()
    }
}

/// The body of a node's answer.
#[derive(Debug)]
pub enum NodeBody {
    Remote(client::ResponseBody<TryBody>),
    /// The lock is never contended; it only makes the type `Sync`.
    Local(Mutex<UnsyncBoxBody<Bytes, Boxed>>),
}

impl Body for NodeBody {
    type Data = Bytes;
    type Error = Boxed;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Boxed>>> {
        match self.get_mut() {
            Self::Remote(body) => Pin::new(body).poll_frame(cx).map_err(Boxed::from),
            Self::Local(body) => Pin::new(body.get_mut()).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Remote(body) => body.is_end_stream(),
            // As on a connection, a body of known length ends with its last byte.
            Self::Local(_) => self.size_hint().exact() == Some(0),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Remote(body) => body.size_hint(),
            Self::Local(body) => body.lock().size_hint(),
        }
    }
}
