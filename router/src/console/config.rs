//! The `[console]` table of the router's configuration.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use super::origin::Origin;
use bulkhead_model::IpNetwork;
use bulkhead_service::config::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    num::NonZeroU16,
    path::PathBuf,
};

/// The parameters of an authorization request that `bulkhead login` sets itself, or that would replace those.
const RESERVED_PARAMETERS: [&str; 11] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "request",
    "request_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];

/// The web console. Disabled if omitted.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsoleConfig {
    /// Listen address for browsers. The port must differ from the S3 ports.
    pub listen: SocketAddr,
    /// Serve HTTPS with the certificates of `[s3_tls]`, including the ACME certificate.
    #[serde(default)]
    pub tls: bool,
    /// Allow plain HTTP on a non-loopback address, for example behind a proxy that terminates TLS.
    #[serde(default)]
    pub plain_http: bool,
    /// Public URL of the S3 API, used for previews, downloads and share links. Default: the host name that the browser
    /// used for the console, with this router's S3 port.
    #[schemars(with = "Option<String>")]
    pub s3_url: Option<Origin>,
    /// Addresses or CIDR ranges of the clients that may use the operator pages. Default: none.
    #[serde(default, deserialize_with = "deserialize_networks")]
    #[schemars(with = "Vec<String>")]
    pub operator_networks: Vec<IpNetwork>,
    /// OpenID Connect providers to offer on the sign-in page. Each has a `name`, an `issuer` and a `client_id`, and
    /// optionally `only`, `client_secret_file`, `scopes` (default: openid, profile and email), `login_host`,
    /// `login_port` and `refresh_parameters`.
    #[serde(default)]
    pub providers: Vec<OidcProviderConfig>,
}

/// An OpenID Connect provider.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ProviderConfig")]
pub struct OidcProviderConfig {
    /// Name shown on the sign-in page.
    pub name: String,
    /// Issuer URL, exactly as it appears in the provider's tokens.
    pub issuer: String,
    /// Client id under which the console is registered with the provider.
    pub client_id: String,
    /// File containing the client secret. Omit it for a public client.
    pub client_secret_file: Option<PathBuf>,
    /// Scopes to request.
    #[serde(default = "default_scopes")]
    pub scopes: Vec<String>,
    /// Offer this provider only for `tenant` or only for `operator` sign-in. If omitted, it is offered for both.
    pub only: Option<ConsoleArea>,
    /// Host in the redirect URI of `bulkhead login`: `127.0.0.1` (the default) or `localhost`.
    pub login_host: Option<String>,
    /// Port in the redirect URI of `bulkhead login`. Default: any free port.
    pub login_port: Option<NonZeroU16>,
    /// Parameters that `bulkhead login` adds to a tenant's authorization request to obtain a refresh token. Default:
    /// `prompt = "consent"` if `scopes` includes `offline_access`.
    pub refresh_parameters: Option<BTreeMap<String, String>>,
}

/// The part of the console that a user signs in to.
#[derive(Debug, Clone, Copy, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "Area")]
pub enum ConsoleArea {
    Tenant,
    Operator,
}

fn default_scopes() -> Vec<String> {
    ["openid", "profile", "email"].map(String::from).into()
}

fn deserialize_networks<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<IpNetwork>, D::Error> {
    let parse = |entry: &String| {
        IpNetwork::parse(entry)
            .ok_or_else(|| D::Error::custom(format!("{entry:?} must be an IP address or a range such as 10.0.0.0/24")))
    };
    Vec::<String>::deserialize(deserializer)?.iter().map(parse).collect()
}

impl Validate for ConsoleConfig {
    fn validate(&self) -> Result<(), String> {
        let listen = self.listen;
        if !self.tls && !self.plain_http && !listen.ip().is_loopback() {
            return Err(format!(
                "console.listen is {listen}, so credentials would cross the network unencrypted; set console.tls = \
                 true, or allow this with console.plain_http = true"
            ));
        }

        if let Some(s3) = &self.s3_url {
            if s3.port == listen.port() && (s3.is_loopback() || s3.ip() == Some(listen.ip())) {
                return Err(format!("console.s3_url ({s3}) is the console's own address; specify that of the S3 API"));
            }
            if self.tls && !s3.is_https {
                return Err(format!("console.s3_url ({s3}) must use HTTPS when console.tls is set"));
            }
        }

        let mut names = BTreeSet::new();
        for provider in &self.providers {
            let name = &provider.name;
            provider
                .validate()
                .map_err(|reason| format!("provider {name:?} in console.providers is invalid: {reason}"))?;
            if !names.insert(name) {
                return Err(format!("console.providers contains {name:?} twice; give each provider a unique name"));
            }
        }

        Ok(())
    }
}

impl Validate for OidcProviderConfig {
    fn validate(&self) -> Result<(), String> {
        let is_allowed = |character: char| character.is_alphanumeric() || " -_.".contains(character);
        if !self.name.starts_with(char::is_alphanumeric) || !self.name.chars().all(is_allowed) {
            return Err("name must start with a letter or digit, and may also contain spaces, '-', '_' and '.'".into());
        }

        let is_secure = Origin::from_url(&self.issuer).is_some_and(|issuer| issuer.is_https || issuer.is_loopback());
        if !is_secure || self.issuer.contains(['?', '#']) {
            return Err("issuer must be an HTTPS URL without a query (HTTP is allowed only on loopback)".into());
        }
        if self.client_id.is_empty() {
            return Err("client_id must not be empty".into());
        }
        if !self.scopes.iter().any(|scope| scope == "openid") {
            return Err("scopes must include \"openid\"".into());
        }
        if self.login_host.as_deref().is_some_and(|host| !["127.0.0.1", "localhost"].contains(&host)) {
            return Err("login_host must be \"127.0.0.1\" or \"localhost\"".into());
        }

        let mut parameter_names = self.refresh_parameters.iter().flat_map(BTreeMap::keys);
        if let Some(name) = parameter_names.find(|name| RESERVED_PARAMETERS.contains(&name.as_str())) {
            return Err(format!("refresh_parameters must not contain {name:?}, because the sign-in depends on it"));
        }
        Ok(())
    }
}
