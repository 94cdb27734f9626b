//! The transport that carries calls to other processes: pooled connections or a simulated network.

use super::{Body, ClientError, Pool};
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use std::{error::Error, fmt};

/// Sends calls to other processes.
pub trait Transport: Send + Sync {
    /// Sends one call to the address in its URI.
    ///
    /// # Errors
    /// The kind of error indicates whether the call may have been executed.
    fn send(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>>;
}

impl Transport for Pool<Body> {
    fn send(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        if is_dropped_by_injected_fault(&request) {
            return Box::pin(std::future::pending());
        }

        let pool = self.clone();
        Box::pin(async move {
            let response = pool.request(request).await.map_err(|error| ClientError::from_pool(&error))?;
            Ok(response.map(|body| body.map_err(box_error).boxed_unsync()))
        })
    }
}

/// Returns whether an injected fault cuts this process off from the request's destination. The call then hangs until it
/// times out.
fn is_dropped_by_injected_fault(request: &Request<Body>) -> bool {
    request
        .uri()
        .authority()
        .is_some_and(|authority| crate::faults::injected_faults().drops_calls_to(authority.as_str()))
}

fn box_error(error: hyper::Error) -> Box<dyn Error + Send + Sync> {
    Box::new(error)
}

impl fmt::Debug for dyn Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}
