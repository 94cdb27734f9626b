//! Obtains ID tokens with OpenID Connect's authorization code flow and PKCE. The fleet's web console forwards the token
//! requests to the identity provider.
//!
//! This module checks that a token was issued for this sign-in attempt. The cell or the control plane verifies its
//! signature.

use super::{
    Login,
    browser::{self, Redirect, RedirectListener},
    console::ConsoleClient,
};
use crate::CliError;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL};
use bulkhead_oidc::{Claims, IdentityToken};
use bulkhead_service::{Env, client::ClientError};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// The scope that requests a refresh token.
const OFFLINE_ACCESS: &str = "offline_access";

#[derive(Deserialize)]
struct Provider {
    issuer: String,
    client_id: String,
    authorization_endpoint: String,
    scopes: Vec<String>,
    login_host: Option<String>,
    login_port: Option<u16>,
    refresh_parameters: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
pub struct Tokens {
    pub id_token: String,
    pub refresh_token: Option<String>,
    refresh_expires_in: Option<serde_json::Value>,
}

impl Tokens {
    /// Returns the lifetime of the refresh token in seconds, if the provider reports one. Keycloak reports zero for a
    /// token that has no fixed lifetime.
    pub fn refresh_token_seconds(&self) -> Option<u64> {
        self.refresh_expires_in.as_ref()?.as_u64().filter(|seconds| *seconds > 0)
    }

    /// Parses the claims of the ID token without verifying its signature.
    pub fn claims(&self) -> Result<Claims, CliError> {
        let invalid_token_error =
            |error| CliError::Failed(format!("the identity provider returned an unusable token: {error}"));
        Ok(IdentityToken::parse(&self.id_token).map_err(invalid_token_error)?.claims)
    }
}

/// Lists the names of the console's identity providers for `user_kind`, which is `tenant` or `operator`. Fails if there
/// are none.
pub async fn list_names(console: &ConsoleClient, user_kind: &str) -> Result<Vec<String>, CliError> {
    #[derive(Deserialize)]
    struct Config {
        providers: Vec<ProviderEntry>,
    }

    #[derive(Deserialize)]
    struct ProviderEntry {
        name: String,
        #[serde(rename = "only")]
        only_for_user_kind: Option<String>,
    }

    let config = console.get::<Config>("/api/config").await;
    let mut config = config.map_err(|error| console.request_error("read the console's configuration", &error))?;
    config.providers.retain(|provider| {
        provider.only_for_user_kind.as_ref().is_none_or(|only_for_user_kind| only_for_user_kind == user_kind)
    });

    if config.providers.is_empty() {
        let url = &console.settings.url;
        return Err(CliError::Failed(format!(
            "{url} has no identity provider for {user_kind}s; ask an operator to configure one"
        )));
    }

    Ok(config.providers.into_iter().map(|provider| provider.name).collect())
}

/// Signs the user in through a browser.
pub async fn sign_in(
    env: &Env,
    console: &ConsoleClient,
    provider_name: &str,
    options: &Login,
) -> Result<Tokens, CliError> {
    let provider = console.get::<Provider>(&provider_path(provider_name)).await;
    let mut provider = provider.map_err(|error| console.request_error("look up the identity provider", &error))?;
    if options.operator {
        // Operator sessions are never renewed, so do not request a refresh token.
        provider.scopes.retain(|scope| scope != OFFLINE_ACCESS);
        provider.refresh_parameters = None;
    }

    let random_string = || format!("{:032x}{:032x}", env.rng.u128(), env.rng.u128());
    let state = random_string();
    let nonce = random_string();
    let code_verifier = random_string();
    let listener = RedirectListener::start(env, options.port.or(provider.login_port), state.clone()).await?;
    let redirect_uri = listener.redirect_uri(provider.login_host.as_deref() == Some("localhost"));

    let url = provider.authorization_url([
        ("redirect_uri", &redirect_uri),
        ("state", &state),
        ("nonce", &nonce),
        ("code_challenge", &BASE64URL.encode(Sha256::digest(&code_verifier))),
    ])?;

    eprintln!("To sign in, open this URL in a browser on this machine:\n\n  {url}\n");
    if !options.no_browser {
        browser::open(&url);
    }

    let code = provider.authorization_code(listener.wait().await?)?;
    let token_request =
        BTreeMap::from([("code", code), ("code_verifier", code_verifier), ("redirect_uri", redirect_uri)]);
    let tokens = console.post::<Tokens>(&format!("{}/token", provider_path(provider_name)), &token_request).await;
    let tokens = tokens.map_err(|error| console.request_error("complete the sign-in", &error))?;
    let claims = tokens.claims()?;
    let has_expected_issuer_and_audience =
        claims.issuer == provider.issuer && claims.values("aud").contains(&provider.client_id);
    if !has_expected_issuer_and_audience || claims.values("nonce") != [nonce] {
        return Err(CliError::Failed("the ID token was issued for another login; run the command again".into()));
    }
    Ok(tokens)
}

/// Exchanges a refresh token for new tokens. The provider may rotate the refresh token, and then rejects the old one.
pub async fn refresh(console: &ConsoleClient, provider_name: &str, refresh_token: &str) -> Result<Tokens, ClientError> {
    console
        .post(&format!("{}/token", provider_path(provider_name)), &BTreeMap::from([("refresh_token", refresh_token)]))
        .await
}

fn provider_path(provider: &str) -> String {
    format!("/api/sso/{}", utf8_percent_encode(provider, NON_ALPHANUMERIC))
}

impl Provider {
    fn authorization_url(&self, parameters: [(&str, &str); 4]) -> Result<String, CliError> {
        let endpoint = &self.authorization_endpoint;
        // The URL is passed to a program that would also open local files, so only HTTP and HTTPS are accepted.
        if !endpoint.parse().is_ok_and(|uri: http::Uri| matches!(uri.scheme_str(), Some("http" | "https"))) {
            return Err(CliError::Failed(format!("the identity provider's sign-in URL is invalid: {endpoint:?}")));
        }

        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs([("response_type", "code"), ("code_challenge_method", "S256")]).extend_pairs(parameters);
        query.append_pair("client_id", &self.client_id).append_pair("scope", &self.scopes.join(" "));
        if let Some(refresh_parameters) = &self.refresh_parameters {
            query.extend_pairs(refresh_parameters);
        } else if self.scopes.iter().any(|scope| scope == OFFLINE_ACCESS) {
            // Section 11 of OpenID Connect Core requires `prompt=consent` when a refresh token is requested.
            query.append_pair("prompt", "consent");
        }
        Ok(format!("{endpoint}{}{}", if endpoint.contains('?') { '&' } else { '?' }, query.finish()))
    }

    fn authorization_code(&self, redirect: Redirect) -> Result<String, CliError> {
        // Check the issuer (RFC 9207), so that an authorization code from one provider is never sent to another.
        if redirect.iss.is_some_and(|issuer| issuer != self.issuer) {
            return Err(CliError::Failed(format!("the sign-in was answered by a provider other than {}", self.issuer)));
        }
        redirect.code.ok_or_else(|| {
            let advice = if redirect.error_code.as_deref() == Some("invalid_scope") {
                "\nAsk an operator to correct the provider's `scopes` in the console's configuration."
            } else {
                ""
            };
            let reason =
                redirect.error_description.or(redirect.error_code).unwrap_or_else(|| "no reason was given".into());
            CliError::Failed(format!("the identity provider refused the sign-in: {}{advice}", reason.escape_debug()))
        })
    }
}
