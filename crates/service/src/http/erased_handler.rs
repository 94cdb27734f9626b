//! Erases the type of a [`Handler`], so that the HTTP and TLS code is compiled once and not for every listener.
//!
//! This costs two allocations for each request: one for the future and one for the response body.

use super::{BoxError, Handler, RequestBody};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Response};
use http_body::Body;
use http_body_util::{BodyExt as _, combinators::UnsyncBoxBody};
use std::sync::Arc;
use tower::ServiceExt as _;

pub(super) type ResponseBody = UnsyncBoxBody<Bytes, BoxError>;
pub(super) type ResponseFuture = BoxFuture<'static, Result<Response<ResponseBody>, BoxError>>;

#[derive(Clone)]
pub(super) struct ErasedHandler(Arc<dyn Fn(Request<RequestBody>) -> ResponseFuture + Send + Sync>);

impl ErasedHandler {
    pub fn new<S, B>(handler: S) -> Self
    where
        S: Handler<B>,
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let box_response = |result: Result<Response<B>, S::Error>| -> Result<Response<ResponseBody>, BoxError> {
            let response = result.map_err(Into::<BoxError>::into)?;
            Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()))
        };
        Self(Arc::new(move |request| handler.clone().oneshot(request).map(box_response).boxed()))
    }

    pub fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        (self.0)(request)
    }
}
