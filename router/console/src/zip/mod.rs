//! `/api/zip`: streams a folder, or a selection from it, as a zip file, using the caller's temporary credentials.
//!
//! The request is an HTML form, so that the browser writes the response straight to disk. If an object cannot be read,
//! the response is aborted and the zip file's central directory is never written.

mod archive;
mod bucket;
mod names;
#[cfg(test)]
mod tests;

use crate::{
    S3Handler, client_address, concurrency::ConcurrencyLimiter, error::ConsoleError, headers, limits, read_body,
};
use axum::{body::Body, response::Response};
use bucket::{BucketClient, Source};
use bulkhead_s3_client::QUERY_ENCODE_SET;
use bulkhead_service::{Env, http::RequestBody};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{Version, header, request::Parts};
use percent_encoding::{percent_decode_str, utf8_percent_encode};

pub struct ZipDownloads {
    env: Env,
    s3: S3Handler,
    limiter: ConcurrencyLimiter,
}

struct DownloadForm {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    bucket: String,
    prefix: String,
    /// The selected files and folders, or else the whole prefix.
    sources: Vec<Source>,
}

impl ZipDownloads {
    pub fn new(env: Env, s3: S3Handler) -> Self {
        Self {
            env,
            s3,
            limiter: ConcurrencyLimiter::new(
                "zip downloads",
                limits::ZIP_DOWNLOADS_MAX,
                limits::ZIP_DOWNLOADS_PER_SOURCE_MAX,
            ),
        }
    }

    pub async fn start(&self, head: Parts, body: RequestBody) -> Result<Response, ConsoleError> {
        if matches!(headers::value_or_empty(&head.headers, "sec-fetch-site"), "cross-site" | "same-site") {
            return Err(ConsoleError::forbidden(
                "the request came from another site; start the download in the console",
            ));
        }

        // Reject HTTP/1.0, which has no chunked encoding, so that an aborted response cannot look like a complete one.
        if head.version < Version::HTTP_11 {
            return Err(ConsoleError::invalid(
                "zip downloads require HTTP/1.1 or later; check the proxy's configuration",
            ));
        }

        let form = DownloadForm::parse(&read_body(body, limits::SMALL_REQUEST_BYTES_MAX).await?)?;
        let permit = self.limiter.acquire(client_address(&head))?;
        let bucket_client = BucketClient::new(self.env.clone(), self.s3.clone(), &form, head);
        let objects = bucket_client.list(&form.sources).await?;

        let folder = form.folder().to_owned();
        let entries = self.env.tasks.run_blocking_work(move || names::assign_entry_names(&folder, objects));
        let mut chunks = archive::stream(bucket_client, entries.await.map_err(ConsoleError::internal)?, permit);
        let first_chunk = chunks.try_next().await?;
        let remaining_chunks = chunks.inspect_err(|error| tracing::info!(%error, "aborted a zip download"));

        Response::builder()
            .header(header::CONTENT_TYPE, "application/zip")
            .header(header::CONTENT_DISPOSITION, form.content_disposition())
            .body(Body::from_stream(stream::iter(first_chunk.map(Ok)).chain(remaining_chunks)))
            .map_err(ConsoleError::internal)
    }
}

impl DownloadForm {
    fn parse(body: &[u8]) -> Result<Self, ConsoleError> {
        let optional_field = |name: &str| {
            let field = form_urlencoded::parse(body).find(|(key, value)| key == name && !value.is_empty());
            field.map(|(_, value)| value.into_owned())
        };

        let required_field =
            |name| optional_field(name).ok_or_else(|| ConsoleError::invalid(format!("the field {name} is required")));
        let prefix = optional_field("prefix").unwrap_or_default();
        let sources = parse_sources(body, &prefix)?;

        Ok(Self {
            access_key_id: required_field("access_key_id")?,
            secret_access_key: required_field("secret_access_key")?,
            session_token: required_field("session_token")?,
            bucket: required_field("bucket")?,
            prefix,
            sources,
        })
    }

    /// The prefix up to and including its last slash.
    fn folder(&self) -> &str {
        self.prefix.trim_end_matches(|character| character != '/')
    }

    fn content_disposition(&self) -> String {
        let name = self.folder().rsplit('/').find(|segment| !segment.is_empty()).unwrap_or(&self.bucket);
        format!(
            "attachment; filename*=UTF-8''{}.zip",
            utf8_percent_encode(&names::sanitize_segment(name), QUERY_ENCODE_SET)
        )
    }
}

/// Reads the fields `file` and `folder`, which are relative to `prefix`. Their values are percent-encoded once more,
/// because browsers rewrite line breaks in forms.
fn parse_sources(body: &[u8], prefix: &str) -> Result<Vec<Source>, ConsoleError> {
    let mut sources = Vec::new();
    for (field, value) in form_urlencoded::parse(body).filter(|(field, _)| field == "file" || field == "folder") {
        let name = percent_decode_str(&value)
            .decode_utf8()
            .map_err(|_| ConsoleError::invalid(format!("the field {field} must be percent-encoded UTF-8")))?;

        let path = format!("{prefix}{name}");
        sources.push(if field == "file" { Source::Key(path) } else { Source::Prefix(path) });
    }

    if sources.is_empty() {
        sources.push(Source::Prefix(prefix.to_owned()));
    }

    Ok(sources)
}
