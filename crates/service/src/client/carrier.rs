//! How a call reaches another process: over pooled connections, or over a simulated network.

use super::{Body, ClientError, Pool};
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use std::{error::Error, fmt, sync::Arc};

/// Carries calls in place of a network.
pub trait Transport: Send + Sync {
    /// Carries one call to the address in its URI.
    ///
    /// # Errors
    /// As for a network: the kind tells whether the call may have been executed.
    fn carry(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>>;
}

/// Pooled connections, or a [`Transport`] in their place.
#[derive(Clone)]
pub(super) enum Carrier {
    Pool(Pool<Body>),
    Other(Arc<dyn Transport>),
}

impl Carrier {
    pub fn carry(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        match self {
            Self::Pool(_) if is_lost(&request) => Box::pin(std::future::pending()),
            Self::Pool(pool) => {
                let pool = pool.clone();
                Box::pin(async move {
                    let response = pool.request(request).await.map_err(|error| ClientError::from_pool(&error))?;
                    Ok(response.map(|body| body.map_err(boxed).boxed_unsync()))
                })
            }
            Self::Other(transport) => transport.carry(request),
        }
    }
}

/// Whether an injected fault cuts this process off from the request's destination. The call then hangs until it times out.
fn is_lost(request: &Request<Body>) -> bool {
    request.uri().authority().is_some_and(|to| crate::faults::injected().loses(to.as_str()))
}

fn boxed(error: hyper::Error) -> Box<dyn Error + Send + Sync> {
    Box::new(error)
}

impl fmt::Debug for Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pool(_) => "Pool",
            Self::Other(_) => "Other",
        })
    }
}
