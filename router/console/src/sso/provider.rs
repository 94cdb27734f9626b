//! A client for the discovery document and the token endpoint of one OpenID Connect provider.

use crate::{StartError, error::ConsoleError, limits};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bulkhead_model::text::without_bom;
use bulkhead_router::console::{OidcProviderConfig, Origin};
use bulkhead_s3_client::QUERY_ENCODE_SET;
use bulkhead_service::{client::ExternalClient, config::ConfigError, env::Clock};
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use percent_encoding::utf8_percent_encode;
use serde::{Deserialize, Serialize};
use std::{fmt::Display, fs, path::Path};
use tokio::{sync::Mutex, time::Instant};

pub struct Provider {
    pub config: OidcProviderConfig,
    client_secret: Option<String>,
    client: ExternalClient,
    clock: Clock,
    /// The cached discovery document. The mutex stays locked while the document is fetched, so that concurrent requests
    /// share the result.
    discovery_cache: Mutex<Option<CachedDiscovery>>,
}

struct CachedDiscovery {
    expires_at: Instant,
    result: Result<DiscoveryDocument, ConsoleError>,
}

/// The provider's OpenID Connect discovery document.
#[derive(Clone, Deserialize)]
pub struct DiscoveryDocument {
    issuer: String,
    pub authorization_endpoint: String,
    token_endpoint: String,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
pub enum Grant {
    Code { code: String, code_verifier: String, redirect_uri: String },
    Refresh { refresh_token: String },
}

/// The tokens that are returned to the browser. The access token is omitted, because the browser does not need it and
/// other services might accept it as a credential.
#[derive(Deserialize, Serialize)]
pub struct Tokens {
    id_token: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    refresh_token: Option<String>,
    /// The lifetime of the refresh token in seconds. No standard defines this field, so its type may vary.
    #[serde(skip_serializing_if = "Option::is_none")]
    refresh_expires_in: Option<serde_json::Value>,
}

#[derive(Deserialize)]
struct TokenErrorResponse {
    error: String,
    error_description: Option<String>,
}

impl Provider {
    pub fn new(config: &OidcProviderConfig, clock: Clock) -> Result<Self, StartError> {
        Ok(Self {
            config: config.clone(),
            client_secret: config.client_secret_file.as_deref().map(read_secret).transpose()?,
            client: ExternalClient::for_url(&config.issuer, None)?,
            clock,
            discovery_cache: Mutex::default(),
        })
    }

    pub async fn discovery_document(&self) -> Result<DiscoveryDocument, ConsoleError> {
        let mut cache = self.discovery_cache.lock().await;
        if let Some(cached) = cache.as_ref().filter(|cached| self.clock.now() < cached.expires_at) {
            return cached.result.clone();
        }
        let result = self
            .fetch_discovery_document()
            .await
            .inspect_err(|error| tracing::warn!(%error, "OpenID discovery failed"));
        let lifetime =
            if result.is_ok() { limits::OIDC_DISCOVERY_CACHE_TTL } else { limits::OIDC_DISCOVERY_FAILURE_CACHE_TTL };
        *cache = Some(CachedDiscovery { expires_at: self.clock.now() + lifetime, result: result.clone() });
        result
    }

    async fn fetch_discovery_document(&self) -> Result<DiscoveryDocument, ConsoleError> {
        let issuer = &self.config.issuer;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let response = self.send(Request::get(&url).body(Bytes::new())).await?;
        if response.status() != StatusCode::OK {
            return Err(self.provider_error(format!("{url} returned {}", response.status())));
        }

        let discovery_document: DiscoveryDocument = serde_json::from_slice(response.body())
            .map_err(|error| self.provider_error(format!("{url} is not a discovery document: {error}")))?;
        if discovery_document.issuer != *issuer {
            return Err(self.provider_error(format!(
                "it reports issuer {:?}, but {issuer:?} is configured",
                discovery_document.issuer
            )));
        }

        for endpoint in [&discovery_document.authorization_endpoint, &discovery_document.token_endpoint] {
            let is_allowed_loopback =
                !is_https(issuer) && Origin::from_url(endpoint).is_some_and(|origin| origin.is_loopback());
            if !is_https(endpoint) && !is_allowed_loopback {
                return Err(self.provider_error(format!("its endpoint {endpoint:?} is not an HTTPS URL")));
            }
        }

        Ok(discovery_document)
    }

    /// Exchanges `grant` for tokens at the token endpoint. Never retries, because an authorization code can be used
    /// only once.
    pub async fn exchange_grant(&self, grant: &Grant) -> Result<Tokens, ConsoleError> {
        let discovery_document = self.discovery_document().await?;
        let response = self.send(self.token_request(&discovery_document, grant)).await?;
        if response.status() == StatusCode::OK {
            // Do not report the parser's error, because it could quote a token.
            return serde_json::from_slice(response.body()).map_err(|_| self.provider_error("it returned no ID token"));
        }

        let Ok(TokenErrorResponse { error, error_description }) = serde_json::from_slice(response.body()) else {
            return Err(self.provider_error(format!("its token endpoint returned {}", response.status())));
        };
        let reason = error_description.map_or_else(|| error.clone(), |description| format!("{error}: {description}"));
        Err(match error.as_str() {
            "invalid_grant" => ConsoleError::unauthorized(format!(
                "{} rejected the request ({reason}); sign in again",
                self.config.name
            )),
            _ => self.provider_error(reason),
        })
    }

    fn token_request(&self, discovery_document: &DiscoveryDocument, grant: &Grant) -> http::Result<Request<Bytes>> {
        let mut request = Request::post(&discovery_document.token_endpoint)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(header::ACCEPT, "application/json");
        let mut fields = match grant {
            Grant::Code { code, code_verifier, redirect_uri } => vec![
                ("grant_type", "authorization_code"),
                ("code", code),
                ("code_verifier", code_verifier),
                ("redirect_uri", redirect_uri),
            ],
            Grant::Refresh { refresh_token } => vec![("grant_type", "refresh_token"), ("refresh_token", refresh_token)],
        };

        let client_id = self.config.client_id.as_str();
        let methods = &discovery_document.token_endpoint_auth_methods_supported;
        match self.client_secret.as_deref() {
            Some(secret) if methods.is_empty() || methods.iter().any(|method| method == "client_secret_basic") => {
                let [user, password] = [client_id, secret].map(|text| utf8_percent_encode(text, QUERY_ENCODE_SET));
                let credentials = BASE64_STANDARD.encode(format!("{user}:{password}"));
                request = request.header(header::AUTHORIZATION, format!("Basic {credentials}"));
            }
            Some(secret) => fields.extend([("client_id", client_id), ("client_secret", secret)]),
            None => fields.push(("client_id", client_id)),
        }

        request.body(form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish().into())
    }

    async fn send(&self, request: http::Result<Request<Bytes>>) -> Result<Response<Bytes>, ConsoleError> {
        let request = request.map_err(|error| self.provider_error(error))?;
        let response = self.client.call(request, limits::OIDC_REQUEST_TIMEOUT, limits::OIDC_RESPONSE_BYTES_MAX).await;
        response.map_err(|error| self.provider_error(error))
    }

    fn provider_error(&self, reason: impl Display) -> ConsoleError {
        let message = format!("identity provider {} cannot be used: {reason}", self.config.name);
        ConsoleError::new(StatusCode::BAD_GATEWAY, "provider_error", message)
    }
}

fn is_https(url: &str) -> bool {
    Origin::from_url(url).is_some_and(|origin| origin.is_https)
}

fn read_secret(file: &Path) -> Result<String, ConfigError> {
    let text =
        fs::read_to_string(file).map_err(|error| ConfigError::Unreadable { file: file.into(), reason: error })?;
    match without_bom(&text).trim() {
        "" => Err(ConfigError::Malformed { file: file.into(), reason: "the client secret is empty".into() }),
        secret => Ok(secret.to_owned()),
    }
}
