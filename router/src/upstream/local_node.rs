//! Sends a cell endpoint's requests to the node that runs in the same process. The node's S3 service is called
//! directly, without a connection, on the task that serves the client.
//!
//! Dropping the future or the response body cancels the request, as closing the connection does for a remote node.

use super::body::{AttemptBody, BoxError};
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

type ResponseFuture = BoxFuture<'static, Response<NodeBody>>;

/// The S3 service of this process.
pub struct LocalNode {
    pub id: NodeId,
    service: Box<dyn Fn(Request<AttemptBody>) -> ResponseFuture + Send + Sync>,
}

impl LocalNode {
    pub fn new<S, B>(id: NodeId, service: S) -> Self
    where
        S: Service<Request<AttemptBody>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let wrap = |body: B| NodeBody::Local(Mutex::new(body.map_err(Into::into).boxed_unsync()));
        let call = move |request| service.clone().oneshot(request).map(move |Ok(response)| response.map(wrap)).boxed();
        Self { id, service: Box::new(call) }
    }

    pub(super) fn call(&self, mut request: Request<AttemptBody>) -> ResponseFuture {
        // Add `Content-Length`, as the HTTP/1.1 client does for remote nodes. A request that arrived over HTTP/2 may
        // lack it.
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

/// The body of a node's response.
#[derive(Debug)]
pub enum NodeBody {
    Remote(client::ResponseBody<AttemptBody>),
    /// The lock is never contended; it only makes the type `Sync`.
    Local(Mutex<UnsyncBoxBody<Bytes, BoxError>>),
}

impl Body for NodeBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Self::Remote(body) => Pin::new(body).poll_frame(cx).map_err(BoxError::from),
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
