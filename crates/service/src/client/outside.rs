//! Calls to servers outside the fleet. Adds none of the fleet's headers, follows no redirects and does not retry.

use super::{Body, ClientError, Connector, Pool, Transport, full, whole};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use std::{sync::Arc, time::Duration};

/// A client over [`Connector::outside`]. Cheap to clone; clones share the connections.
#[derive(Debug, Clone)]
pub struct OutsideClient(Arc<dyn Transport>);

impl OutsideClient {
    /// Without `tls`, only `http://` URLs work.
    pub fn new(tls: Option<rustls::ClientConfig>) -> Self {
        Self(Arc::new(Pool::<Body>::new(Connector::outside(tls), None)))
    }

    /// Sends a request and returns the response with any status.
    ///
    /// # Errors
    /// When the response is not complete within `timeout`, or is larger than `bytes_max`.
    pub fn call(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Response<Bytes>, ClientError>> {
        let answered = async move {
            let (head, body) = self.0.carry(request.map(full)).await?.into_parts();
            Ok(Response::from_parts(head, whole(body, bytes_max).await?))
        };
        Box::pin(
            async move { tokio::time::timeout(timeout, answered).await.unwrap_or(Err(ClientError::TimedOut(timeout))) },
        )
    }
}
