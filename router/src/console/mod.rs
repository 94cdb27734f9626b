//! Starts the web console's listener and connects it to the router's S3 handler.
//!
//! The executable injects the console as a [`ConsoleFactory`], so that the router and the cell do not depend on it.

mod config;
mod origin;

pub use config::{ConsoleArea, ConsoleConfig, OidcProviderConfig};
pub use origin::Origin;

use crate::{Router, StartError, config::Config, phases};
use axum::{body::Body, response::Response};
use bulkhead_model::AccountId;
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, ClientError, FailoverClient},
    http::{ListenerOptions, RequestBody, ServerHandle, serve},
    tls::{PublicTls, TransportSecurity},
};
use futures::future::BoxFuture;
use http::{Method, Request};
use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

/// Creates the handler of the console's listener. Called only if the console is configured.
pub type ConsoleFactory = fn(&Env, &ConsoleConfig, Backends<'_>) -> anyhow::Result<ConsoleHandler>;

/// Serves a request to the console. If the request came through a trusted proxy, its extensions already describe the
/// original client.
pub type ConsoleHandler = Arc<dyn Fn(Request<RequestBody>) -> BoxFuture<'static, Response> + Send + Sync>;

/// Serves a request as if it had arrived at the S3 port.
pub type S3Handler = Arc<dyn Fn(Request<RequestBody>) -> BoxFuture<'static, Response> + Send + Sync>;

/// Queries the control plane for an account's endpoint URLs, with a timeout.
pub type EndpointLookup =
    Box<dyn Fn(AccountId, Duration) -> BoxFuture<'static, Result<Vec<String>, ClientError>> + Send + Sync>;

/// The services to which the console passes requests.
pub struct Backends<'a> {
    pub s3: S3Handler,
    pub s3_ports: S3Ports,
    pub endpoint_lookup: EndpointLookup,
    pub control_plane: &'a [SocketAddr],
    /// The TLS settings for connections to the control plane.
    pub transport: &'a TransportSecurity,
}

/// The ports on which the router serves S3 requests.
#[derive(Debug, Clone, Copy)]
pub struct S3Ports {
    /// `None` if the plain HTTP port only redirects to HTTPS.
    pub http: Option<u16>,
    pub https: Option<u16>,
}

/// Starts the console if it is configured. It shares the connection limits and trusted proxies of the S3 listeners.
pub(crate) async fn start(
    router: Arc<Router>,
    config: &Config,
    s3_options: ListenerOptions,
    console_factory: ConsoleFactory,
    s3_ports: S3Ports,
    certificates: Option<&PublicTls>,
    transport: &TransportSecurity,
) -> Result<Option<ServerHandle>, StartError> {
    let Some(console_config) = &config.console else { return Ok(None) };
    let env = router.env.clone();
    let s3: S3Handler = Arc::new(move |request| {
        let router = Arc::clone(&router);
        Box::pin(async move { phases::serve(&router, request).await.map(Body::new) })
    });

    let endpoints = endpoint_lookup(config, transport)?;
    let backends =
        Backends { s3, s3_ports, endpoint_lookup: endpoints, control_plane: &config.control_plane, transport };
    let console = console_factory(&env, console_config, backends).map_err(StartError::Console)?;
    let proxies = config.trusted_proxies.clone();
    let handler = tower::service_fn(move |request| {
        let response = console(proxies.set_client_address(request));
        async move { Ok::<_, Infallible>(response.await) }
    });

    let tls =
        console_config.tls.then(|| Arc::clone(&certificates.expect("console.tls requires [s3_tls]").server_config));
    let address = console_config.listen;
    let listener = serve(&env, address, ListenerOptions { name: "console", tls, ..s3_options }, handler).await;
    listener.map(Some).map_err(|error| StartError::Listen { address, error })
}

/// Returns a function that looks up an account's endpoints in the control plane. The console gets this function instead
/// of the machine token, the shared secret that authenticates routers to the control plane.
fn endpoint_lookup(config: &Config, transport: &TransportSecurity) -> Result<EndpointLookup, StartError> {
    let token = Token::watch_machine_token(&config.control_plane_token_file)?;
    let client = Client::new(Some(&token), transport.client_config());
    let control_plane = FailoverClient::new(client, &config.control_plane);
    Ok(Box::new(move |account, timeout| {
        let control_plane = control_plane.clone();
        let path = format!("/v1/accounts/{account}/endpoints");
        Box::pin(async move { control_plane.call_json_idempotent(Method::GET, &path, None::<&()>, timeout).await })
    }))
}
