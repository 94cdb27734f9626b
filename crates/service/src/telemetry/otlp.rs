//! Exports spans to a collector in batches, using OTLP over HTTP with protobuf.
//!
//! The SDK exports from its own thread, outside tokio, so each HTTP request is spawned onto the tokio runtime.

use super::{ProcessIdentity, TelemetryConfig, TelemetryError};
use crate::{client::ExternalClient, limits};
use async_trait::async_trait;
use bulkhead_model::text::without_bom;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use opentelemetry::KeyValue;
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::{Resource, trace::SdkTracerProvider};
use std::{fs, path::Path};
use tokio::runtime::Handle;

/// Returns a tracer provider that exports to `endpoint`. Must be called within the tokio runtime on which the export
/// requests are to run.
pub(super) fn tracer_provider(
    endpoint: &str,
    config: &TelemetryConfig,
    identity: &ProcessIdentity,
) -> Result<SdkTracerProvider, TelemetryError> {
    let client = ExternalClient::for_url(endpoint, config.otlp_ca_file.as_deref());
    let client = RuntimeHttpClient {
        runtime: Handle::current(),
        client: client.map_err(|error| TelemetryError::Export(error.to_string()))?,
        headers: config.otlp_headers_file.as_deref().map(read_headers).transpose()?.unwrap_or_default(),
    };

    let exporter = SpanExporter::builder()
        .with_http()
        .with_http_client(client)
        .with_endpoint(format!("{}/v1/traces", endpoint.trim_end_matches('/')))
        .with_timeout(limits::SPAN_EXPORT_TIMEOUT)
        .build()
        .map_err(|error| TelemetryError::Export(error.to_string()))?;

    let labels = identity.labels.iter().map(|(label, value)| KeyValue::new(format!("bulkhead.{label}"), value.clone()));
    let resource = Resource::builder().with_service_name(identity.service).with_attributes(labels).build();
    Ok(SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource).build())
}

/// Reads the extra request headers from a file. Errors do not include the file's content, which usually contains a
/// secret.
fn read_headers(file: &Path) -> Result<HeaderMap, TelemetryError> {
    let file_error = |reason: String| TelemetryError::Export(format!("{}: {reason}", file.display()));
    let text = fs::read_to_string(file).map_err(|error| file_error(error.to_string()))?;
    let parse_header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let mut value = HeaderValue::from_bytes(value.trim().as_bytes()).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::try_from(name.trim()).ok()?, value))
    };

    let lines = without_bom(&text).lines().zip(1..).filter(|(line, _)| !line.trim().is_empty());
    lines
        .map(|(line, line_number)| {
            parse_header(line).ok_or_else(|| file_error(format!("line {line_number} must have the form `Name: value`")))
        })
        .collect()
}

/// Exports the remaining spans. The SDK call blocks, so it runs on a blocking thread.
pub(super) async fn shutdown(tracer_provider: SdkTracerProvider) {
    let result =
        tokio::task::spawn_blocking(move || tracer_provider.shutdown_with_timeout(limits::SPAN_EXPORT_TIMEOUT)).await;
    match result {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "the last spans were not exported"),
        Err(error) => tracing::warn!(%error, "the export of the last spans did not finish"),
    }
}

#[derive(Debug)]
struct RuntimeHttpClient {
    runtime: Handle,
    client: ExternalClient,
    headers: HeaderMap,
}

#[async_trait]
impl HttpClient for RuntimeHttpClient {
    async fn send_bytes(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        request.headers_mut().extend(self.headers.clone());
        let call =
            async move { client.call(request, limits::SPAN_EXPORT_TIMEOUT, limits::ERROR_RESPONSE_BYTES_MAX).await };
        Ok(self.runtime.spawn(call).await??)
    }
}
