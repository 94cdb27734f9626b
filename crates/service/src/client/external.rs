//! Calls to servers outside the fleet. Adds none of the fleet's headers, follows no redirects and does not retry.

use super::{Body, ClientError, Connector, Pool, Transport, collect_body, full_body};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use std::{sync::Arc, time::Duration};

/// A client that uses [`Connector::external`]. Cheap to clone; clones share the connections.
#[derive(Debug, Clone)]
pub struct ExternalClient(Arc<dyn Transport>);

impl ExternalClient {
    /// Creates a client. Without `tls`, only `http://` URLs work.
    pub fn new(tls: Option<rustls::ClientConfig>) -> Self {
        Self(Arc::new(Pool::<Body>::new(Connector::external(tls), None)))
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// # Errors
    /// Fails if the response is not complete within `timeout`, or is larger than `bytes_max`.
    pub fn call(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Response<Bytes>, ClientError>> {
        let read_response = async move {
            let (head, body) = self.0.send(request.map(full_body)).await?.into_parts();
            Ok(Response::from_parts(head, collect_body(body, bytes_max).await?))
        };
        Box::pin(async move {
            tokio::time::timeout(timeout, read_response).await.unwrap_or(Err(ClientError::TimedOut(timeout)))
        })
    }
}
