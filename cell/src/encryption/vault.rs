//! A root key in the Transit engine of Vault or OpenBao. The key stays there; the engine encrypts and decrypts the keys of accounts.

use crate::limits::encryption::{VAULT_ANSWER_BYTES_MAX, VAULT_CALLS_MAX, VAULT_NAME_BYTES_MAX, VAULT_TIMEOUT};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_service::{
    buffers::Buffers,
    client::{self, ClientError, Connector, Pool},
    env::Tasks,
    tls,
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderValue, Request, Uri, header};
use http_body_util::{BodyExt as _, Collected, Limited};
use serde::Deserialize;
use serde_json::Value;
use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};
use tokio::{sync::Semaphore, time::timeout};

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
        let uri: Uri = address.parse().unwrap_or_default();
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        if !(uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_local)) {
            return Err(format!(
                "address is {address:?}, but must begin with https://, or with http:// for this machine"
            ));
        }
        let names = [("mount", Some(&self.mount)), ("key", Some(&self.key)), ("namespace", self.namespace.as_ref())];
        for (what, name) in names.into_iter().filter_map(|(what, name)| Some((what, name?))) {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
            if !(1..=VAULT_NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
                let max = VAULT_NAME_BYTES_MAX;
                return Err(format!("{what} is {name:?}, but must have 1 to {max} of A-Z, a-z, 0-9 and -_./"));
            }
        }
        Ok(())
    }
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
        let pool = Pool::new(Connector::network(tls, None), Some(Buffers::all_of(VAULT_ANSWER_BYTES_MAX)));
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
        Ok(self.call("encrypt", &question, "ciphertext").await?.into_bytes())
    }

    /// # Errors
    /// Vault's error, or the reason why it cannot be asked.
    pub async fn decrypt(&self, wrapped: &[u8]) -> Result<Vec<u8>, String> {
        let question = Value::from_iter([("ciphertext", String::from_utf8_lossy(wrapped))]);
        let plain = self.call("decrypt", &question, "plaintext").await?;
        BASE64.decode(plain).map_err(|_| format!("{} answers with something that is not base64", self.key.address))
    }

    /// Returns one field of the answer.
    async fn call(&self, action: &str, question: &Value, field: &str) -> Result<String, String> {
        let address = &self.key.address;
        let asking = async {
            let _turn = self.calls.acquire().await.expect("the semaphore is never closed");
            let answer = self.pool.request(self.request(action, question).await?).await;
            let answer =
                answer.map_err(|why| format!("{address} cannot be reached: {}", ClientError::from_pool(&why)))?;
            Ok::<_, String>((answer.status(), whole(answer.into_body()).await.unwrap_or_default()))
        };
        let late = |_| format!("{address} does not answer within {} s", VAULT_TIMEOUT.as_secs());
        let (status, body) = timeout(VAULT_TIMEOUT, asking).await.map_err(late)??;
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        match answer["data"][field].as_str() {
            Some(text) if status.is_success() => Ok(text.to_owned()),
            // Only `errors` is quoted: other fields may have secrets.
            Some(_) | None => {
                Err(format!("{address} answers {action} with {status} and the errors {}", answer["errors"]))
            }
        }
    }

    async fn request(&self, action: &str, question: &Value) -> Result<Request<client::Body>, String> {
        let VaultKey { address, mount, key, token_file, namespace, .. } = &self.key;
        let file = token_file.clone();
        let token = self.tasks.blocking(move || std::fs::read_to_string(file)).await.map_err(std::io::Error::other);
        let token = token.flatten().map_err(|why| format!("{} cannot be read: {why}", token_file.display()))?;
        let no_token = |_| format!("{} must have the token on one line", token_file.display());
        let mut token = HeaderValue::try_from(token.trim()).map_err(no_token)?;
        token.set_sensitive(true);
        let mut request = Request::post(format!("{}/v1/{mount}/{action}/{key}", address.trim_end_matches('/')))
            .header("x-vault-token", token)
            .header("x-vault-request", "true")
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(namespace) = namespace {
            request = request.header("x-vault-namespace", namespace);
        }
        request.body(client::full(question.to_string())).map_err(|error| format!("{address} is no address: {error}"))
    }
}

/// Boxed, because the compiler cannot see otherwise that the future may change threads.
fn whole(body: client::ResponseBody<client::Body>) -> BoxFuture<'static, Option<Bytes>> {
    let read = Limited::new(body, VAULT_ANSWER_BYTES_MAX).collect();
    read.map(|read| read.ok().map(Collected::to_bytes)).boxed()
}
