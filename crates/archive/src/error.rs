//! The errors of the client.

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
    NoArchive(String),
    #[error("{request} failed: {source}; check the connection to {endpoint}")]
    Connection { request: String, endpoint: String, source: Box<ClientError> },
    #[error("{request} failed with {status} {code}: {message}")]
    Refused { request: String, status: u16, code: String, message: String },
    #[error("the server sent an invalid {0}; check that the endpoint is a Bulkhead fleet that supports deduplication")]
    Response(&'static str),
    #[error("the archive manifest is invalid: {0}")]
    Manifest(String),
    #[error(
        "cannot read the manifest of {url}: {source}. If the manifest is damaged, download the files with `aws s3 cp \
         --recursive {url}/ DIRECTORY`, or delete the archive with `bulkhead archive delete --force`"
    )]
    UnreadableManifest { url: String, source: Box<Error> },
    #[error("the object does not have the expected contents; it was replaced or is damaged")]
    Content,
    #[error("cannot open the directory {}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error("cannot use a temporary file: {0}; set TMPDIR to a directory with free space")]
    Scratch(io::Error),
    #[error(transparent)]
    File(#[from] io::Error),
}

impl From<rustix::io::Errno> for Error {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::File(errno.into())
    }
}

impl Error {
    /// Whether the server refused the request with one of these S3 error codes.
    pub(crate) fn is(&self, codes: &[&str]) -> bool {
        matches!(self, Self::Refused { code, .. } if codes.contains(&code.as_str()))
    }

    /// Adds advice to an error that damage to an archive manifest can cause.
    pub(crate) fn in_manifest(self, url: String) -> Self {
        if self.concerns_one_file() && !matches!(self, Self::Refused { status: ..500, .. }) {
            return Self::UnreadableManifest { url, source: self.into() };
        }
        self
    }

    /// Whether other files may succeed after this error.
    pub(crate) fn concerns_one_file(&self) -> bool {
        match self {
            Self::Content | Self::UnreadableManifest { .. } => true,
            Self::File(error) => error.kind() != io::ErrorKind::StorageFull,
            Self::Refused { status, .. } => *status != 503 && !self.is(&["ExpiredToken", "InvalidAccessKeyId"]),
            // The server closes the connection if it finds damage after the response has started.
            Self::Connection { source, .. } => matches!(**source, ClientError::Lost(_) | ClientError::Malformed(_)),
            Self::Usage(_)
            | Self::Conflict(_)
            | Self::NoArchive(_)
            | Self::Response(_)
            | Self::Manifest(_)
            | Self::Directory { .. }
            | Self::Scratch(_) => false,
        }
    }

    /// The `error.code` that `--json` prints.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Usage(_) => "usage",
            Self::UnreadableManifest { source, .. } => source.code(),
            Self::Connection { source, .. } if source.certainly_not_sent() => "unreachable",
            Self::Connection { .. } => "no_response",
            Self::Refused { status: 403, .. } => "unauthorized",
            Self::Refused { .. }
            | Self::Conflict(_)
            | Self::NoArchive(_)
            | Self::Response(_)
            | Self::Manifest(_)
            | Self::Content
            | Self::Directory { .. }
            | Self::Scratch(_)
            | Self::File(_) => "other",
        }
    }
}
