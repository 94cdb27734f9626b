//! The errors of the command line. Each message gives the cause and what to do next.

use crate::local_fleet::DevError;
use bulkhead_control_plane::{
    authority::RenewalError,
    bootstrap::BootstrapError,
    provision::{ProvisionError, local::process::ProcessError},
    recovery::snapshot::SnapshotError,
};
use bulkhead_service::{client::ClientError, config::ConfigError, tls::TlsError};
use std::{net::SocketAddr, path::PathBuf};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error(
        "no control plane answers at {addresses} ({why}).\nStart one with `bulkhead dev up`, or name another with --endpoint."
    )]
    Unreachable { addresses: String, why: String },
    #[error("the control plane at {addresses} cannot be called: {why}")]
    Untrusted { addresses: String, why: String },
    #[error(
        "the control plane at {addresses} did not answer ({why}).\nThe change may have been made: check before you repeat the command."
    )]
    Unknown { addresses: String, why: String },
    #[error(
        "the control plane at {addresses} does not accept the token in {file}.\nName the right file with --token-file."
    )]
    Unauthorized { addresses: String, file: String },
    #[error("{0}")]
    Refused(String),
    #[error(
        "there is no admin token: {0}.\nStart a fleet with `bulkhead dev up`, or name the token's file with --token-file."
    )]
    NoToken(ConfigError),
    #[error(
        "--endpoint {given:?} is not an address such as http://127.0.0.1:9002, or https:// for a fleet with mutual TLS; separate several \
         addresses with commas, and give all of them the same scheme"
    )]
    Endpoint { given: String },
    #[error("--tls-ca, --tls-cert and --tls-key must be given together: {missing} is missing")]
    TlsIncomplete { missing: &'static str },
    #[error(
        "--endpoint {given} speaks TLS, which needs a certificate: name its files with --tls-ca, --tls-cert and --tls-key"
    )]
    TlsMissing { given: String },
    #[error("--endpoint {given} does not speak TLS, but --tls-cert is given: leave it out, or use https://")]
    TlsUnused { given: String },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Renewal(#[from] RenewalError),
    #[error("certificates cannot be made: {0}")]
    Certificates(#[from] rcgen::Error),
    #[error("{}: {why}", file.display())]
    Blueprint { file: PathBuf, why: String },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Host(#[from] bulkhead_control_plane::provision::hosts::error::HostError),
    #[error(transparent)]
    Dev(#[from] DevError),
    #[error(transparent)]
    Copy(#[from] SnapshotError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
}

impl CliError {
    /// Converts the error of an API call to `addresses` that was made with the token in `file`.
    pub fn from_call(addresses: &[SocketAddr], file: &std::path::Path, error: ClientError) -> Self {
        let addresses = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        match error {
            ClientError::Unusable(why) | ClientError::Unreachable(why) => Self::Unreachable { addresses, why },
            ClientError::Untrusted(why) => Self::Untrusted { addresses, why },
            ClientError::Lost(_) | ClientError::TimedOut(_) | ClientError::Malformed(_) => {
                Self::Unknown { addresses, why: error.to_string() }
            }
            ClientError::Refused { status: http::StatusCode::UNAUTHORIZED, .. } => {
                Self::Unauthorized { addresses, file: file.display().to_string() }
            }
            ClientError::Refused { error, .. } => Self::Refused(with_flag(error.message)),
        }
    }
}

/// A refusal that begins with a field of the API, with the flag that sets this field in its place.
fn with_flag(message: String) -> String {
    let Some((field, rest)) = message.split_once(" is ").filter(|(field, _)| !field.contains(' ')) else {
        return message;
    };
    let is_limit = bulkhead_model::Limit::ALL.iter().any(|limit| limit.to_string() == field);
    let is_flag = is_limit || field.starts_with("reserve.") || ["from", "to", "bake_seconds"].contains(&field);
    match field.strip_prefix("quota.").or(is_flag.then_some(field)) {
        Some(flag) => format!("--{} is {rest}", flag.replace(['.', '_'], "-")),
        None => message,
    }
}
