//! A backup target in an S3 bucket. Uses conditional writes, and Object Lock if it is enabled.
//!
//! A file or bucket setting is treated as absent only if the S3 service explicitly says so. After any other error, its
//! state is unknown.

use super::{
    BackupError,
    credentials::Credentials,
    location::{BucketLocation, URL_SYNTAX_ERROR},
};
use crate::limits::backups::{
    LIST_REQUESTS_MAX, LISTED_NAMES_MAX, READ_BYTES_MAX, S3_REQUEST_ATTEMPTS, S3_REQUEST_TIMEOUT, S3_RETRY_PAUSE,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_api::{BackupTarget, dates::format_time};
use bulkhead_model::Timestamp;
use bulkhead_s3_client::{
    Request, Signer,
    responses::{Listing, ListingEntry, S3Error, is_retryable, parse_error, root_element_name, wrong_region_hint},
};
use bulkhead_service::{
    Env,
    client::{ClientError, ExternalClient},
    env::UnfinishedTaskError,
};
use bytes::Bytes;
use http::{Method, Response, StatusCode, Uri};
use md5::Md5;
use sha2::{Digest as _, Sha256};
use std::{ops::Range, path::Path};

/// The file used to test conditional writes.
const WRITE_TEST_FILE: &str = "write-probe";

/// The services that need different requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    S3,
    /// Cloudflare R2 has neither versioning nor object lock, and a token for one bucket may not ask about them.
    R2,
    /// Google Cloud Storage ignores `If-None-Match` in a PUT. Its conditions and deletions use generation numbers.
    Gcs,
}

impl Provider {
    pub fn from_url(url: &str) -> Self {
        let uri: Uri = url.parse().unwrap_or_default();
        match uri.host().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase() {
            host if host.ends_with(".r2.cloudflarestorage.com") => Self::R2,
            host if host.ends_with(".googleapis.com") => Self::Gcs,
            _ => Self::S3,
        }
    }

    /// The header that makes a PUT fail if the file exists.
    fn create_only_header(self) -> (&'static str, &'static str) {
        match self {
            Self::S3 | Self::R2 => ("if-none-match", "*"),
            Self::Gcs => ("x-goog-if-generation-match", "0"),
        }
    }

    fn checksum_header(self, body: &[u8]) -> (&'static str, String) {
        match self {
            Self::S3 | Self::R2 => ("x-amz-checksum-sha256", BASE64.encode(Sha256::digest(body))),
            Self::Gcs => ("content-md5", BASE64.encode(Md5::digest(body))),
        }
    }
}

/// The reason that a request got no response.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Credentials(#[from] BackupError),
    #[error(transparent)]
    Signing(#[from] UnfinishedTaskError),
    #[error(transparent)]
    Request(#[from] ClientError),
}

pub struct BucketStore {
    provider: Provider,
    /// The scheme and host of the store's URL.
    origin: String,
    /// `/BUCKET`, or empty if the bucket is part of the host name.
    bucket_path: String,
    /// The key prefix of all files. It is empty or ends with a slash.
    prefix: String,
    credentials: Credentials,
    client: ExternalClient,
    /// The object lock mode, if the bucket has object lock enabled.
    lock_mode: Option<&'static str>,
    env: Env,
}

impl BucketStore {
    pub async fn open(target: &BackupTarget, provider: Provider, env: &Env) -> Result<Self, BackupError> {
        let target_url = &target.location;
        let rejection = BackupError::Refused;
        let BucketLocation { origin, bucket_path, prefix } = BucketLocation::parse(target_url)
            .ok_or_else(|| rejection(format!("{URL_SYNTAX_ERROR}; http:// is allowed only for localhost")))?;
        let credentials_file = target
            .credentials_file
            .as_ref()
            .ok_or_else(|| rejection("an S3 backup target requires --credentials-file".into()))?;

        let ca_file = target.ca_file.as_ref().map(|file| env.isolation.dir.resolve(file).display().to_string());
        let client = ExternalClient::for_url(&origin, ca_file.as_deref().map(Path::new))
            .map_err(|error| rejection(error.to_string()))?;
        let mut bucket = Self {
            provider,
            origin,
            bucket_path,
            prefix,
            credentials: Credentials::open(credentials_file, &target.signing_region, ca_file.as_deref(), env).await?,
            client,
            lock_mode: None,
            env: env.clone(),
        };

        let lock_config = bucket.get_setting("object-lock", "ObjectLockConfiguration").await?;
        if lock_config.is_some_and(|lock_config| lock_config.contains(">Enabled<")) {
            bucket.lock_mode = Some(if target.use_compliance_mode { "COMPLIANCE" } else { "GOVERNANCE" });
        } else if target.use_compliance_mode {
            let state = if provider == Provider::S3 { "enabled" } else { "supported" };
            return Err(rejection(format!("--compliance requires object lock, which is not {state} on {target_url}")));
        }

        Ok(bucket)
    }

    pub fn has_object_lock(&self) -> bool {
        self.lock_mode.is_some()
    }

    /// Fetches the XML document of a bucket setting. Returns `None` if the S3 service reports that the bucket has no
    /// such setting, or does not implement it. R2 and GCS are not asked.
    async fn get_setting(&self, name: &str, expected_root_element: &str) -> Result<Option<String>, BackupError> {
        if self.provider != Provider::S3 {
            return Ok(None);
        }

        let (status, body) = self.send(Method::GET, None, &[(name, "")], &[], Bytes::new()).await?;
        match (status, root_element_name(&body).as_deref(), parse_error(&body).code.as_str()) {
            (StatusCode::OK, Some(root_element), _) if root_element == expected_root_element => {
                Ok(Some(String::from_utf8_lossy(&body).into_owned()))
            }
            // An S3 service that does not know the setting's query parameter may ignore it, and list the bucket.
            (StatusCode::OK, Some("ListBucketResult"), _)
            | (StatusCode::NOT_FOUND, _, "ObjectLockConfigurationNotFoundError")
            | (StatusCode::NOT_IMPLEMENTED, _, "NotImplemented") => Ok(None),
            _ => Err(self.request_error(&format!("GET ?{name}"), (status, body))),
        }
    }

    /// Sends a request for a file, or for the bucket. Retries after a temporary error or a timeout.
    async fn send(
        &self,
        method: Method,
        name: Option<&str>,
        query: &[(&str, &str)],
        headers: &[(&'static str, String)],
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), BackupError> {
        let key = name.map(|name| format!("{}{name}", self.prefix)).unwrap_or_default();
        let request = Request::new(method, self.bucket_path.trim_start_matches('/'), &key).body(body);
        let request = query.iter().fold(request, |request, (name, value)| request.query(name, value));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let request = if self.provider == Provider::Gcs { request.for_google_storage() } else { request };

        let mut attempts = 1;
        loop {
            match self.send_once(request.clone()).await {
                Ok(response)
                    if !is_retryable(response.status(), response.body()) || attempts >= S3_REQUEST_ATTEMPTS =>
                {
                    return match wrong_region_hint(&response, &self.credentials.region) {
                        Some(reason) => Err(BackupError::Unavailable(format!("{} returned {reason}", self.origin))),
                        None => Ok((response.status(), response.into_body())),
                    };
                }
                Err(reason) if attempts >= S3_REQUEST_ATTEMPTS => {
                    return Err(BackupError::Unavailable(format!("{}: {reason}", self.origin)));
                }
                Ok(_) | Err(_) => tokio::time::sleep(S3_RETRY_PAUSE * attempts).await,
            }

            attempts += 1;
        }
    }

    /// Sends a request. While the clock has jumped, the store accepts only the right one of the two times.
    async fn send_once(&self, request: Request) -> Result<Response<Bytes>, SendError> {
        let Some(jump) = self.env.clock.jump() else {
            return self.sign_and_send(request, self.env.clock.wall_time()).await;
        };
        let response = self.sign_and_send(request.clone(), jump.clock_time).await?;
        if response.status() != StatusCode::FORBIDDEN {
            return Ok(response);
        }
        self.sign_and_send(request, jump.trusted_time).await
    }

    async fn sign_and_send(&self, request: Request, now: Timestamp) -> Result<Response<Bytes>, SendError> {
        let credential = self.credentials.current().await?;
        let request = request.session_token(credential.session_token);
        let region = self.credentials.region.clone();
        let signer =
            Signer { region, access_key_id: credential.access_key_id, secret_access_key: credential.secret_access_key };
        let origin = self.origin.clone();

        // Signing hashes the body, which is slow for a large file, so it runs on a blocking thread.
        let request = self.env.tasks.run_blocking_work(move || request.sign(&signer, &origin, now)).await??;
        Ok(self.client.call(request, S3_REQUEST_TIMEOUT, READ_BYTES_MAX).await?)
    }

    fn request_error(&self, operation: &str, (status, body): (StatusCode, Bytes)) -> BackupError {
        let S3Error { code, message, .. } = parse_error(&body);
        BackupError::Unavailable(format!(
            "{}{}: {operation} failed with {} {code}: {message}",
            self.origin,
            self.bucket_path,
            status.as_u16()
        ))
    }

    /// Creates a file. Also succeeds if the file already exists with the same contents, because a PUT may have been
    /// stored even though its response was an error or was lost.
    pub async fn create(&self, name: &str, bytes: Bytes, retain_until: Option<Timestamp>) -> Result<(), BackupError> {
        if self.put_if_absent(name, bytes.clone(), retain_until).await? || self.has_contents(name, &bytes).await? {
            return Ok(());
        }
        Err(BackupError::Unavailable(format!(
            "{}{}: {name} already exists with different contents",
            self.origin, self.bucket_path
        )))
    }

    /// Fails unless the S3 service rejects a conditional PUT of an existing file. Otherwise two workers that write the
    /// same backup could replace each other's files.
    pub async fn check_conditional_writes(&self) -> Result<(), BackupError> {
        for _ in 0..2 {
            if !self.put_if_absent(WRITE_TEST_FILE, Bytes::from_static(b"Tests If-None-Match.\n"), None).await? {
                return Ok(());
            }
        }

        Err(self.unsafe_store_error("ignores"))
    }

    fn unsafe_store_error(&self, behaviour: &str) -> BackupError {
        let header = if self.provider == Provider::Gcs { "x-goog-if-generation-match" } else { "If-None-Match" };
        BackupError::Refused(format!(
            "{} {behaviour} {header}, so backups could overwrite each other; upgrade that store or choose another \
             target",
            self.origin
        ))
    }

    /// Hides a file in a versioned bucket, which object lock allows.
    pub async fn add_delete_marker(&self, name: &str) -> Result<(), BackupError> {
        match self.send(Method::DELETE, Some(name), &[], &[], Bytes::new()).await? {
            (status, _) if status.is_success() => Ok(()),
            response => Err(self.request_error(&format!("DELETE {name}"), response)),
        }
    }

    async fn has_contents(&self, name: &str, bytes: &[u8]) -> Result<bool, BackupError> {
        // The last range extends past the end of `bytes`, so that a longer stored file is detected as different.
        for start in (0..=bytes.len()).step_by(READ_BYTES_MAX) {
            let end = start + READ_BYTES_MAX;
            let stored = self.read(name, Some(start as u64..end as u64)).await?;
            if stored.as_deref() != Some(&bytes[start..end.min(bytes.len())]) {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// Creates a file with a conditional PUT. Returns false if the file already exists.
    async fn put_if_absent(
        &self,
        name: &str,
        bytes: Bytes,
        retain_until: Option<Timestamp>,
    ) -> Result<bool, BackupError> {
        let body = bytes.clone();
        let provider = self.provider;
        let checksum = self.env.tasks.run_blocking_work(move || provider.checksum_header(&body)).await;
        let checksum = checksum.map_err(|error| BackupError::Unavailable(error.to_string()))?;
        let (condition, value) = provider.create_only_header();
        let mut headers = vec![(condition, value.to_owned()), checksum];
        if let Some((mode, retain_until)) = self.lock_mode.zip(retain_until) {
            headers.extend([
                ("x-amz-object-lock-mode", mode.into()),
                ("x-amz-object-lock-retain-until-date", format_time(retain_until)),
            ]);
        }

        match self.send(Method::PUT, Some(name), &[], &headers, bytes).await? {
            (StatusCode::OK, _) => Ok(true),
            (StatusCode::PRECONDITION_FAILED, _) => Ok(false),
            (StatusCode::NOT_IMPLEMENTED, _) if name == WRITE_TEST_FILE => {
                Err(self.unsafe_store_error("returned 501 Not Implemented for a PUT with"))
            }
            response => Err(self.request_error(&format!("PUT {name}"), response)),
        }
    }

    pub async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, BackupError> {
        let header = (range.as_ref())
            .map(|range| ("range", format!("bytes={}-{}", range.start, range.end.saturating_sub(1).max(range.start))));
        match self.send(Method::GET, Some(name), &[], header.as_slice(), Bytes::new()).await? {
            (StatusCode::PARTIAL_CONTENT, body) => Ok(Some(body)),
            // HTTP allows a server to ignore the range.
            (StatusCode::OK, body) => {
                let Range { start, end } = range.unwrap_or(0..u64::MAX);
                let clamp = |offset| usize::try_from(offset).unwrap_or(usize::MAX).min(body.len());
                Ok(Some(body.slice(clamp(start)..clamp(end))))
            }
            (StatusCode::RANGE_NOT_SATISFIABLE, _) => Ok(Some(Bytes::new())),
            (StatusCode::NOT_FOUND, body) if parse_error(&body).code == "NoSuchKey" => Ok(None),
            response => Err(self.request_error(&format!("GET {name}"), response)),
        }
    }

    async fn list_page(&self, query: &[(&str, &str)]) -> Result<Listing, BackupError> {
        // Without this header, GCS lists versions in a format of its own.
        let needs_s3_format = self.provider == Provider::Gcs && query.iter().any(|(name, _)| *name == "versions");
        let header = needs_s3_format.then(|| ("x-goog-interop-list-objects-format", "enabled".to_owned()));
        match self.send(Method::GET, None, query, header.as_slice(), Bytes::new()).await? {
            (StatusCode::OK, body) => Listing::parse(&body)
                .ok_or_else(|| BackupError::Unavailable(format!("{} returned an invalid S3 listing", self.origin))),
            response => Err(self.request_error("a list request", response)),
        }
    }

    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, BackupError> {
        let prefix = format!("{}{prefix}", self.prefix);
        let mut names = Vec::new();
        let mut continuation_token = None::<String>;
        for _ in 0..LIST_REQUESTS_MAX {
            let query = continuation_token.iter().map(|token| ("continuation-token", token.as_str()));
            let query: Vec<_> =
                query.chain([("delimiter", "/"), ("list-type", "2"), ("prefix", prefix.as_str())]).collect();
            let page = self.list_page(&query).await?;
            let entries = page.entries.into_iter().map(|entry| entry.key).chain(page.prefixes);
            names.extend(entries.filter_map(|name| Some(name.strip_prefix(&prefix)?.trim_end_matches('/').to_owned())));
            continuation_token = page.next_continuation_token;
            if page.is_truncated && continuation_token.is_none() {
                break;
            }
            if continuation_token.is_none() || names.len() > LISTED_NAMES_MAX {
                return Ok(names);
            }
        }

        Err(BackupError::Unavailable(format!("the listing of {} has too many pages", self.origin)))
    }

    /// Deletes all files under a prefix. If the bucket has versioning, deletes by version, because a delete marker
    /// would free no space.
    pub async fn remove_all(&self, prefix: &str) -> Result<(), BackupError> {
        let versioning = self.get_setting("versioning", "VersioningConfiguration").await?;
        let has_versions = versioning.is_some_and(|versioning| versioning.contains("<Status>"));
        let prefix = format!("{}{prefix}", self.prefix);
        // In GCS, every object has a generation, even without versioning.
        let is_gcs = self.provider == Provider::Gcs;
        let version_parameter = if is_gcs { Some("generation") } else { has_versions.then_some("versionId") };
        let query = if version_parameter.is_some() {
            [("prefix", prefix.as_str()), ("versions", "")]
        } else {
            [("list-type", "2"), ("prefix", prefix.as_str())]
        };

        for _ in 0..LIST_REQUESTS_MAX {
            let page = self.list_page(&query).await?;
            if page.entries.is_empty() && !page.is_truncated {
                return Ok(());
            }

            for ListingEntry { key, version_id, .. } in page.entries {
                let name = key.strip_prefix(&self.prefix).unwrap_or(&key);
                let version = version_parameter.map(|parameter| (parameter, version_id.as_str()));
                match self.send(Method::DELETE, Some(name), version.as_slice(), &[], Bytes::new()).await? {
                    (status, _) if status.is_success() => {}
                    // Unlike S3, GCS reports an error if an earlier attempt has already deleted the file.
                    (StatusCode::NOT_FOUND, body) if is_gcs && parse_error(&body).code == "NoSuchKey" => {}
                    response => return Err(self.request_error(&format!("DELETE {name}"), response)),
                }
            }
        }

        Err(BackupError::Unavailable(format!("{} still has files under {prefix} after they were deleted", self.origin)))
    }
}
