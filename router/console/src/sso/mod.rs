//! `/api/sso`: makes the OpenID Connect requests that the content security policy prevents the browser from making.
//!
//! The browser keeps the OAuth `state`, the nonce and the PKCE verifier. Cells and the control plane verify the ID
//! tokens.

mod provider;

use crate::{StartError, concurrency::ConcurrencyLimiter, error::ConsoleError, limits, read_body};
use axum::{
    Json,
    response::{IntoResponse as _, Response},
};
use bulkhead_router::console::{ConsoleArea, OidcProviderConfig};
use bulkhead_service::{
    env::Clock,
    http::{ClientAddress, RequestBody},
};
use percent_encoding::percent_decode_str;
use provider::Provider;
use serde::Serialize;
use std::{collections::BTreeMap, num::NonZeroU16};

pub struct Providers {
    providers: Vec<Provider>,
    limiter: ConcurrencyLimiter,
}

/// The public settings of a provider. If `only` is set, the provider can be used only for tenant sign-in or only for
/// operator sign-in.
#[derive(Serialize)]
pub struct ProviderSummary<'a> {
    name: &'a str,
    issuer: &'a str,
    client_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    only: &'a Option<ConsoleArea>,
}

/// The values that a client needs to start the OAuth authorization code flow.
#[derive(Serialize)]
struct CodeFlowParameters<'a> {
    issuer: &'a str,
    client_id: &'a str,
    authorization_endpoint: String,
    scopes: &'a [String],
    login_host: Option<&'a str>,
    login_port: Option<NonZeroU16>,
    refresh_parameters: Option<&'a BTreeMap<String, String>>,
}

impl Providers {
    pub fn new(configs: &[OidcProviderConfig], clock: Clock) -> Result<Self, StartError> {
        Ok(Self {
            providers: configs.iter().map(|config| Provider::new(config, clock.clone())).collect::<Result<_, _>>()?,
            limiter: ConcurrencyLimiter::new(
                "sign-ins",
                limits::OIDC_TOKEN_REQUESTS_MAX,
                limits::OIDC_TOKEN_REQUESTS_PER_SOURCE_MAX,
            ),
        })
    }

    pub fn summaries(&self) -> Vec<ProviderSummary<'_>> {
        let configs = self.providers.iter().map(|provider| &provider.config);
        configs
            .map(|OidcProviderConfig { name, issuer, client_id, only, .. }| ProviderSummary {
                name,
                issuer,
                client_id,
                only,
            })
            .collect()
    }

    pub async fn code_flow_parameters(&self, encoded_name: &str) -> Result<Response, ConsoleError> {
        let provider = self.find(encoded_name)?;
        let authorization_endpoint = provider.discovery_document().await?.authorization_endpoint;
        let config = &provider.config;
        let parameters = CodeFlowParameters {
            issuer: &config.issuer,
            client_id: &config.client_id,
            authorization_endpoint,
            scopes: &config.scopes,
            login_host: config.login_host.as_deref(),
            login_port: config.login_port,
            refresh_parameters: config.refresh_parameters.as_ref(),
        };
        Ok(Json(parameters).into_response())
    }

    /// Exchanges an authorization code or a refresh token for an ID token.
    pub async fn exchange_grant(
        &self,
        encoded_name: &str,
        peer: ClientAddress,
        body: RequestBody,
    ) -> Result<Response, ConsoleError> {
        let provider = self.find(encoded_name)?;
        let grant = serde_json::from_slice(&read_body(body, limits::SMALL_REQUEST_BYTES_MAX).await?).map_err(|_| {
            ConsoleError::invalid(
                "the body must be JSON with code, code_verifier and redirect_uri, or with refresh_token",
            )
        })?;
        let _permit = self.limiter.acquire(peer)?;
        Ok(Json(provider.exchange_grant(&grant).await?).into_response())
    }

    fn find(&self, encoded_name: &str) -> Result<&Provider, ConsoleError> {
        let name = percent_decode_str(encoded_name).decode_utf8_lossy();
        let provider = self.providers.iter().find(|provider| provider.config.name == name);
        provider.ok_or_else(|| ConsoleError::not_found(format!("identity provider {name:?} is not configured")))
    }
}
