//! Starts the web console's listener and connects it to the router's S3 handler.

use crate::{Router, StartError, config::Config, phases};
use axum::body::Body;
use bulkhead_console::{Asset, Backends, Console, EndpointLookup, S3Handler, S3Ports};
use bulkhead_service::{
    client::{Client, Endpoints},
    config::read_token,
    http::{Options, Running, serve},
    tls::{Public, Wire},
};
use http::Method;
use std::{convert::Infallible, sync::Arc};

/// Starts the console if it is configured. It has the same limits and trusted proxies as the S3 listeners.
pub async fn start(
    router: Arc<Router>,
    config: &Config,
    assets: &'static [Asset],
    s3_ports: S3Ports,
    certificates: Option<&Public>,
    wire: &Wire,
) -> Result<Option<Running>, StartError> {
    let Some(settings) = &config.console else { return Ok(None) };
    let env = router.env.clone();
    let s3: S3Handler = Arc::new(move |request| {
        let router = Arc::clone(&router);
        Box::pin(async move { phases::serve(&router, request).await.map(Body::new) })
    });
    let endpoints = endpoint_lookup(config, wire)?;
    let backends = Backends { s3, s3_ports, endpoints, control_plane: &config.control_plane, wire };
    let console = Arc::new(Console::new(&env, settings, assets, backends)?);
    let proxies = config.trusted_proxies.clone();
    let handler = tower::service_fn(move |request| {
        let response = Arc::clone(&console).serve(proxies.name_client(request));
        async move { Ok::<_, Infallible>(response.await) }
    });
    let tls = settings.tls.then(|| Arc::clone(&certificates.expect("console.tls requires [s3_tls]").server));
    let address = settings.listen;
    let running = serve(&env, address, Options { tls, ..config.listener_options("console") }, handler).await;
    running.map(Some).map_err(|why| StartError::Listen { address, why })
}

/// Lets the console make this one call to the control plane without giving it the machine token.
fn endpoint_lookup(config: &Config, wire: &Wire) -> Result<EndpointLookup, StartError> {
    let client = Client::new(Some(&read_token(&config.control_plane_token_file)?), wire.client());
    let control_plane = Endpoints::new(client, &config.control_plane);
    Ok(Box::new(move |account, timeout| {
        let (control_plane, path) = (control_plane.clone(), format!("/v1/accounts/{account}/endpoints"));
        Box::pin(async move { control_plane.repeatable(Method::GET, &path, None::<&()>, timeout).await })
    }))
}
