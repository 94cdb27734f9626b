//! Errors of the admin API: one JSON body, and a status that says how to react.

use axum::{Json, response::IntoResponse};
use bulkhead_cell_index::{command::Refusal, index::SubmitError, queue::command::QueueRefusal};
use bulkhead_cell_ops::{OpError, faults::FaultError, identities::IdentityError};
use bulkhead_model::{
    api::error::{ApiError, OTHER_FLEET},
    headers,
};
use bulkhead_replica::{FormError, MembershipError, ReadError, StoreError};
use http::StatusCode;

/// Why an admin call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdminError {
    #[error("{0}")]
    Invalid(String),
    #[error("no such account")]
    NotFound,
    /// Something that the call names does not exist.
    #[error("{0}")]
    Missing(String),
    #[error("this request shape is not quarantined on this node")]
    NoSuchShape,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Form(#[from] FormError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    Fault(#[from] FaultError),
    /// A disk cannot be added or replaced.
    #[error("{0}")]
    Disk(String),
    #[error("cannot update the node's list of disks: {0}")]
    SavedDisks(std::io::Error),
    #[error("the change is not confirmed yet")]
    Unconfirmed,
    #[error("the index cannot be read")]
    Store(#[from] StoreError),
    #[error("the index returned an unexpected outcome")]
    Unexpected,
    #[error("internal error; see the node's log for the cause")]
    Internal(OpError),
}

impl From<OpError> for AdminError {
    fn from(error: OpError) -> Self {
        match error {
            OpError::Refused(refusal) => Self::Refused(refusal),
            OpError::Identity(error) => Self::Identity(error),
            OpError::NotExecuted(why) => Self::Submit(SubmitError::NotExecuted(why)),
            OpError::Unknown(why) => Self::Submit(SubmitError::Unknown(why)),
            other => Self::Internal(other),
        }
    }
}

impl AdminError {
    fn status_and_code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::Invalid(_) => (StatusCode::BAD_REQUEST, "invalid"),
            Self::NotFound | Self::Missing(_) | Self::NoSuchShape => (StatusCode::NOT_FOUND, "not_found"),
            Self::Refused(refusal) => refused(refusal),
            Self::Identity(error) => identity(error),
            Self::Submit(SubmitError::NotExecuted(_)) | Self::Read(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            Self::Submit(SubmitError::Unknown(_)) => (StatusCode::GATEWAY_TIMEOUT, "unknown_outcome"),
            Self::Submit(SubmitError::TooLarge { .. }) => (StatusCode::PAYLOAD_TOO_LARGE, "invalid"),
            Self::Form(_) | Self::Membership(_) | Self::Disk(_) => (StatusCode::CONFLICT, "conflict"),
            Self::Fault(error) => of_fault(error),
            Self::Unconfirmed => (StatusCode::GATEWAY_TIMEOUT, "unknown_outcome"),
            Self::Store(_) | Self::SavedDisks(_) | Self::Unexpected | Self::Internal(_) => {
                (StatusCode::INTERNAL_SERVER_ERROR, "internal")
            }
        }
    }

    /// Whether the call certainly had no effect, so that it may be sent to another node.
    fn is_not_executed(&self) -> bool {
        match self {
            Self::Submit(SubmitError::NotExecuted(_)) | Self::Read(_) => true,
            Self::Invalid(_)
            | Self::NotFound
            | Self::Missing(_)
            | Self::NoSuchShape
            | Self::Refused(_)
            | Self::Identity(_)
            | Self::Submit(SubmitError::Unknown(_) | SubmitError::TooLarge { .. })
            | Self::Form(_)
            | Self::Membership(_)
            | Self::Fault(_)
            | Self::Disk(_)
            | Self::SavedDisks(_)
            | Self::Unconfirmed
            | Self::Store(_)
            | Self::Unexpected
            | Self::Internal(_) => false,
        }
    }
}

fn identity(error: &IdentityError) -> (StatusCode, &'static str) {
    match error {
        IdentityError::NoSuchEntity(_) => (StatusCode::NOT_FOUND, "not_found"),
        IdentityError::AlreadyExists(_) | IdentityError::DeleteConflict(_) => (StatusCode::CONFLICT, "conflict"),
        IdentityError::LimitExceeded { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "limit"),
        IdentityError::MalformedPolicy(_) | IdentityError::Invalid(_) => (StatusCode::BAD_REQUEST, "invalid"),
    }
}

fn of_fault(error: &FaultError) -> (StatusCode, &'static str) {
    match error {
        FaultError::NotMarked | FaultError::NotCertifying | FaultError::HasBuckets { .. } | FaultError::NotAllowed => {
            (StatusCode::CONFLICT, "conflict")
        }
        FaultError::Seconds(_) | FaultError::NoSuchNode(_) | FaultError::NoSuchDisk(_) => {
            (StatusCode::BAD_REQUEST, "invalid")
        }
        FaultError::Disk(_) => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
    }
}

fn refused(refusal: &Refusal) -> (StatusCode, &'static str) {
    match refusal {
        Refusal::NoSuchAccount
        | Refusal::NoSuchBucket
        | Refusal::NoSuchKey
        | Refusal::NoSuchVersion
        | Refusal::NoSuchUpload => (StatusCode::NOT_FOUND, "not_found"),
        Refusal::CellFull { .. } | Refusal::AccountFull { .. } => (StatusCode::INSUFFICIENT_STORAGE, "full"),
        Refusal::Queue(QueueRefusal::AccountHasMessages) => (StatusCode::CONFLICT, "has_messages"),
        Refusal::TooManyRecent { .. } => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        Refusal::Moved { .. }
        | Refusal::AccountNotEmpty { .. }
        | Refusal::KeyOfAnotherAccount
        | Refusal::BucketAlreadyOwnedByYou
        | Refusal::BucketAlreadyExists
        | Refusal::ClaimFenced
        | Refusal::BucketNotEmpty
        | Refusal::PreconditionFailed
        | Refusal::EpochClosed { .. }
        | Refusal::NotShared
        | Refusal::InvalidPart { .. }
        | Refusal::InvalidPartOrder
        | Refusal::EntityTooSmall { .. }
        | Refusal::EntityTooLarge { .. }
        | Refusal::BadDigest
        | Refusal::TooManyBuckets { .. }
        | Refusal::TooManyKeys { .. }
        | Refusal::TooManyUploads { .. }
        | Refusal::Locked { .. }
        | Refusal::TooManyTags { .. }
        | Refusal::NoObjectLock
        | Refusal::BucketMode(_)
        | Refusal::IsMarker { .. }
        | Refusal::TooManyDeletes { .. }
        | Refusal::IdentitiesChanged
        | Refusal::KeysChanged
        | Refusal::TooManyFeeds { .. }
        | Refusal::TooManyFollowers { .. }
        | Refusal::NotFollowed
        | Refusal::ImportSkips { .. }
        | Refusal::Presence(_)
        | Refusal::ClockBehind
        | Refusal::RewindRuns
        | Refusal::OutsideUndoLog
        | Refusal::MayBeLastCopy
        | Refusal::Queue(_)
        | Refusal::NotImported => (StatusCode::CONFLICT, "conflict"),
        Refusal::OtherFleet { .. } => (StatusCode::CONFLICT, OTHER_FLEET),
    }
}

impl IntoResponse for AdminError {
    fn into_response(self) -> axum::response::Response {
        let (status, code) = self.status_and_code();
        if status.is_server_error() {
            tracing::warn!(error = ?self, %status, "an admin call failed");
        }
        let body = Json(ApiError::new(code, self.to_string()));
        if self.is_not_executed() {
            return (status, [(headers::NOT_EXECUTED, "1")], body).into_response();
        }
        (status, body).into_response()
    }
}
