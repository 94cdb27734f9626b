//! Sets up telemetry: logs go to stderr, spans to an OTLP collector if one is configured, and metrics are exposed for
//! Prometheus.
//!
//! Call [`init`] once at the start of `main`, and [`Telemetry::shutdown`] at the end so that no spans are lost.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

mod help;
mod metrics;
mod otlp;
mod span_fields;
pub mod trace_context;

pub use metrics::Metrics;

use crate::{Env, build, config::Validate};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::SdkTracerProvider;
use schemars::JsonSchema;
use serde::Deserialize;
use std::path::PathBuf;
use tracing_subscriber::{
    EnvFilter, Layer, Registry, fmt::writer::BoxMakeWriter, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

/// Logs and traces.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetryConfig {
    /// OTLP/HTTP endpoint that receives traces. If omitted, traces are not exported.
    pub otlp_endpoint: Option<String>,
    /// CA certificate of an `https://` endpoint. If omitted, the system's CAs are trusted.
    pub otlp_ca_file: Option<PathBuf>,
    /// File containing headers to send with traces, one `Name: value` per line.
    pub otlp_headers_file: Option<PathBuf>,
    /// Log filter in `tracing-subscriber` syntax, for example `info,bulkhead_router=debug`.
    pub log: String,
    /// Log format: `json` or `text`.
    pub format: LogFormat,
}

/// Log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Format")]
pub enum LogFormat {
    #[default]
    Json,
    Text,
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self {
            otlp_endpoint: None,
            otlp_ca_file: None,
            otlp_headers_file: None,
            log: "info".into(),
            format: LogFormat::default(),
        }
    }
}

impl TelemetryConfig {
    /// Adds log filter directives, for example to quieten a noisy library. The configured filter overrides them for the
    /// same targets.
    pub fn add_default_directives(&mut self, directives: &str) {
        self.log = format!("{directives},{}", self.log);
    }
}

impl Validate for TelemetryConfig {
    fn validate(&self) -> Result<(), String> {
        EnvFilter::try_new(&self.log).map_err(|error| format!("telemetry.log is not a valid filter: {error}"))?;
        match &self.otlp_endpoint {
            Some(endpoint) if !endpoint.starts_with("http://") && !endpoint.starts_with("https://") => {
                Err(format!("telemetry.otlp_endpoint ({endpoint}) must begin with http:// or https://"))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// The identity of the process: resource attributes on every span, labels on every metric.
#[derive(Debug, Clone)]
pub struct ProcessIdentity {
    /// The binary, for example `bulkhead-cell`.
    pub service: &'static str,
    /// For example `("cell", "c1")`, `("az", "az-a")`.
    pub labels: Vec<(&'static str, String)>,
}

/// The reason why telemetry could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    #[error("the log filter is not valid: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    #[error("telemetry is set up already: {0}")]
    AlreadyInitialized(String),
    #[error("spans cannot be exported: {0}")]
    Export(String),
}

/// The running telemetry. Keep it as long as the process runs.
#[derive(Debug)]
pub struct Telemetry {
    metrics: Metrics,
    tracer_provider: Option<SdkTracerProvider>,
}

impl Telemetry {
    /// The process's metrics.
    pub fn metrics(&self) -> Metrics {
        self.metrics.clone()
    }

    /// Exports the remaining spans.
    pub async fn shutdown(self) {
        if let Some(tracer_provider) = self.tracer_provider {
            otlp::shutdown(tracer_provider).await;
        }
    }
}

/// Sets up logs, spans and metrics for this process.
///
/// # Errors
/// Fails if the filter or the endpoint is unusable, or if telemetry is already set up.
pub fn init(env: &Env, config: &TelemetryConfig, identity: &ProcessIdentity) -> Result<Telemetry, TelemetryError> {
    install(env, config, identity, BoxMakeWriter::new(std::io::stderr))
}

/// Like [`init`], but logs go to stdout, and each line is passed through `reword`.
///
/// # Errors
/// Fails like [`init`].
pub fn init_with_stdout(
    env: &Env,
    config: &TelemetryConfig,
    identity: &ProcessIdentity,
    reword: fn(&str) -> String,
) -> Result<Telemetry, TelemetryError> {
    install(env, config, identity, BoxMakeWriter::new(move || RewordedStdout(reword)))
}

/// Receives each line of the log in one write.
struct RewordedStdout(fn(&str) -> String);

impl std::io::Write for RewordedStdout {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        std::io::stdout().write_all((self.0)(&String::from_utf8_lossy(line)).as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        std::io::stdout().flush()
    }
}

fn install(
    env: &Env,
    config: &TelemetryConfig,
    identity: &ProcessIdentity,
    writer: BoxMakeWriter,
) -> Result<Telemetry, TelemetryError> {
    let tracer_provider = match &config.otlp_endpoint {
        Some(endpoint) => Some(otlp::tracer_provider(endpoint, config, identity)?),
        None => None,
    };

    let log_layer: Box<dyn Layer<Registry> + Send + Sync> = match config.format {
        LogFormat::Json => Box::new(
            tracing_subscriber::fmt::layer()
                .json()
                .flatten_event(true)
                .with_span_list(false)
                .fmt_fields(span_fields::SpanFields)
                .with_writer(writer),
        ),
        LogFormat::Text => {
            Box::new(tracing_subscriber::fmt::layer().with_ansi(false).with_target(false).with_writer(writer))
        }
    };

    let log_layer = log_layer.with_filter(EnvFilter::try_new(&config.log)?);
    let export_layer = tracer_provider.as_ref().map(|provider| {
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer(identity.service));
        layer.with_filter(tracing_subscriber::filter::LevelFilter::INFO)
    });

    Registry::default()
        .with(log_layer)
        .with(export_layer)
        .try_init()
        .map_err(|error| TelemetryError::AlreadyInitialized(error.to_string()))?;

    let metrics = metrics::install(env, identity)?;
    ::metrics::gauge!("bulkhead_build_info", "build" => build::current_build()).set(1.0);
    Ok(Telemetry { metrics, tracer_provider })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_filter_or_endpoint_is_rejected() {
        let valid = TelemetryConfig::default();
        assert_eq!(valid.validate(), Ok(()));
        let bad_filter = TelemetryConfig { log: "info,=,".into(), ..valid.clone() };
        assert!(bad_filter.validate().is_err());
        let bad_endpoint = TelemetryConfig { otlp_endpoint: Some("127.0.0.1:4318".into()), ..valid };
        assert!(bad_endpoint.validate().is_err());
    }

    #[test]
    fn configured_filter_overrides_default_directives() {
        let filter = |log: &str| {
            let mut config = TelemetryConfig { log: log.into(), ..TelemetryConfig::default() };
            config.add_default_directives("loud=warn,loud::worse=error");
            EnvFilter::try_new(&config.log).expect("a filter").to_string()
        };
        assert_eq!(filter("info"), "loud::worse=error,loud=warn,info");
        assert_eq!(filter("debug,loud=trace"), "loud::worse=error,loud=trace,debug");
    }
}
