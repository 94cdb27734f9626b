//! Lists and reads objects through the S3 API, so that the caller's policies and rate limits apply.

use super::DownloadForm;
use crate::{Request, S3Handler, error::ConsoleError, headers, limits, s3::SIGNED_HOST};
use axum::body::{Body, to_bytes};
use bulkhead_model::{backoff, text};
use bulkhead_s3_client::{
    Request as S3Request, Signer,
    responses::{self, Listing, S3Error},
};
use bulkhead_service::{Env, http::RequestBody, limits::STALL_TIMEOUT};
use bytes::Bytes;
use http::{Method, StatusCode, request::Parts};
use http_body_util::Empty;
use std::time::Duration;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Cells accept this region in signatures, whatever their own region is.
const SIGNING_REGION: &str = "us-east-1";

pub struct BucketClient {
    env: Env,
    s3: S3Handler,
    signer: Signer,
    session_token: String,
    bucket_name: String,
    /// The browser's request, which supplies the address, TLS version and user agent for policy conditions.
    browser_request: Parts,
}

pub struct Object {
    pub key: String,
    pub size: u64,
    pub modified: OffsetDateTime,
}

/// A part of the zip file's content.
pub enum Source {
    /// All objects below the prefix.
    Prefix(String),
    /// One object.
    Key(String),
}

/// The objects found so far, and the totals to which the limits of a zip file apply.
#[derive(Default)]
struct ListedObjects {
    objects: Vec<Object>,
    key_bytes: usize,
    page_count: usize,
}

impl BucketClient {
    pub(super) fn new(env: Env, s3: S3Handler, form: &DownloadForm, browser_request: Parts) -> Self {
        let signer = Signer {
            region: SIGNING_REGION.into(),
            access_key_id: form.access_key_id.clone(),
            secret_access_key: form.secret_access_key.clone(),
        };
        Self {
            env,
            s3,
            signer,
            session_token: form.session_token.clone(),
            bucket_name: form.bucket.clone(),
            browser_request,
        }
    }

    /// The objects of all sources, sorted by key. Fails if a source has none, or if they exceed the limits of a zip
    /// file.
    pub async fn list(&self, sources: &[Source]) -> Result<Vec<Object>, ConsoleError> {
        let mut listed = ListedObjects::default();
        for source in sources {
            let previous_count = listed.objects.len();
            self.list_source(source, &mut listed).await?;

            if listed.objects.len() == previous_count {
                return Err(ConsoleError::not_found(match source {
                    Source::Prefix(prefix) => format!("the folder {prefix:?} contains no objects"),
                    Source::Key(key) => format!("the file {key:?} does not exist; refresh the list of files"),
                }));
            }
        }

        let mut objects = listed.objects;
        objects.sort_by(|left, right| left.key.cmp(&right.key));
        objects.dedup_by(|left, right| left.key == right.key);
        Ok(objects)
    }

    async fn list_source(&self, source: &Source, listed: &mut ListedObjects) -> Result<(), ConsoleError> {
        let (Source::Prefix(prefix) | Source::Key(prefix)) = source;
        let is_single_key = matches!(source, Source::Key(_));

        let malformed_error = || ConsoleError::internal("the listing of the folder is malformed");
        let mut request = S3Request::new(Method::GET, &self.bucket_name, "")
            .query("encoding-type", "url")
            .query("list-type", "2")
            .query("prefix", prefix);

        // A key sorts before all longer keys that start with it.
        if is_single_key {
            request = request.query("max-keys", "1");
        }

        while listed.page_count < limits::ZIP_LISTING_PAGES_MAX {
            listed.page_count += 1;
            let document = read_xml_body(self.get(&request, "list the folder").await?).await?;
            let page = Listing::parse(&document).ok_or_else(malformed_error)?;
            let is_complete = !page.is_truncated || (is_single_key && !page.entries.is_empty());

            for entry in page.entries {
                let key = responses::decode_key(&entry.key).ok_or_else(malformed_error)?;
                let modified = OffsetDateTime::parse(&entry.last_modified, &Rfc3339).map_err(|_| malformed_error())?;
                if !is_single_key || key == *prefix {
                    listed.key_bytes += key.len();
                    listed.objects.push(Object { key, size: entry.size, modified });
                }
            }

            if listed.objects.len() > limits::ZIP_OBJECTS_MAX || listed.key_bytes > limits::ZIP_TOTAL_KEY_BYTES_MAX {
                break;
            }
            if is_complete {
                return Ok(());
            }

            let token = page.next_continuation_token.ok_or_else(malformed_error)?;
            request = request.query("continuation-token", &token);
        }

        Err(ConsoleError::invalid(format!(
            "a zip file is limited to {} objects and {} of names; download a smaller folder, or use an S3 client",
            limits::ZIP_OBJECTS_MAX,
            text::format_bytes(limits::ZIP_TOTAL_KEY_BYTES_MAX as u64)
        )))
    }

    pub async fn read(&self, key: &str) -> Result<Body, ConsoleError> {
        self.get(&S3Request::new(Method::GET, &self.bucket_name, key), &format!("read {key:?}")).await
    }

    /// Sends a GET request, and retries temporary errors such as `SlowDown`. `action_description` describes the request
    /// in error messages.
    async fn get(&self, unsigned: &S3Request, action_description: &str) -> Result<Body, ConsoleError> {
        let mut pauses = (0..limits::S3_RETRIES_MAX)
            .map(|retry| backoff::exponential(limits::S3_FIRST_BACKOFF, retry, Duration::MAX));
        loop {
            let request = self.sign_request(unsigned)?;
            let (head, body) = (self.s3)(request).await.into_parts();
            if head.status == StatusCode::OK {
                return Ok(body);
            }

            let document = read_xml_body(body).await?;
            let Some(pause) = pauses.next().filter(|_| responses::is_retryable(head.status, &document)) else {
                let S3Error { code, message, .. } = responses::parse_error(&document);
                return Err(ConsoleError::new(
                    head.status,
                    "s3_error",
                    format!("cannot {action_description}: {message} ({code})"),
                ));
            };
            tokio::time::sleep(pause + self.env.rng.jitter(pause)).await;
        }
    }

    fn sign_request(&self, unsigned: &S3Request) -> Result<Request, ConsoleError> {
        let unsigned = unsigned.clone().session_token(Some(self.session_token.clone()));
        let signed_headers = unsigned.signed_headers(&self.signer, SIGNED_HOST, self.env.clock.wall_time());
        let target = unsigned.path_and_query();
        let mut request =
            Request::new(RequestBody::from_http_body(Empty::new(), STALL_TIMEOUT, self.env.clock.clone()));
        *request.uri_mut() =
            target.parse().map_err(|_| ConsoleError::invalid("the bucket name or prefix is too long"))?;
        *request.headers_mut() =
            signed_headers.map_err(|_| ConsoleError::invalid("the credentials contain invalid characters"))?;
        request.headers_mut().extend(headers::copy_by_name(&self.browser_request.headers, &["user-agent"]));
        *request.extensions_mut() = self.browser_request.extensions.clone();
        Ok(request)
    }
}

async fn read_xml_body(body: Body) -> Result<Bytes, ConsoleError> {
    let document = to_bytes(body, limits::S3_XML_RESPONSE_BYTES_MAX).await;
    document.map_err(|error| ConsoleError::unavailable(format!("cannot read a response from S3: {error}")))
}
