//! Errors of the calls. Each variant states whether the call may have taken effect; the S3 layer maps each to one S3 error.
//!
//! An error whose outcome is unknown is never reported as "not executed".

use super::{
    body::BodyError, conditions::ReadCondition, denial::Denial, identities::IdentityError, kms::KmsError,
    read::ObjectHead,
};
use bulkhead_cell_admission::AdmissionError;
use bulkhead_cell_index::{command::Refusal, index::SubmitError, record::ChecksumAlgorithm};
use bulkhead_model::refusal::Reason;
use bulkhead_replica::{ReadError, StoreError};

/// Why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OpError {
    /// The index refused the command, or the call found out beforehand that it would. (`EpochClosed` and `KeysChanged` become [`OpError::NotExecuted`],
    /// `TooManyRecent` becomes [`OpError::SlowDown`].)
    #[error(transparent)]
    Refused(Refusal),
    /// With the reason, if the caller may know it.
    #[error("access denied: {:?}", .0.as_ref().map(|denial| &denial.message))]
    AccessDenied(Option<Denial>),
    /// The request asks for an ACL that grants something, and the bucket has ACLs switched off.
    #[error("the bucket does not allow ACLs")]
    AclsOff,
    /// A call on users, groups or policies.
    #[error(transparent)]
    Identity(IdentityError),
    /// A named key cannot be used.
    #[error(transparent)]
    Kms(KmsError),
    /// A client's error, with its name in SQS or SNS.
    #[error("{message}")]
    Messaging { code: &'static str, message: String },
    /// Vault does not unwrap the account's key. Not executed. The router must not try another node, which would ask the same Vault.
    #[error("the account's key cannot be unwrapped")]
    KeyUnavailable,
    /// Names something that works only once all nodes of the cell run a build that has it.
    #[error("{0} is not available until all nodes of the cell are upgraded.")]
    NotUpgraded(&'static str),
    /// The client's copy is current: `304` with these headers.
    #[error("not modified")]
    NotModified(Box<ObjectHead>),
    /// A condition of a read, or on a copy's source, does not hold.
    #[error("the condition {0} does not hold")]
    ReadConditionFailed(ReadCondition),
    #[error("the range begins at or after the end of the {len} bytes")]
    InvalidRange { len: u64 },
    /// `?partNumber=` names a part that the object does not have.
    #[error("the object has no part {number}, only {parts} parts")]
    InvalidPartNumber { number: u16, parts: u32 },
    #[error("{0} does not match the bytes received")]
    BadDigest(Digest),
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
    #[error("{name}: {why}")]
    InvalidArgument { name: &'static str, value: String, why: &'static str },
    /// `x-amz-website-redirect-location` is neither a path nor a URL.
    #[error("the website redirect location {0:?} must begin with /, http:// or https://")]
    InvalidRedirect(String),
    /// The bucket that is to take access logs cannot.
    #[error("{0}")]
    InvalidLogTarget(&'static str),
    /// Well-formed, but not allowed in this combination.
    #[error("{0}")]
    InvalidRequest(&'static str),
    /// The name of a bucket has a moment that the undo log does not have.
    #[error("{0}")]
    NoSuchMoment(String),
    /// A list in the request is empty or longer than the schema allows.
    #[error("{0}")]
    MalformedXml(&'static str),
    /// The control plane, which hands out bucket names, cannot be reached. Nothing was done.
    #[error("bucket names cannot be claimed now: {0}")]
    NamesUnavailable(String),
    /// The control plane or the cell of a replication destination cannot be reached. Nothing was done.
    #[error("a replication destination cannot be checked now: {0}")]
    DestinationUnavailable(String),
    /// The node has no memory for the body now, or the index cannot record another request id. Not executed; the router may try another node.
    #[error("too busy: {0}")]
    SlowDown(Reason),
    /// Admission refused the request: the account's queues are full, or the request waited too long. Not executed. The router must not try another
    /// node, since the retries of one busy account would overload all of them.
    #[error("overloaded: {0}")]
    Overloaded(Reason),
    /// Too few nodes have disk space above their reserve. Not executed; reads and deletes still work.
    #[error("the cell's disks are full")]
    DiskFull,
    /// Certainly not executed: the request may be repeated here or on another node.
    #[error("not executed: {0}")]
    NotExecuted(String),
    /// This node cannot reach a majority of the cell, so it can neither read nor write. Certainly not executed.
    #[error("most nodes of the cell do not answer")]
    NoQuorum,
    /// A write that may have been executed, or may still be.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// A fault in the cell, such as a chunk without an intact copy. A write that fails with this was not executed.
    #[error("internal: {0}")]
    Internal(String),
}

/// A digest that the client stated for its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Digest {
    ContentMd5,
    ContentSha256,
    Checksum(ChecksumAlgorithm),
}

impl std::fmt::Display for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::ContentMd5 => f.write_str("Content-MD5"),
            Self::ContentSha256 => f.write_str("x-amz-content-sha256"),
            Self::Checksum(algorithm) => write!(f, "the {} checksum", super::checksum::name(*algorithm)),
        }
    }
}

impl From<Refusal> for OpError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            // The upload epoch was closed (by a restart of the node, or because it was open too long), or the bytes have the wrong key: the index took nothing.
            Refusal::EpochClosed { .. } | Refusal::KeysChanged => Self::NotExecuted(refusal.to_string()),
            Refusal::TooManyRecent { .. } => Self::SlowDown(Reason::RecordedOutcomes),
            other => Self::Refused(other),
        }
    }
}

impl From<AdmissionError> for OpError {
    fn from(refused: AdmissionError) -> Self {
        Self::Overloaded(match refused {
            AdmissionError::QueueFull => Reason::QueueFull,
            AdmissionError::TooOld => Reason::QueueTime,
            AdmissionError::Deadline => Reason::Deadline,
        })
    }
}

impl From<BodyError> for OpError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Refused(reason) => Self::Overloaded(reason),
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
    /// A call takes its view before it changes anything, so another node may try.
    fn from(error: ReadError) -> Self {
        Self::NotExecuted(error.to_string())
    }
}

impl From<SubmitError> for OpError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::NotExecuted(why) => Self::NotExecuted(why),
            SubmitError::Unknown(why) => Self::Unknown(why),
            SubmitError::TooLarge { .. } => Self::Internal(error.to_string()),
        }
    }
}
