//! The errors of the command line. Each message gives the cause and what to do next.

use crate::{
    local_fleet::LocalFleetError,
    server_code::{ProvisionError, RenewalError, SnapshotError},
};
use bulkhead_hosting::{bootstrap::BootstrapError, process::ProcessError};
use bulkhead_service::{client::ClientError, config::ConfigError, tls::TlsError};
use serde_json::Value;
use std::path::PathBuf;

/// The reasons that a command can fail.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error(
        "the control plane at {addresses} cannot be reached ({reason}).\nStart the server or the local fleet \
         (`bulkhead dev up`), or specify --endpoint."
    )]
    Unreachable { addresses: String, reason: String },
    #[error("cannot establish a trusted connection to the control plane at {addresses}: {reason}")]
    Untrusted { addresses: String, reason: String },
    #[error(
        "the control plane at {addresses} did not answer ({reason}).\nThe change may have been made. Check before you \
         retry."
    )]
    OutcomeUnknown { addresses: String, reason: String },
    #[error("the control plane at {addresses} rejected the token in {file}.\nSpecify a valid token with --token-file.")]
    Unauthorized { addresses: String, file: String },
    #[error("{reason}.\nTo sign in, run: {command}")]
    LoginNeeded { reason: String, command: String },
    #[error(
        "the console at {console} cannot be reached ({reason}).\nTo bypass it, specify --endpoint and --token-file."
    )]
    ConsoleUnreachable { console: String, reason: String },
    #[error("{0}")]
    Failed(String),
    #[error(
        "cannot load the API token: {0}.\nSpecify the directory of a server with --data, start a local fleet with \
        `bulkhead dev up`, or specify --token-file."
    )]
    NoToken(ConfigError),
    #[error(
        "--endpoint {endpoint:?} is invalid, or its host name could not be resolved.\nSpecify a host and port, such as \
         localhost:9002 or https://192.0.2.1:9002. Separate multiple addresses with commas, and use the same scheme \
         for all of them."
    )]
    InvalidEndpoint { endpoint: String },
    #[error("--tls-ca, --tls-cert and --tls-key must be given together: {missing} is missing")]
    TlsIncomplete { missing: &'static str },
    #[error("--endpoint {endpoint} requires a client certificate; specify --tls-ca, --tls-cert and --tls-key")]
    TlsMissing { endpoint: String },
    #[error("--endpoint {endpoint} does not use TLS, but --tls-cert is set; use https:// or remove the TLS options")]
    TlsWithHttpEndpoint { endpoint: String },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    TlsRenewal(#[from] RenewalError),
    #[error("cannot create TLS certificates: {0}")]
    CertificateCreation(#[from] rcgen::Error),
    #[error("{}: {reason}", file.display())]
    Blueprint { file: PathBuf, reason: String },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Host(#[from] bulkhead_hosting::error::HostError),
    #[error(transparent)]
    DevFleet(#[from] LocalFleetError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Archive(#[from] bulkhead_archive::Error),
    #[error(transparent)]
    Import(#[from] bulkhead_import::Error),
}

/// Formats an error as one line of JSON.
pub fn format_json_error(code: &str, message: &str) -> String {
    let error = Value::from_iter([("code", code), ("message", message)]);
    Value::from_iter([("error", error)]).to_string()
}

impl CliError {
    /// The `error.code` that `--json` prints. Scripts depend on these values.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unreachable { .. } | Self::ConsoleUnreachable { .. } => "unreachable",
            Self::OutcomeUnknown { .. } => "no_response",
            Self::Unauthorized { .. } | Self::NoToken(_) | Self::LoginNeeded { .. } => "unauthorized",
            Self::InvalidEndpoint { .. }
            | Self::TlsIncomplete { .. }
            | Self::TlsMissing { .. }
            | Self::TlsWithHttpEndpoint { .. } => "usage",
            Self::Untrusted { .. } | Self::Tls(_) | Self::TlsRenewal(_) | Self::CertificateCreation(_) => "tls",
            Self::Archive(error) => error.code(),
            Self::Failed(_)
            | Self::Blueprint { .. }
            | Self::Process(_)
            | Self::Provision(_)
            | Self::Host(_)
            | Self::DevFleet(_)
            | Self::Snapshot(_)
            | Self::Import(_)
            | Self::Bootstrap(_) => "other",
        }
    }

    /// Converts the error of an API call. `addresses` and `token_file` are those that the call used.
    pub fn from_client_error(addresses: &[impl ToString], token_file: &std::path::Path, error: ClientError) -> Self {
        let addresses = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        match error {
            ClientError::InvalidRequest(reason) | ClientError::Unreachable(reason) => {
                Self::Unreachable { addresses, reason }
            }
            ClientError::CertificateRejected(reason) => Self::Untrusted { addresses, reason },
            ClientError::ConnectionLost(_) | ClientError::TimedOut(_) | ClientError::MalformedResponse(_) => {
                Self::OutcomeUnknown { addresses, reason: error.to_string() }
            }
            ClientError::Rejected { status: http::StatusCode::UNAUTHORIZED, .. } => {
                Self::Unauthorized { addresses, file: token_file.display().to_string() }
            }
            ClientError::Rejected { error, .. } => Self::Failed(replace_field_with_flag(error.message)),
        }
    }
}

/// If `message` starts with the name of an API request field, replaces that name with the command-line flag that sets
/// the field.
fn replace_field_with_flag(message: String) -> String {
    let Some((field, rest)) = bulkhead_model::error_text::split_invalid_field_error(&message) else {
        return message;
    };
    let is_limit = bulkhead_model::LimitKind::ALL.iter().any(|limit| limit.to_string() == field);
    let is_flag = is_limit || field.starts_with("reserve.") || ["from", "to", "bake_seconds"].contains(&field);
    match field.strip_prefix("quota.").or(is_flag.then_some(field)) {
        Some(flag) => format!("--{} is {rest}", flag.replace(['.', '_'], "-")),
        None => message,
    }
}
