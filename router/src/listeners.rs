//! The public S3 listeners of a router or a cell endpoint.

use crate::{Router, StartError, limits, proxies::TrustedProxies, redirect};
use bulkhead_service::{
    http::{Options, Running, Spelling, serve},
    tls::Public,
};
use futures::future::BoxFuture;
use std::{net::SocketAddr, sync::Arc};
use tower::ServiceExt as _;

/// The listener with TLS.
pub struct Https<'a> {
    pub name: &'static str,
    pub listen: SocketAddr,
    pub certificates: &'a Public,
    /// The plain listener redirects to this one.
    pub redirect: bool,
}

/// The options of a listener that tenants connect to.
pub fn options(name: &'static str, connections_per_source_max: usize, proxies: &TrustedProxies) -> Options {
    Options {
        connections_max: limits::CONNECTIONS_MAX,
        connections_per_source_max,
        proxies: Arc::clone(&proxies.proxy_protocol),
        ..Options::new(name)
    }
}

/// Starts the plain listener and the one with TLS, or neither. The future is boxed so that the request path is
/// compiled once, in this crate.
pub fn start<'a>(
    router: &'a Arc<Router>,
    plain: SocketAddr,
    options: Options,
    proxies: &TrustedProxies,
    https: Option<Https<'a>>,
) -> BoxFuture<'a, Result<(Running, Option<Running>), StartError>> {
    // The handler is cloned for each request.
    let proxies = Arc::new(proxies.clone());
    let spelling = Arc::new(Spelling::of_s3());
    let name_client = move |request| proxies.name_client(request);
    let handler = Arc::clone(router).handler().map_response(move |answer| spelling.apply(answer));
    Box::pin(async move {
        let mut secure = None;
        let mut redirect_to = None;
        if let Some(Https { name, listen, certificates, redirect }) = https {
            let options = Options { name, tls: Some(Arc::clone(&certificates.server)), ..options.clone() };
            let serving = serve(&router.env, listen, options, handler.clone().map_request(name_client.clone()));
            let running = serving.await.map_err(|why| StartError::Listen { address: listen, why })?;
            redirect_to = redirect.then_some(running.address.port());
            secure = Some(running);
        }
        let started = match redirect_to {
            Some(port) => {
                serve(&router.env, plain, options, redirect::to_port(port, handler).map_request(name_client)).await
            }
            None => serve(&router.env, plain, options, handler.map_request(name_client)).await,
        };
        if let Some(secure) = secure.take_if(|_| started.is_err()) {
            secure.stop().await;
        }
        Ok((started.map_err(|why| StartError::Listen { address: plain, why })?, secure))
    })
}
