//! The public S3 listeners of a router or a cell endpoint.

use crate::{Router, StartError, proxies::TrustedProxies, redirect};
use bulkhead_service::{
    Env,
    http::{HeaderCase, ListenerOptions, ServerHandle, serve},
    tls::PublicTls,
};
use futures::future::BoxFuture;
use std::{net::SocketAddr, sync::Arc};
use tower::ServiceExt as _;

/// The configuration of the HTTPS listener.
pub struct HttpsConfig<'a> {
    pub name: &'static str,
    pub listen: SocketAddr,
    pub certificates: &'a PublicTls,
    /// Whether the plain HTTP listener redirects requests to this listener.
    pub redirects_http: bool,
}

/// Returns the options for the listeners that tenants connect to. Call it once for a process, so that they share their
/// limits.
pub fn options(
    name: &'static str,
    env: &Env,
    connections_per_source_max: usize,
    proxies: &TrustedProxies,
) -> ListenerOptions {
    ListenerOptions {
        trusted_proxies: Arc::clone(&proxies.proxy_protocol),
        ..ListenerOptions::public(name, &env.budgets, connections_per_source_max)
    }
}

/// Starts the plain HTTP listener and, if configured, the HTTPS listener. If either fails to start, neither is left
/// running. The future is boxed so that the request handling code is compiled once, in this crate.
pub fn start<'a>(
    router: &'a Arc<Router>,
    plain_address: SocketAddr,
    options: ListenerOptions,
    proxies: &TrustedProxies,
    https: Option<HttpsConfig<'a>>,
) -> BoxFuture<'a, Result<(ServerHandle, Option<ServerHandle>), StartError>> {
    // The handler is cloned for each request, so its state is kept behind `Arc`s.
    let proxies = Arc::new(proxies.clone());
    let header_case = Arc::new(HeaderCase::for_s3());
    let set_client_address = move |request| proxies.set_client_address(request);
    let handler = Arc::clone(router).handler().map_response(move |response| header_case.apply(response));

    Box::pin(async move {
        let mut tls_listener = None;
        let mut redirect_port = None;
        if let Some(HttpsConfig { name, listen, certificates, redirects_http: redirect }) = https {
            let options =
                ListenerOptions { name, tls: Some(Arc::clone(&certificates.server_config)), ..options.clone() };
            let start_future =
                serve(&router.env, listen, options, handler.clone().map_request(set_client_address.clone()));
            let listener = start_future.await.map_err(|error| StartError::Listen { address: listen, error })?;
            redirect_port = redirect.then_some(listener.address.port());
            tls_listener = Some(listener);
        }

        let plain_listener = match redirect_port {
            Some(port) => {
                serve(
                    &router.env,
                    plain_address,
                    options,
                    redirect::redirect_to_port(port, handler).map_request(set_client_address),
                )
                .await
            }
            None => serve(&router.env, plain_address, options, handler.map_request(set_client_address)).await,
        };

        if let Some(tls_listener) = tls_listener.take_if(|_| plain_listener.is_err()) {
            tls_listener.stop().await;
        }
        Ok((plain_listener.map_err(|error| StartError::Listen { address: plain_address, error })?, tls_listener))
    })
}
