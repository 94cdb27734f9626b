//! The server side of the web console, which the router runs on a separate listener.
//!
//! The console stores no sessions and has no credentials for the fleet. It passes each request on with the caller's
//! credentials, and the cell or the control plane decides whether to allow it.

mod assets;
mod concurrency;
mod endpoints;
mod error;
mod headers;
mod limits;
mod operator;
mod origin;
mod s3;
mod sso;
mod zip;

pub use assets::Asset;

use axum::{
    Json,
    response::{IntoResponse as _, Response},
};
use bulkhead_router::console::{Backends, ConsoleConfig, ConsoleHandler, Origin, S3Handler, S3Ports};
use bulkhead_service::{
    Env,
    config::ConfigError,
    http::{ClientAddress, RequestBody},
    tls::TlsError,
};
use bytes::Bytes;
use error::ConsoleError;
use http::{Method, StatusCode, request::Parts};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde::Serialize;
use std::sync::Arc;

type Request = http::Request<RequestBody>;

/// The reasons that the console can fail to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    ClientSecret(#[from] ConfigError),
    #[error("console.providers cannot be used: {0}")]
    Tls(#[from] TlsError),
}

/// Handles the requests of the console's listener.
pub struct Console {
    config: ConsoleConfig,
    assets: &'static [Asset],
    s3: S3Handler,
    s3_ports: S3Ports,
    endpoints: endpoints::EndpointsHandler,
    operator_forwarder: operator::Forwarder,
    sso_providers: sso::Providers,
    downloads: zip::ZipDownloads,
}

/// The response to `GET /api/config`.
#[derive(Serialize)]
struct PublicConfig<'a> {
    s3_url: String,
    /// Whether this client may use the operator pages.
    #[serde(rename = "operators")]
    allows_operator_pages: bool,
    providers: Vec<sso::ProviderSummary<'a>>,
}

impl Console {
    /// Creates the console. It does not contact the identity providers, so that the router can start while they are
    /// down.
    ///
    /// # Errors
    /// Fails if a client secret or the system's CA certificates cannot be read.
    pub fn new(
        env: &Env,
        config: &ConsoleConfig,
        assets: &'static [Asset],
        backends: Backends<'_>,
    ) -> Result<Self, StartError> {
        Ok(Self {
            config: config.clone(),
            assets,
            operator_forwarder: operator::Forwarder::new(backends.control_plane, backends.transport),
            sso_providers: sso::Providers::new(&config.providers, env.clock.clone())?,
            downloads: zip::ZipDownloads::new(env.clone(), backends.s3.clone()),
            endpoints: endpoints::EndpointsHandler::new(backends.endpoint_lookup, env.clock.clone()),
            s3: backends.s3,
            s3_ports: backends.s3_ports,
        })
    }

    /// The handler for the router's console listener.
    pub fn into_handler(self) -> ConsoleHandler {
        let console = Arc::new(self);
        Arc::new(move |request| {
            let console = Arc::clone(&console);
            Box::pin(async move {
                let mut response = console.route(request).await.into_response();
                headers::add_security_headers(response.headers_mut());
                response
            })
        })
    }

    async fn route(&self, request: Request) -> Result<Response, ConsoleError> {
        let (head, body) = request.into_parts();
        let s3_origin = origin::s3_origin(&origin::from_request(&head)?, self.config.s3_url.as_ref(), self.s3_ports)?;
        let segments: Vec<&str> = head.uri.path().split('/').skip(1).collect();
        match (&head.method, segments.as_slice()) {
            (&Method::GET | &Method::HEAD, ["" | "callback"]) => {
                assets::serve(self.assets, "index.html", &head, &s3_origin)
            }
            (&Method::GET | &Method::HEAD, ["assets", path @ ..]) => {
                assets::serve(self.assets, &path.join("/"), &head, &s3_origin)
            }
            (&Method::GET, ["api", "config"]) => Ok(Json(self.public_config(&head, &s3_origin)).into_response()),
            (_, ["api", "s3"]) => s3::forward(&self.s3, head, body).await,
            (&Method::POST, ["api", "endpoints"]) => self.endpoints.list_urls(&self.s3, head, body).await,
            (&Method::POST, ["api", "zip"]) => {
                Ok(self.downloads.start(head, body).await.unwrap_or_else(ConsoleError::into_download_error_page))
            }
            (_, ["api", "operator", ..]) if !self.allows_operator_access(&head) => {
                Err(ConsoleError::forbidden(format!(
                    "operator access is not allowed from {}; connect from an address in console.operator_networks",
                    client_address(&head).0.ip().to_canonical()
                )))
            }
            (_, ["api", "operator", ..]) => self.operator_forwarder.forward(&head, body).await,
            (&Method::GET, ["api", "sso", name]) => self.sso_providers.code_flow_parameters(name).await,
            (&Method::POST, ["api", "sso", name, "token"]) => {
                self.sso_providers.exchange_grant(name, client_address(&head), body).await
            }
            _ => Err(ConsoleError::not_found("there is no such resource; this port serves the web console, not S3")),
        }
    }

    fn public_config(&self, head: &Parts, s3_origin: &Origin) -> PublicConfig<'_> {
        PublicConfig {
            s3_url: s3_origin.to_string(),
            allows_operator_pages: self.allows_operator_access(head),
            providers: self.sso_providers.summaries(),
        }
    }

    fn allows_operator_access(&self, head: &Parts) -> bool {
        self.config.operator_networks.iter().any(|network| network.contains(client_address(head).0.ip()))
    }
}

fn client_address(head: &Parts) -> ClientAddress {
    *head.extensions.get().expect("every listener records the client's address")
}

async fn read_body(body: RequestBody, bytes_max: usize) -> Result<Bytes, ConsoleError> {
    match Limited::new(body, bytes_max).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            let message = format!("the request body must not exceed {bytes_max} bytes");
            Err(ConsoleError::new(StatusCode::PAYLOAD_TOO_LARGE, "invalid", message))
        }
        Err(error) => Err(ConsoleError::invalid(error.to_string())),
    }
}
