//! A client for a root key in the Transit engine of Vault or OpenBao. The root key never leaves Vault, which uses it to
//! encrypt and decrypt the keys of accounts.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_limits::encryption::{
    VAULT_ATTEMPTS_MAX, VAULT_CONCURRENT_CALLS_MAX, VAULT_NAME_BYTES_MAX, VAULT_RESPONSE_BYTES_MAX, VAULT_RETRY_PAUSE,
    VAULT_TIMEOUT, VAULT_TOTAL_RETRY_PAUSE_MAX,
};
use bulkhead_model::{backoff, text::without_bom};
use bulkhead_service::{
    client::{self, ExternalClient},
    env::Tasks,
};
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, header};
use serde::Deserialize;
use serde_json::Value;
use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

/// The location of a key in Vault, as configured in the root keys file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultKeyConfig {
    address: String,
    #[serde(default = "transit")]
    mount: String,
    key: String,
    /// The key version to encrypt with. The default is the newest.
    version: Option<u32>,
    /// The file that contains the Vault token. It is read for each call, so that Vault Agent can renew the token.
    token_file: PathBuf,
    /// The CA of the server's certificate, if the system does not trust it.
    ca_file: Option<PathBuf>,
    namespace: Option<String>,
}

fn transit() -> String {
    "transit".to_owned()
}

impl VaultKeyConfig {
    /// Returns the key's name. It omits the address, because each node may reach Vault through its own agent.
    pub fn name(&self) -> String {
        let namespace = self.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default();
        let version = self.version.map(|version| format!(" version {version}")).unwrap_or_default();
        format!("vault {namespace}{}/{}{version}", self.mount, self.key)
    }

    /// # Errors
    /// Returns a message that gives the invalid value and the allowed values.
    pub fn validate_fields(&self) -> Result<(), String> {
        let address = &self.address;
        if !is_tls_or_loopback(&address.parse().unwrap_or_default()) {
            return Err(format!(
                "address is {address:?}, but must begin with https:// (http:// is allowed only for loopback addresses)"
            ));
        }

        let names = [("mount", Some(&self.mount)), ("key", Some(&self.key)), ("namespace", self.namespace.as_ref())];
        for (field, name) in names.into_iter().filter_map(|(field, name)| Some((field, name?))) {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
            if !(1..=VAULT_NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
                let max = VAULT_NAME_BYTES_MAX;
                return Err(format!(
                    "{field} is {name:?}, but must be 1 to {max} characters from A-Z, a-z, 0-9 and -_./"
                ));
            }
        }

        Ok(())
    }
}

/// Whether a Vault token that is sent to this address is encrypted in transit or stays on this machine.
fn is_tls_or_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_local)
}

/// Returns the target of a redirect from `from`, if the connection to that target protects the Vault token equally
/// well. Redirects occur because a standby Vault server sends clients to the active one.
fn redirect_target(from: &Uri, headers: &HeaderMap) -> Option<Uri> {
    let to: Uri = headers.get(header::LOCATION)?.to_str().ok()?.parse().ok()?;
    let to = match to.authority() {
        Some(_) => to,
        None => format!("{}://{}{to}", from.scheme()?, from.authority()?).parse().ok()?,
    };
    (to.scheme() == from.scheme() && is_tls_or_loopback(&to)).then_some(to)
}

/// The version of the Transit key that produced a ciphertext, which begins like `vault:v3:`.
pub fn ciphertext_key_version(ciphertext: &[u8]) -> Option<u32> {
    str::from_utf8(ciphertext).ok()?.strip_prefix("vault:v")?.split_once(':')?.0.parse().ok()
}

/// The result of one request to Vault.
enum AttemptOutcome {
    Succeeded(Value),
    Redirected(Uri),
    /// A retry may succeed, but not before `retry_after` has passed.
    Unavailable {
        reason: String,
        retry_after: Duration,
    },
    Rejected(String),
}

/// A Vault client for one root key.
pub struct VaultClient {
    config: VaultKeyConfig,
    client: ExternalClient,
    call_permits: Semaphore,
    tasks: Tasks,
}

impl VaultClient {
    /// Creates the client. Reads files but sends no requests. Relative paths are resolved against `directory`.
    ///
    /// # Errors
    /// Fails if the CA certificates for verifying the server cannot be loaded.
    pub fn new(config: &VaultKeyConfig, directory: &Path, tasks: Tasks) -> Result<Self, String> {
        let ca_file = config.ca_file.as_ref().map(|file| directory.join(file));
        let client = ExternalClient::for_url(&config.address, ca_file.as_deref()).map_err(|error| error.to_string())?;
        let client = client.with_header_limit(VAULT_RESPONSE_BYTES_MAX);
        let config = VaultKeyConfig { token_file: directory.join(&config.token_file), ..config.clone() };
        Ok(Self { config, client, call_permits: Semaphore::new(VAULT_CONCURRENT_CALLS_MAX), tasks })
    }

    /// # Errors
    /// Fails if Vault returns an error or cannot be reached.
    pub async fn encrypt(&self, plaintext: &[u8]) -> Result<Vec<u8>, String> {
        let request_body = Value::from_iter([
            ("plaintext", Value::from(BASE64.encode(plaintext))),
            ("key_version", self.config.version.unwrap_or(0).into()),
        ]);
        Ok(self.call_transit("encrypt", &request_body, "ciphertext").await?.into_bytes())
    }

    /// # Errors
    /// Fails if Vault returns an error or cannot be reached.
    pub async fn decrypt(&self, wrapped: &[u8]) -> Result<Vec<u8>, String> {
        let request_body = Value::from_iter([("ciphertext", String::from_utf8_lossy(wrapped))]);
        let plaintext = self.call_transit("decrypt", &request_body, "plaintext").await?;
        BASE64.decode(plaintext).map_err(|_| format!("{} returned invalid base64", self.config.address))
    }

    /// Extends the lease of the Vault token, and returns its new duration.
    ///
    /// # Errors
    /// Fails if Vault returns an error or cannot be reached. Not every token can be renewed.
    pub async fn renew_token(&self) -> Result<Duration, String> {
        let response = self.call("auth/token/renew-self", "renew-self", "{}").await?;
        let seconds = response["auth"]["lease_duration"].as_u64();
        seconds
            .map(Duration::from_secs)
            .ok_or_else(|| format!("{} returned no lease for renew-self", self.config.address))
    }

    /// Calls the Transit engine, and returns one field of the response.
    async fn call_transit(&self, action: &str, request_body: &Value, field: &str) -> Result<String, String> {
        let VaultKeyConfig { address, mount, key, .. } = &self.config;
        let response = self.call(&format!("{mount}/{action}/{key}"), action, &request_body.to_string()).await?;
        let text = response["data"][field].as_str();
        text.map(str::to_owned).ok_or_else(|| format!("{address} returned no {field} for {action}"))
    }

    /// Sends a request, follows redirects, and retries while Vault is unavailable. All calls of this client are safe to
    /// retry.
    fn call<'a>(&'a self, path: &'a str, action: &'a str, body: &'a str) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(async move {
            let address = self.config.address.trim_end_matches('/');
            let initial_uri: Uri = format!("{address}/v1/{path}")
                .parse()
                .map_err(|error| format!("{address} is not a valid address: {error}"))?;
            let attempts = async {
                let mut uri = initial_uri.clone();
                let mut total_pause = Duration::ZERO;
                for attempt in 1..=VAULT_ATTEMPTS_MAX {
                    match self.send_once(&uri, action, body).await {
                        AttemptOutcome::Succeeded(response) => return Ok(response),
                        AttemptOutcome::Rejected(reason) => return Err(reason),
                        AttemptOutcome::Redirected(to) => uri = to,
                        AttemptOutcome::Unavailable { reason, retry_after } => {
                            let pause =
                                retry_after.max(backoff::exponential(VAULT_RETRY_PAUSE, attempt - 1, Duration::MAX));
                            total_pause = total_pause.saturating_add(pause);
                            if attempt == VAULT_ATTEMPTS_MAX || total_pause > VAULT_TOTAL_RETRY_PAUSE_MAX {
                                return Err(reason);
                            }

                            sleep(pause).await;
                            // Retry at the configured address and not at the redirect target, because another server
                            // may be active by now.
                            uri = initial_uri.clone();
                        }
                    }
                }

                Err(format!("{address} still redirects {action} after {VAULT_ATTEMPTS_MAX} requests"))
            };

            let timeout_error = |_| format!("{address} did not answer within {} s", VAULT_TIMEOUT.as_secs());
            timeout(VAULT_TIMEOUT, attempts).await.map_err(timeout_error)?
        })
    }

    async fn send_once(&self, uri: &Uri, action: &str, body: &str) -> AttemptOutcome {
        let address = &self.config.address;
        let _permit = self.call_permits.acquire().await.expect("the semaphore is never closed");
        let request = match self.build_request(uri, body).await {
            Ok(request) => request,
            Err(reason) => return AttemptOutcome::Rejected(reason),
        };

        let (head, body) = match self.client.send(request).await {
            Ok(response) => response.into_parts(),
            Err(reason) => {
                let reason = format!("{address} cannot be reached: {reason}");
                return AttemptOutcome::Unavailable { reason, retry_after: Duration::ZERO };
            }
        };

        let body = client::collect_body(body, VAULT_RESPONSE_BYTES_MAX).await.unwrap_or_default();
        let response: Value = serde_json::from_slice(&body).unwrap_or_default();
        // Quote only the `errors` field of the response, because other fields may contain secrets.
        let reason = format!("{address} rejected {action} with status {}: {}", head.status, response["errors"]);
        match head.status {
            status if status.is_success() => AttemptOutcome::Succeeded(response),
            StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => {
                match redirect_target(uri, &head.headers) {
                    Some(to) => AttemptOutcome::Redirected(to),
                    None => AttemptOutcome::Rejected(format!(
                        "{address} redirected {action} to a different scheme, or to http:// on another machine. The \
                         token was not sent there; correct Vault's api_addr"
                    )),
                }
            }
            // Vault returns 412 from a server that has not caught up with the active one, so it is worth retrying too.
            StatusCode::PRECONDITION_FAILED
            | StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => {
                let seconds = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
                AttemptOutcome::Unavailable { reason, retry_after: Duration::from_secs(seconds.unwrap_or(0)) }
            }
            StatusCode::FORBIDDEN => AttemptOutcome::Rejected(format!(
                "{reason}. The token in {} has expired or lacks the required permission",
                self.config.token_file.display()
            )),
            _ => AttemptOutcome::Rejected(reason),
        }
    }

    async fn build_request(&self, uri: &Uri, body: &str) -> Result<Request<client::Body>, String> {
        let VaultKeyConfig { address, token_file, namespace, .. } = &self.config;
        let file = token_file.clone();
        let token =
            self.tasks.run_blocking_work(move || std::fs::read_to_string(file)).await.map_err(std::io::Error::other);
        let token = token.flatten().map_err(|reason| format!("{} cannot be read: {reason}", token_file.display()))?;
        let invalid_token_error = |_| format!("{} must contain the token on a single line", token_file.display());
        let mut token = HeaderValue::from_bytes(without_bom(&token).trim().as_bytes()).map_err(invalid_token_error)?;
        token.set_sensitive(true);

        let mut request = Request::post(uri)
            .header("x-vault-token", token)
            .header("x-vault-request", "true")
            .header(header::CONTENT_TYPE, "application/json");

        if let Some(namespace) = namespace {
            request = request.header("x-vault-namespace", namespace.as_bytes());
        }
        request
            .body(client::full_body(body.to_owned()))
            .map_err(|error| format!("{address} is not a valid address: {error}"))
    }
}

#[cfg(test)]
mod tests;
