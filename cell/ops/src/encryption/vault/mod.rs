//! A root key in the Transit engine of Vault or OpenBao. The key stays there; the engine encrypts and decrypts the keys of accounts.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_limits::encryption::{
    VAULT_ANSWER_BYTES_MAX, VAULT_CALLS_MAX, VAULT_NAME_BYTES_MAX, VAULT_PAUSES_MAX, VAULT_RETRY_PAUSE, VAULT_TIMEOUT,
    VAULT_TRIES,
};
use bulkhead_model::text::without_bom;
use bulkhead_service::{
    buffers::Buffers,
    client::{self, ClientError, Connector, Pool},
    env::Tasks,
    tls,
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Collected, Limited};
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

/// Where the key is, as the file of root keys says it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultKey {
    address: String,
    #[serde(default = "transit")]
    mount: String,
    key: String,
    /// The version of the key that encrypts; without it, the newest.
    version: Option<u32>,
    /// Read for each call, so that an agent can renew the token.
    token_file: PathBuf,
    /// The CA of the server's certificate, if the system does not trust it.
    ca_file: Option<PathBuf>,
    namespace: Option<String>,
}

fn transit() -> String {
    "transit".to_owned()
}

impl VaultKey {
    /// Without the address: each node may reach Vault through an agent of its own.
    pub fn name(&self) -> String {
        let namespace = self.namespace.as_ref().map(|namespace| format!("{namespace}/")).unwrap_or_default();
        let version = self.version.map(|version| format!(" version {version}")).unwrap_or_default();
        format!("vault {namespace}{}/{}{version}", self.mount, self.key)
    }

    /// # Errors
    /// A message that names the wrong value and the allowed ones.
    pub fn check(&self) -> Result<(), String> {
        let address = &self.address;
        if !is_confidential(&address.parse().unwrap_or_default()) {
            return Err(format!(
                "address is {address:?}, but must begin with https:// (http:// is allowed only for loopback addresses)"
            ));
        }
        let names = [("mount", Some(&self.mount)), ("key", Some(&self.key)), ("namespace", self.namespace.as_ref())];
        for (what, name) in names.into_iter().filter_map(|(what, name)| Some((what, name?))) {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
            if !(1..=VAULT_NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
                let max = VAULT_NAME_BYTES_MAX;
                return Err(format!(
                    "{what} is {name:?}, but must be 1 to {max} characters from A-Z, a-z, 0-9 and -_./"
                ));
            }
        }
        Ok(())
    }
}

/// Whether a token that is sent to this address is encrypted on its way, or stays on this machine.
fn is_confidential(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_local)
}

/// The target of a redirect from `from`, if the token is as safe on its way there. A standby of Vault redirects to the active server.
fn redirect(from: &Uri, headers: &HeaderMap) -> Option<Uri> {
    let to: Uri = headers.get(header::LOCATION)?.to_str().ok()?.parse().ok()?;
    let to = match to.authority() {
        Some(_) => to,
        None => format!("{}://{}{to}", from.scheme()?, from.authority()?).parse().ok()?,
    };
    (to.scheme() == from.scheme() && is_confidential(&to)).then_some(to)
}

/// The version of the Transit key that produced a ciphertext, which begins like `vault:v3:`.
pub fn version_of(ciphertext: &[u8]) -> Option<u32> {
    str::from_utf8(ciphertext).ok()?.strip_prefix("vault:v")?.split_once(':')?.0.parse().ok()
}

/// The result of one request to Vault.
enum Attempt {
    Answered(Value),
    Redirected(Uri),
    /// A retry may succeed, but not before `after`.
    Unavailable {
        why: String,
        after: Duration,
    },
    Refused(String),
}

/// The client for one key.
pub struct Vault {
    key: VaultKey,
    pool: Pool<client::Body>,
    calls: Semaphore,
    tasks: Tasks,
}

impl Vault {
    /// Reads files, and calls nobody yet. Relative paths begin in `directory`.
    ///
    /// # Errors
    /// When the server's certificate could not be checked.
    pub fn new(key: &VaultKey, directory: &Path, tasks: Tasks) -> Result<Self, String> {
        let tls = key.address.starts_with("https://").then(|| match &key.ca_file {
            Some(file) => tls::with_roots_in(&directory.join(file)),
            None => tls::with_system_roots(),
        });
        let tls = tls.transpose().map_err(|error| error.to_string())?;
        let pool = Pool::new(Connector::outside(tls), Some(Buffers::all_of(VAULT_ANSWER_BYTES_MAX)));
        let key = VaultKey { token_file: directory.join(&key.token_file), ..key.clone() };
        Ok(Self { key, pool, calls: Semaphore::new(VAULT_CALLS_MAX), tasks })
    }

    /// # Errors
    /// Vault's error, or the reason why it cannot be asked.
    pub async fn encrypt(&self, plain: &[u8]) -> Result<Vec<u8>, String> {
        let question = Value::from_iter([
            ("plaintext", Value::from(BASE64.encode(plain))),
            ("key_version", self.key.version.unwrap_or(0).into()),
        ]);
        Ok(self.transit("encrypt", &question, "ciphertext").await?.into_bytes())
    }

    /// # Errors
    /// Vault's error, or the reason why it cannot be asked.
    pub async fn decrypt(&self, wrapped: &[u8]) -> Result<Vec<u8>, String> {
        let question = Value::from_iter([("ciphertext", String::from_utf8_lossy(wrapped))]);
        let plain = self.transit("decrypt", &question, "plaintext").await?;
        BASE64.decode(plain).map_err(|_| format!("{} returned invalid base64", self.key.address))
    }

    /// Extends the lease of the token, and returns its new length.
    ///
    /// # Errors
    /// Vault's error, or the reason why it cannot be asked. Not every token can be renewed.
    pub async fn renew_token(&self) -> Result<Duration, String> {
        let answer = self.call("auth/token/renew-self", "renew-self", "{}").await?;
        let seconds = answer["auth"]["lease_duration"].as_u64();
        seconds.map(Duration::from_secs).ok_or_else(|| format!("{} returned no lease for renew-self", self.key.address))
    }

    /// Calls the Transit engine, and returns one field of the answer.
    async fn transit(&self, action: &str, question: &Value, field: &str) -> Result<String, String> {
        let VaultKey { address, mount, key, .. } = &self.key;
        let answer = self.call(&format!("{mount}/{action}/{key}"), action, &question.to_string()).await?;
        let text = answer["data"][field].as_str();
        text.map(str::to_owned).ok_or_else(|| format!("{address} returned no {field} for {action}"))
    }

    /// Sends a request, follows redirects, and retries while Vault is unavailable. All our calls are safe to repeat.
    fn call<'a>(&'a self, path: &'a str, action: &'a str, body: &'a str) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(async move {
            let address = self.key.address.trim_end_matches('/');
            let first: Uri = format!("{address}/v1/{path}")
                .parse()
                .map_err(|error| format!("{address} is not a valid address: {error}"))?;
            let attempts = async {
                let mut uri = first.clone();
                let mut paused = Duration::ZERO;
                for attempt in 1..=VAULT_TRIES {
                    match self.attempt(&uri, action, body).await {
                        Attempt::Answered(answer) => return Ok(answer),
                        Attempt::Refused(why) => return Err(why),
                        Attempt::Redirected(to) => uri = to,
                        Attempt::Unavailable { why, after } => {
                            let pause = after.max(VAULT_RETRY_PAUSE * (1 << (attempt - 1)));
                            paused = paused.saturating_add(pause);
                            if attempt == VAULT_TRIES || paused > VAULT_PAUSES_MAX {
                                return Err(why);
                            }
                            sleep(pause).await;
                            // Another server may be active by now.
                            uri = first.clone();
                        }
                    }
                }
                Err(format!("{address} still redirects {action} after {VAULT_TRIES} requests"))
            };
            let late = |_| format!("{address} did not answer within {} s", VAULT_TIMEOUT.as_secs());
            timeout(VAULT_TIMEOUT, attempts).await.map_err(late)?
        })
    }

    async fn attempt(&self, uri: &Uri, action: &str, body: &str) -> Attempt {
        let address = &self.key.address;
        let _turn = self.calls.acquire().await.expect("the semaphore is never closed");
        let request = match self.request(uri, body).await {
            Ok(request) => request,
            Err(why) => return Attempt::Refused(why),
        };
        let (head, body) = match self.pool.request(request).await {
            Ok(answer) => answer.into_parts(),
            Err(why) => {
                let why = format!("{address} cannot be reached: {}", ClientError::from_pool(&why));
                return Attempt::Unavailable { why, after: Duration::ZERO };
            }
        };
        let answer: Value = serde_json::from_slice(&whole(body).await.unwrap_or_default()).unwrap_or_default();
        // Only `errors` is quoted: other fields may have secrets.
        let why = format!("{address} rejected {action} with status {}: {}", head.status, answer["errors"]);
        match head.status {
            status if status.is_success() => Attempt::Answered(answer),
            StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => match redirect(uri, &head.headers) {
                Some(to) => Attempt::Redirected(to),
                None => Attempt::Refused(format!(
                    "{address} redirected {action} to a different scheme, or to http:// on another machine. \
                     The token was not sent there; correct Vault's api_addr"
                )),
            },
            // 412 comes from a server that has not caught up with the active one.
            StatusCode::PRECONDITION_FAILED
            | StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => {
                let seconds = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
                Attempt::Unavailable { why, after: Duration::from_secs(seconds.unwrap_or(0)) }
            }
            StatusCode::FORBIDDEN => Attempt::Refused(format!(
                "{why}. The token in {} has expired or lacks the required permission",
                self.key.token_file.display()
            )),
            _ => Attempt::Refused(why),
        }
    }

    async fn request(&self, uri: &Uri, body: &str) -> Result<Request<client::Body>, String> {
        let VaultKey { address, token_file, namespace, .. } = &self.key;
        let file = token_file.clone();
        let token = self.tasks.blocking(move || std::fs::read_to_string(file)).await.map_err(std::io::Error::other);
        let token = token.flatten().map_err(|why| format!("{} cannot be read: {why}", token_file.display()))?;
        let no_token = |_| format!("{} must contain the token on a single line", token_file.display());
        let mut token = HeaderValue::try_from(without_bom(&token).trim()).map_err(no_token)?;
        token.set_sensitive(true);
        let mut request = Request::post(uri)
            .header("x-vault-token", token)
            .header("x-vault-request", "true")
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(namespace) = namespace {
            request = request.header("x-vault-namespace", namespace);
        }
        request
            .body(client::full(body.to_owned()))
            .map_err(|error| format!("{address} is not a valid address: {error}"))
    }
}

/// Boxed, because the compiler cannot see otherwise that the future may change threads.
fn whole(body: client::ResponseBody<client::Body>) -> BoxFuture<'static, Option<Bytes>> {
    let read = Limited::new(body, VAULT_ANSWER_BYTES_MAX).collect();
    read.map(|read| read.ok().map(Collected::to_bytes)).boxed()
}

#[cfg(test)]
mod tests;
