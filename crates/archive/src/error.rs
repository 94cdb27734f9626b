//! The errors of the archive client.

use bulkhead_service::client::ClientError;
use std::{io, path::PathBuf};

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The arguments or the AWS configuration cannot be used.
    #[error("{0}")]
    Usage(String),
    /// The contents of the bucket or directory do not allow the command.
    #[error("{0}")]
    Conflict(String),
    #[error("{0} is not an archive; `bulkhead archive list` shows the archives of a bucket")]
    NoSuchArchive(String),
    #[error("{request} failed: {source}; check the connection to {endpoint}")]
    Connection { request: String, endpoint: String, source: Box<ClientError> },
    #[error("{request} failed with {status} {code}: {message}")]
    Rejected { request: String, status: u16, code: String, message: String },
    #[error("the server sent an invalid {0}; check that the endpoint is a Bulkhead fleet that supports deduplication")]
    InvalidResponse(&'static str),
    #[error("the archive manifest is invalid: {0}")]
    InvalidManifest(String),
    #[error(
        "cannot read the manifest of {url}: {source}. If the manifest is damaged, download the files with `aws s3 cp \
         --recursive {url}/ DIRECTORY`, or delete the archive with `bulkhead archive delete --force`"
    )]
    UnreadableManifest { url: String, source: Box<Error> },
    #[error("the object does not have the expected contents; it was replaced or is damaged")]
    ContentMismatch,
    #[error("cannot open the directory {}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error("cannot use a temporary file: {0}; set TMPDIR to a directory with free space")]
    TempFile(io::Error),
    #[error(transparent)]
    File(#[from] io::Error),
}

impl From<rustix::io::Errno> for Error {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::File(errno.into())
    }
}

impl Error {
    /// Whether the server rejected the request with one of these S3 error codes.
    pub(crate) fn has_code(&self, codes: &[&str]) -> bool {
        matches!(self, Self::Rejected { code, .. } if codes.contains(&code.as_str()))
    }

    /// Adds recovery advice to an error from reading an archive manifest, if damage to the manifest could have caused
    /// it.
    pub(crate) fn with_manifest_advice(self, url: String) -> Self {
        if self.affects_only_one_file() && !matches!(self, Self::Rejected { status: ..500, .. }) {
            return Self::UnreadableManifest { url, source: self.into() };
        }
        self
    }

    /// Whether the error affects only one file, so that the command can continue with other files.
    pub(crate) fn affects_only_one_file(&self) -> bool {
        match self {
            Self::ContentMismatch | Self::UnreadableManifest { .. } => true,
            Self::File(error) => error.kind() != io::ErrorKind::StorageFull,
            Self::Rejected { status, .. } => *status != 503 && !self.has_code(&["ExpiredToken", "InvalidAccessKeyId"]),
            // The server closes the connection if it finds damage after the response has started.
            Self::Connection { source, .. } => {
                matches!(**source, ClientError::ConnectionLost(_) | ClientError::MalformedResponse(_))
            }
            Self::Usage(_)
            | Self::Conflict(_)
            | Self::NoSuchArchive(_)
            | Self::InvalidResponse(_)
            | Self::InvalidManifest(_)
            | Self::Directory { .. }
            | Self::TempFile(_) => false,
        }
    }

    /// The `error.code` that `--json` prints.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Usage(_) => "usage",
            Self::UnreadableManifest { source, .. } => source.code(),
            Self::Connection { source, .. } if source.is_certainly_unsent() => "unreachable",
            Self::Connection { .. } => "no_response",
            Self::Rejected { status: 403, .. } => "unauthorized",
            Self::Rejected { .. }
            | Self::Conflict(_)
            | Self::NoSuchArchive(_)
            | Self::InvalidResponse(_)
            | Self::InvalidManifest(_)
            | Self::ContentMismatch
            | Self::Directory { .. }
            | Self::TempFile(_)
            | Self::File(_) => "other",
        }
    }
}
