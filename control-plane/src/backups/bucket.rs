//! A target in a bucket of another S3 store: conditional writes, and object lock if the bucket has it.

use super::{BackupError, store::read_text};
use crate::{
    domain::cell::time,
    limits::backups::{LIST_REQUESTS_MAX, NAMES_MAX, READ_BYTES_MAX, STORE_RETRY_PAUSE, STORE_TIMEOUT, STORE_TRIES},
    s3::Signer,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_model::{Timestamp, api::control_plane::BackupTarget};
use bulkhead_service::{
    Env,
    client::{self, ClientError, Connector, Pool},
    tls,
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};
use std::{net::IpAddr, ops::Range, path::Path};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');

pub struct Bucket {
    /// Scheme and host.
    origin: String,
    host: String,
    bucket: String,
    /// Empty, or ends with a slash.
    prefix: String,
    signer: Signer,
    pool: Pool<client::Body>,
    /// The mode of object lock, if the bucket has it.
    lock: Option<&'static str>,
    env: Env,
}

/// An answer to ListObjectsV2 or ListObjectVersions.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Listing {
    contents: Vec<Entry>,
    common_prefixes: Vec<Entry>,
    version: Vec<Entry>,
    next_continuation_token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Entry {
    key: String,
    prefix: String,
    version_id: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct S3Error {
    code: String,
    message: String,
}

impl Bucket {
    pub async fn open(target: &BackupTarget, env: &Env) -> Result<Self, BackupError> {
        let (to, refused) = (&target.to, BackupError::Refused);
        let uri: Uri = to.parse().unwrap_or_default();
        let name = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_local = name == "localhost" || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let (bucket, prefix) =
            uri.path().trim_matches('/').split_once('/').unwrap_or((uri.path().trim_matches('/'), ""));
        let scheme = uri.scheme_str().filter(|scheme| *scheme == "https" || *scheme == "http" && is_local);
        let is_plain = !bucket.is_empty() && !to.contains(['@', '?', '%']);
        let Some((scheme, host)) = scheme.zip(uri.authority()).filter(|_| is_plain) else {
            return Err(refused("the target must be https://HOST/BUCKET[/PREFIX], or http:// for this machine".into()));
        };
        let file =
            target.credentials_file.as_ref().ok_or_else(|| refused("a bucket needs --credentials-file".into()))?;
        let text = read_text(file, env).await?;
        let [id, secret] = text.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(refused(format!("{file} must have the access key id and the secret, on two lines")));
        };
        let roots =
            || target.ca_file.as_ref().map_or_else(tls::with_system_roots, |file| tls::with_roots_in(Path::new(file)));
        let roots = (scheme == "https").then(roots).transpose().map_err(|error| refused(error.to_string()))?;
        let mut opened = Self {
            origin: format!("{scheme}://{host}"),
            host: host.to_string(),
            bucket: bucket.to_owned(),
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
            signer: Signer {
                region: target.signing_region.clone(),
                access_key_id: id.into(),
                secret_access_key: secret.into(),
            },
            pool: Pool::new(Connector::network(roots, None), None),
            lock: None,
            env: env.clone(),
        };
        match opened.send(Method::GET, None, &[("object-lock", "")], &[], Bytes::new()).await? {
            (StatusCode::OK, body) if String::from_utf8_lossy(&body).contains(">Enabled<") => {
                opened.lock = Some(if target.compliance { "COMPLIANCE" } else { "GOVERNANCE" });
            }
            (status, body) if status == StatusCode::FORBIDDEN || error(&body).code == "NoSuchBucket" => {
                return Err(opened.failed("GetObjectLockConfiguration", (status, body)));
            }
            _ if target.compliance => {
                return Err(refused(format!("--compliance needs object lock, which {to} does not have")));
            }
            _ => {}
        }
        Ok(opened)
    }

    /// Sends a request for a file, or for the bucket. `query` is sorted. Repeats it if the store fails or does not answer.
    async fn send(
        &self,
        method: Method,
        name: Option<&str>,
        query: &[(&str, &str)],
        headers: &[(&'static str, String)],
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), BackupError> {
        let key = name.map(|name| format!("/{}{name}", self.prefix)).unwrap_or_default();
        let path = format!("/{}{}", self.bucket, utf8_percent_encode(&key, RESERVED_IN_PATH));
        let query: Vec<_> =
            query.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, RESERVED))).collect();
        let (query, headers) = (query.join("&"), [headers, &[("host", self.host.clone())]].concat());
        let uri = format!("{}{path}{}{query}", self.origin, if query.is_empty() { "" } else { "?" });
        let mut tries = 1;
        loop {
            let (signer, now, parts) =
                (self.signer.clone(), self.env.clock.wall(), (method.clone(), path.clone(), query.clone()));
            let (headers, bytes) = (headers.clone(), body.clone());
            let sent = async {
                // Hashing a pack takes a while.
                let signed = self
                    .env
                    .tasks
                    .blocking(move || signer.sign((&parts.0, &parts.1, &parts.2), &headers, &bytes, now))
                    .await;
                let request = Request::builder().method(&method).uri(&uri).body(client::full(body.clone()));
                let mut request = request.map_err(|error| error.to_string())?;
                *request.headers_mut() =
                    signed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
                let answer =
                    self.pool.request(request).await.map_err(|why| ClientError::from_pool(&why).to_string())?;
                Ok::<_, String>((answer.status(), whole(answer.into_body()).await?))
            };
            match tokio::time::timeout(STORE_TIMEOUT, sent).await.unwrap_or_else(|_| Err("it does not answer".into())) {
                Ok(answer) if !answer.0.is_server_error() || tries >= STORE_TRIES => return Ok(answer),
                Err(why) if tries >= STORE_TRIES => {
                    return Err(BackupError::Unavailable(format!("{}: {why}", self.origin)));
                }
                Ok(_) | Err(_) => tokio::time::sleep(STORE_RETRY_PAUSE * tries).await,
            }
            tries += 1;
        }
    }

    fn failed(&self, what: &str, (status, body): (StatusCode, Bytes)) -> BackupError {
        let S3Error { code, message } = error(&body);
        BackupError::Unavailable(format!(
            "{}/{} answers {what} with {} {code}: {message}",
            self.origin,
            self.bucket,
            status.as_u16()
        ))
    }

    pub async fn create(&self, name: &str, bytes: Bytes, until: Option<Timestamp>) -> Result<(), BackupError> {
        let hashed = bytes.clone();
        let checksum = self.env.tasks.blocking(move || BASE64.encode(Sha256::digest(hashed))).await;
        let checksum = checksum.map_err(|error| BackupError::Unavailable(error.to_string()))?;
        let mut headers = vec![("if-none-match", "*".to_owned()), ("x-amz-checksum-sha256", checksum)];
        if let Some((mode, until)) = self.lock.zip(until) {
            headers.extend([
                ("x-amz-object-lock-mode", mode.into()),
                ("x-amz-object-lock-retain-until-date", time(until)),
            ]);
        }
        match self.send(Method::PUT, Some(name), &[], &headers, bytes).await? {
            (StatusCode::OK, _) => Ok(()),
            refusal => Err(self.failed(&format!("the PUT of {name}"), refusal)),
        }
    }

    pub async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, BackupError> {
        let range = range
            .map(|range| ("range", format!("bytes={}-{}", range.start, range.end.saturating_sub(1).max(range.start))));
        match self.send(Method::GET, Some(name), &[], range.as_slice(), Bytes::new()).await? {
            (StatusCode::OK | StatusCode::PARTIAL_CONTENT, body) => Ok(Some(body)),
            (StatusCode::RANGE_NOT_SATISFIABLE, _) => Ok(Some(Bytes::new())),
            (StatusCode::NOT_FOUND, body) if error(&body).code == "NoSuchKey" => Ok(None),
            refusal => Err(self.failed(&format!("the GET of {name}"), refusal)),
        }
    }

    async fn listing(&self, query: &[(&str, &str)]) -> Result<Listing, BackupError> {
        match self.send(Method::GET, None, query, &[], Bytes::new()).await? {
            (StatusCode::OK, body) => parse(&body)
                .ok_or_else(|| BackupError::Unavailable(format!("{} lists in a form that is not S3's", self.origin))),
            refusal => Err(self.failed("a listing", refusal)),
        }
    }

    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, BackupError> {
        let (prefix, mut names, mut token) = (format!("{}{prefix}", self.prefix), Vec::new(), None::<String>);
        for _ in 0..LIST_REQUESTS_MAX {
            let query = token.iter().map(|token| ("continuation-token", token.as_str()));
            let query: Vec<_> =
                query.chain([("delimiter", "/"), ("list-type", "2"), ("prefix", prefix.as_str())]).collect();
            let page = self.listing(&query).await?;
            let found = page
                .contents
                .into_iter()
                .map(|entry| entry.key)
                .chain(page.common_prefixes.into_iter().map(|entry| entry.prefix));
            names.extend(found.filter_map(|name| Some(name.strip_prefix(&prefix)?.trim_end_matches('/').to_owned())));
            token = page.next_continuation_token.filter(|token| !token.is_empty());
            if token.is_none() || names.len() > NAMES_MAX {
                return Ok(names);
            }
        }
        Err(BackupError::Unavailable(format!("the listing of {} does not end", self.origin)))
    }

    /// Deletes by version if the bucket has versioning: a delete marker would free nothing.
    pub async fn remove_all(&self, prefix: &str) -> Result<(), BackupError> {
        let (status, body) = self.send(Method::GET, None, &[("versioning", "")], &[], Bytes::new()).await?;
        let has_versions = status == StatusCode::OK && String::from_utf8_lossy(&body).contains("<Status>");
        let prefix = format!("{}{prefix}", self.prefix);
        let query = if has_versions {
            [("prefix", prefix.as_str()), ("versions", "")]
        } else {
            [("list-type", "2"), ("prefix", prefix.as_str())]
        };
        for _ in 0..LIST_REQUESTS_MAX {
            let page = self.listing(&query).await?;
            if page.contents.is_empty() && page.version.is_empty() {
                return Ok(());
            }
            for Entry { key, version_id, .. } in page.contents.into_iter().chain(page.version) {
                let (name, version) = (
                    key.strip_prefix(&self.prefix).unwrap_or(&key),
                    has_versions.then_some(("versionId", version_id.as_str())),
                );
                match self.send(Method::DELETE, Some(name), version.as_slice(), &[], Bytes::new()).await? {
                    (status, _) if status.is_success() => {}
                    refusal => return Err(self.failed(&format!("the DELETE of {name}"), refusal)),
                }
            }
        }
        Err(BackupError::Unavailable(format!("{} still has files below {prefix}", self.origin)))
    }
}

fn parse<T: DeserializeOwned>(document: &[u8]) -> Option<T> {
    quick_xml::de::from_str(std::str::from_utf8(document).ok()?).ok()
}

fn error(document: &[u8]) -> S3Error {
    parse(document).unwrap_or_default()
}

/// Boxed, because the compiler cannot see otherwise that the future may change threads.
fn whole(body: client::ResponseBody<client::Body>) -> BoxFuture<'static, Result<Bytes, String>> {
    let read = Limited::new(body, READ_BYTES_MAX).collect();
    read.map(|read| read.map(http_body_util::Collected::to_bytes).map_err(|error| error.to_string())).boxed()
}
