//! The errors of API operations. Each variant states whether the call may have taken effect; the S3 layer maps each to
//! one S3 error.
//!
//! An error whose outcome is unknown is never reported as "not executed".

use super::{
    body::BodyError, conditions::ReadCondition, denial::Denial, identities::IdentityError, kms::KmsError,
    read::ObjectMetadata,
};
use bulkhead_cell_admission::AdmissionError;
use bulkhead_cell_index::{command::Rejection, index::SubmitError, record::ChecksumAlgorithm};
use bulkhead_model::rejection::Reason;
use bulkhead_raft_store::{ReadError, StoreError};

/// Why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OpError {
    /// The index rejected the command, or the call determined beforehand that it would. `UploadEpochClosed` and
    /// `EncryptionKeysChanged` are reported as [`OpError::NotExecuted`] instead, and `TooManyRecentRequests` as
    /// [`OpError::SlowDown`].
    #[error(transparent)]
    Rejected(Rejection),
    /// Access was denied. Includes the reason if the caller is allowed to see it.
    #[error("access denied: {:?}", .0.as_ref().map(|denial| &denial.message))]
    AccessDenied(Option<Denial>),
    /// The request has an ACL with grants, but ACLs are disabled for the bucket.
    #[error("the bucket does not allow ACLs")]
    AclsDisabled,
    /// A call on users, groups or policies failed.
    #[error(transparent)]
    Identity(IdentityError),
    /// A KMS key cannot be used.
    #[error(transparent)]
    Kms(KmsError),
    /// A call on a queue or topic was invalid. `code` is the SQS or SNS error code.
    #[error("{message}")]
    Messaging { code: &'static str, message: String },
    /// Vault cannot unwrap the account's key. The call was not executed. The router must not try another node, which
    /// would use the same Vault.
    #[error("the account's key cannot be unwrapped")]
    AccountKeyUnavailable,
    /// The given feature is available only once all nodes of the cell run a build that supports it.
    #[error("{0} is not available until all nodes of the cell are upgraded.")]
    UpgradeRequired(&'static str),
    /// The client's cached copy is current. The response is `304` with these headers.
    #[error("not modified")]
    NotModified(Box<ObjectMetadata>),
    /// A condition of a read, or on a copy's source, does not hold.
    #[error("the condition {0} does not hold")]
    ReadConditionFailed(ReadCondition),
    #[error("the range begins at or after the end of the {len} bytes")]
    InvalidRange { len: u64 },
    /// `?partNumber=` refers to a part that the object does not have.
    #[error("the object has no part {number}, only {parts} parts")]
    InvalidPartNumber { number: u16, parts: u32 },
    #[error("{0} does not match the bytes received")]
    BadDigest(DigestKind),
    #[error("the body ended after {received} of {declared} bytes")]
    IncompleteBody { declared: u64, received: u64 },
    #[error("the body is longer than the {declared} bytes declared")]
    BodyLongerThanDeclared { declared: u64 },
    #[error(transparent)]
    Body(BodyError),
    #[error("the key has {len} bytes, more than the {max} allowed")]
    KeyTooLong { len: usize, max: usize },
    #[error("the user metadata has {len} bytes, more than the {max} allowed")]
    MetadataTooLarge { len: usize, max: usize },
    #[error("bucket name: {0}")]
    InvalidBucketName(String),
    #[error("{name}: {reason}")]
    InvalidArgument { name: &'static str, value: String, reason: &'static str },
    /// `x-amz-website-redirect-location` is neither a path nor a URL.
    #[error("the website redirect location {0:?} must begin with /, http:// or https://")]
    InvalidRedirect(String),
    /// The target bucket cannot receive access logs.
    #[error("{0}")]
    InvalidLogTarget(&'static str),
    /// The request is well-formed, but its combination of parameters is not allowed.
    #[error("{0}")]
    InvalidRequest(&'static str),
    #[error("the object is not in an archival storage class")]
    NotArchived,
    /// The bucket name is a point-in-time alias (a name that includes a past time), and the undo log does not cover
    /// that time.
    #[error("{0}")]
    PointInTimeUnavailable(String),
    /// A list in the request is empty or longer than the schema allows.
    #[error("{0}")]
    MalformedXml(&'static str),
    /// The control plane, which assigns bucket names, cannot be reached. The call was not executed.
    #[error("bucket names cannot be claimed now: {0}")]
    ControlPlaneUnavailable(String),
    /// The control plane or the cell of a replication destination cannot be reached. The call was not executed.
    #[error("a replication destination cannot be checked now: {0}")]
    DestinationUnavailable(String),
    /// The node has no memory for the body now, or the index cannot record another request id. The call was not
    /// executed, and the router may try another node.
    #[error("too busy: {0}")]
    SlowDown(Reason),
    /// Admission control rejected the request, because the account's queue is full or the request waited too long.
    /// The call was not executed. The router must not try another node, since the retries of one busy account would
    /// overload all of them.
    #[error("overloaded: {0}")]
    Overloaded(Reason),
    /// Too few nodes have free disk space beyond the reserved minimum. The call was not executed; reads and deletes
    /// still work.
    #[error("the cell's disks are full")]
    DiskFull,
    /// The call was certainly not executed, so it may be retried here or on another node.
    #[error("not executed: {0}")]
    NotExecuted(String),
    /// This node cannot reach a majority of the cell, so it can neither read nor write. The call was certainly not
    /// executed.
    #[error("most nodes of the cell do not answer")]
    NoQuorum,
    /// The write may have been executed, or may still be executed later.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(String),
    /// A fault in the cell, such as a chunk without an intact copy. A write that fails with this was not executed.
    #[error("internal: {0}")]
    Internal(String),
}

/// A digest that the client declared for its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DigestKind {
    ContentMd5,
    ContentSha256,
    Checksum(ChecksumAlgorithm),
}

impl std::fmt::Display for DigestKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::ContentMd5 => f.write_str("Content-MD5"),
            Self::ContentSha256 => f.write_str("x-amz-content-sha256"),
            Self::Checksum(algorithm) => write!(f, "the {} checksum", super::checksum::algorithm_name(*algorithm)),
        }
    }
}

impl From<Rejection> for OpError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            // The upload epoch was closed (because the node restarted or the epoch was open too long), or the data was
            // encrypted with the wrong key. In both cases the index committed nothing.
            Rejection::UploadEpochClosed { .. } | Rejection::EncryptionKeysChanged => {
                Self::NotExecuted(rejection.to_string())
            }
            Rejection::TooManyRecentRequests { .. } => Self::SlowDown(Reason::RecordedOutcomes),
            other => Self::Rejected(other),
        }
    }
}

impl From<AdmissionError> for OpError {
    fn from(error: AdmissionError) -> Self {
        Self::Overloaded(match error {
            AdmissionError::QueueFull => Reason::QueueFull,
            AdmissionError::QueuedTooLong => Reason::QueueTime,
            AdmissionError::DeadlineExceeded => Reason::Deadline,
        })
    }
}

impl From<BodyError> for OpError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::CopyReadRejected(reason) => Self::Overloaded(reason),
            error => Self::Body(error),
        }
    }
}

impl From<StoreError> for OpError {
    fn from(error: StoreError) -> Self {
        Self::Internal(error.to_string())
    }
}

impl From<ReadError> for OpError {
    /// Maps to `NotExecuted`, because a call reads the index before it changes anything. Another node may therefore
    /// retry the call.
    fn from(error: ReadError) -> Self {
        Self::NotExecuted(error.to_string())
    }
}

impl From<SubmitError> for OpError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::NotExecuted(reason) => Self::NotExecuted(reason),
            SubmitError::OutcomeUnknown(reason) => Self::OutcomeUnknown(reason),
            SubmitError::TooLarge { .. } => Self::Internal(error.to_string()),
        }
    }
}
