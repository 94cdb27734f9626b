//! Errors of the admin API. All use the same JSON body format, and the HTTP status tells the caller how to react.

use axum::{Json, response::IntoResponse};
use bulkhead_cell_index::{command::Rejection, index::SubmitError, queue::command::QueueRejection};
use bulkhead_cell_ops::{OpError, faults::FaultError, identities::IdentityError};
use bulkhead_model::{
    api::error::{ApiError, OTHER_FLEET_CODE},
    headers,
};
use bulkhead_raft_store::{FormGroupError, MembershipError, ReadError, StoreError};
use http::StatusCode;

/// The reason that an admin call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdminError {
    #[error("{0}")]
    InvalidRequest(String),
    #[error("no such account")]
    NoSuchAccount,
    /// A resource that the call refers to does not exist.
    #[error("{0}")]
    NoSuchResource(String),
    #[error("this request shape is not quarantined on this node")]
    NotQuarantined,
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    FormGroup(#[from] FormGroupError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error(transparent)]
    Fault(#[from] FaultError),
    /// A disk cannot be added, replaced or removed.
    #[error("{0}")]
    DiskChangeFailed(String),
    #[error("cannot update the node's list of disks: {0}")]
    DiskListUpdateFailed(std::io::Error),
    #[error("{0}")]
    Unavailable(String),
    #[error("the change is not confirmed yet")]
    ChangeOutcomeUnknown,
    #[error("the index cannot be read")]
    Store(#[from] StoreError),
    #[error("the index returned an unexpected outcome")]
    UnexpectedOutcome,
    #[error("internal error; see the node's log for the cause")]
    Internal(OpError),
}

impl From<OpError> for AdminError {
    fn from(error: OpError) -> Self {
        match error {
            OpError::Rejected(rejection) => Self::Rejected(rejection),
            OpError::Identity(error) => Self::Identity(error),
            OpError::NotExecuted(reason) => Self::Submit(SubmitError::NotExecuted(reason)),
            OpError::OutcomeUnknown(reason) => Self::Submit(SubmitError::OutcomeUnknown(reason)),
            other => Self::Internal(other),
        }
    }
}

impl AdminError {
    fn status_and_code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::InvalidRequest(_) => (StatusCode::BAD_REQUEST, "invalid"),
            Self::NoSuchAccount | Self::NoSuchResource(_) | Self::NotQuarantined => {
                (StatusCode::NOT_FOUND, "not_found")
            }
            Self::Rejected(rejection) => rejection_status(rejection),
            Self::Identity(error) => identity_status(error),
            Self::Submit(SubmitError::NotExecuted(_)) | Self::Read(_) | Self::Unavailable(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
            Self::Submit(SubmitError::OutcomeUnknown(_)) => (StatusCode::GATEWAY_TIMEOUT, "unknown_outcome"),
            Self::Submit(SubmitError::TooLarge { .. }) => (StatusCode::PAYLOAD_TOO_LARGE, "invalid"),
            Self::FormGroup(_) | Self::Membership(_) | Self::DiskChangeFailed(_) => (StatusCode::CONFLICT, "conflict"),
            Self::Fault(error) => fault_status(error),
            Self::ChangeOutcomeUnknown => (StatusCode::GATEWAY_TIMEOUT, "unknown_outcome"),
            Self::Store(_) | Self::DiskListUpdateFailed(_) | Self::UnexpectedOutcome | Self::Internal(_) => {
                (StatusCode::INTERNAL_SERVER_ERROR, "internal")
            }
        }
    }

    /// Whether the call certainly had no effect, so that it may be sent to another node.
    fn is_not_executed(&self) -> bool {
        match self {
            Self::Submit(SubmitError::NotExecuted(_)) | Self::Read(_) => true,
            Self::InvalidRequest(_)
            | Self::NoSuchAccount
            | Self::NoSuchResource(_)
            | Self::NotQuarantined
            | Self::Rejected(_)
            | Self::Identity(_)
            | Self::Submit(SubmitError::OutcomeUnknown(_) | SubmitError::TooLarge { .. })
            | Self::FormGroup(_)
            | Self::Membership(_)
            | Self::Fault(_)
            | Self::DiskChangeFailed(_)
            | Self::DiskListUpdateFailed(_)
            | Self::Unavailable(_)
            | Self::ChangeOutcomeUnknown
            | Self::Store(_)
            | Self::UnexpectedOutcome
            | Self::Internal(_) => false,
        }
    }
}

fn identity_status(error: &IdentityError) -> (StatusCode, &'static str) {
    match error {
        IdentityError::NoSuchEntity(_) => (StatusCode::NOT_FOUND, "not_found"),
        IdentityError::AlreadyExists(_) | IdentityError::DeleteConflict(_) => (StatusCode::CONFLICT, "conflict"),
        IdentityError::LimitExceeded { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "limit"),
        IdentityError::MalformedPolicy(_) | IdentityError::Invalid(_) => (StatusCode::BAD_REQUEST, "invalid"),
    }
}

fn fault_status(error: &FaultError) -> (StatusCode, &'static str) {
    match error {
        FaultError::InjectionNotEnabled
        | FaultError::NotCertifying
        | FaultError::HasBuckets { .. }
        | FaultError::TestFaultsNotAllowed => (StatusCode::CONFLICT, "conflict"),
        FaultError::InvalidDuration(_) | FaultError::NoSuchNode(_) | FaultError::NoSuchDisk(_) => {
            (StatusCode::BAD_REQUEST, "invalid")
        }
        FaultError::Disk(_) => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
    }
}

fn rejection_status(rejection: &Rejection) -> (StatusCode, &'static str) {
    match rejection {
        Rejection::NoSuchAccount
        | Rejection::NoSuchBucket
        | Rejection::NoSuchKey
        | Rejection::NoSuchVersion
        | Rejection::NoSuchUpload => (StatusCode::NOT_FOUND, "not_found"),
        Rejection::CellFull { .. } | Rejection::AccountQuotaExceeded { .. } | Rejection::BucketQuotaExceeded { .. } => {
            (StatusCode::INSUFFICIENT_STORAGE, "full")
        }
        Rejection::Queue(QueueRejection::AccountHasMessages) => (StatusCode::CONFLICT, "has_messages"),
        Rejection::TooManyRecentRequests { .. } => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        Rejection::AccountMoved { .. }
        | Rejection::AccountNotEmpty { .. }
        | Rejection::KeyOfAnotherAccount
        | Rejection::BucketAlreadyOwnedByYou
        | Rejection::BucketAlreadyExists
        | Rejection::ClaimFenced
        | Rejection::BucketNotEmpty
        | Rejection::PreconditionFailed
        | Rejection::UploadEpochClosed { .. }
        | Rejection::BlobNotShareable
        | Rejection::InvalidPart { .. }
        | Rejection::InvalidPartOrder
        | Rejection::EntityTooSmall { .. }
        | Rejection::EntityTooLarge { .. }
        | Rejection::BadDigest
        | Rejection::TooManyBuckets { .. }
        | Rejection::TooManyAccessKeys { .. }
        | Rejection::TooManyUploads { .. }
        | Rejection::ObjectLocked { .. }
        | Rejection::TooManyTags { .. }
        | Rejection::ObjectLockNotEnabled
        | Rejection::BucketModeConflict(_)
        | Rejection::IsDeleteMarker { .. }
        | Rejection::TooManyKeysInBatch { .. }
        | Rejection::AccountConfigChanged
        | Rejection::EncryptionKeysChanged
        | Rejection::TooManyFeeds { .. }
        | Rejection::TooManyConsumersOrListeners { .. }
        | Rejection::NoChangeFeed
        | Rejection::ImportOutOfOrder { .. }
        | Rejection::UnexpectedAccountState(_)
        | Rejection::ClockBehind
        | Rejection::BucketImportInProgress
        | Rejection::NoBucketImport
        | Rejection::RewindInProgress
        | Rejection::OutsideUndoLog
        | Rejection::MayBeLastCopy
        | Rejection::Queue(_)
        | Rejection::InvalidImport => (StatusCode::CONFLICT, "conflict"),
        Rejection::BelongsToOtherFleet { .. } => (StatusCode::CONFLICT, OTHER_FLEET_CODE),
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
