//! Errors of the API. Each has a status, a stable code, and a message that explains which input would be accepted.

use crate::{
    cell_client::CellError,
    directory::{DirectoryError, command::Rejection, rules::account::InvalidAccount},
    provision::ProvisionError,
};
use axum::{
    Json,
    response::{IntoResponse, Response},
};
use bulkhead_model::{
    FleetId,
    account_limits::LimitError,
    api::error::{ApiError, OTHER_FLEET_CODE, UNAVAILABLE_CODE},
};
use http::StatusCode;

/// The result of a handler that responds with JSON.
pub type ApiResult<T> = Result<Json<T>, HttpError>;

/// An error response.
#[derive(Debug)]
pub struct HttpError {
    status: StatusCode,
    error: ApiError,
}

impl HttpError {
    fn new(status: StatusCode, code: &str, message: impl ToString) -> Self {
        Self { status, error: ApiError::new(code, message.to_string()) }
    }

    pub fn message(&self) -> &str {
        &self.error.message
    }

    /// The request is malformed.
    pub fn bad_request(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
    }

    pub fn unauthorized() -> Self {
        Self::unauthorized_with_reason("send a valid token as Authorization: Bearer <token>")
    }

    /// Like [`HttpError::unauthorized`], but with the reason that the credentials were rejected.
    pub fn unauthorized_with_reason(message: impl ToString) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", message)
    }

    pub fn forbidden(message: impl ToString) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", message)
    }

    pub fn not_found(message: impl ToString) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    pub fn method_not_allowed() -> Self {
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method_not_allowed",
            "method not allowed; the Allow header lists the supported methods",
        )
    }

    pub fn conflict(message: impl ToString) -> Self {
        Self::new(StatusCode::CONFLICT, "conflict", message)
    }

    /// The caller belongs to another fleet.
    pub fn other_fleet(own_fleet: FleetId) -> Self {
        let message =
            format!("this control plane belongs to fleet {own_fleet}, but the caller belongs to another fleet");
        Self::new(StatusCode::CONFLICT, OTHER_FLEET_CODE, message)
    }

    /// The request is well-formed but cannot be accepted.
    pub fn unprocessable(message: impl ToString) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "refused", message)
    }

    /// The request was not executed and had no effect.
    pub fn unavailable(message: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE_CODE, message)
    }

    /// The request may have been executed, or may be executed later. The caller must check the result.
    pub fn outcome_unknown(message: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown", message)
    }

    /// The request was started and failed.
    pub fn execution_failed(message: impl ToString) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", message)
    }

    fn internal(message: impl std::fmt::Display) -> Self {
        tracing::error!(error = %message, "internal error in a request");
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal",
            "internal error; see the log of this control plane node for the cause",
        )
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.status, Json(self.error)).into_response()
    }
}

impl From<InvalidAccount> for HttpError {
    fn from(error: InvalidAccount) -> Self {
        Self::bad_request(error)
    }
}

impl From<bulkhead_raft_store::StoreError> for HttpError {
    fn from(error: bulkhead_raft_store::StoreError) -> Self {
        Self::internal(error)
    }
}

impl From<ProvisionError> for HttpError {
    fn from(error: ProvisionError) -> Self {
        Self::internal(error)
    }
}

impl From<LimitError> for HttpError {
    fn from(error: LimitError) -> Self {
        Self::bad_request(error)
    }
}

impl From<DirectoryError> for HttpError {
    fn from(error: DirectoryError) -> Self {
        match error {
            DirectoryError::Unavailable(_) => Self::unavailable(error),
            DirectoryError::OutcomeUnknown(_) => Self::outcome_unknown(error),
            DirectoryError::Rejected(rejection) => rejection.into(),
            DirectoryError::Store(error) => Self::internal(error),
        }
    }
}

impl From<Rejection> for HttpError {
    fn from(rejection: Rejection) -> Self {
        let (status, code) = match &rejection {
            Rejection::NoSuchAccount(_)
            | Rejection::NoSuchKey { .. }
            | Rejection::KeyDeleted(_)
            | Rejection::NoSuchCell(_)
            | Rejection::NoSuchOperation(_)
            | Rejection::NoSuchToken(_)
            | Rejection::NoSuchHost(_)
            | Rejection::NoSuchNode { .. } => (StatusCode::NOT_FOUND, "not_found"),
            Rejection::AccountIdTaken(_)
            | Rejection::KeyIdTaken
            | Rejection::EmailTaken { .. }
            | Rejection::AccountNotActive { .. }
            | Rejection::AccountNotDeleting { .. }
            | Rejection::AccountNotDeleted { .. }
            | Rejection::AccountNotEmpty { .. }
            | Rejection::KeyNotDeleting(_)
            | Rejection::CellExists { .. }
            | Rejection::InvalidCellTransition { .. }
            | Rejection::CellAddressesAlreadyAssigned(_)
            | Rejection::CellNotActive { .. }
            | Rejection::ReplacementInProgress { .. }
            | Rejection::WrongReplacementStep { .. }
            | Rejection::CellStateChanged { .. }
            | Rejection::CellHasAccounts { .. }
            | Rejection::WrongCellState { .. }
            | Rejection::CellNotCertified { .. }
            | Rejection::TokenExists(_)
            | Rejection::InvalidAccountTransition { .. }
            | Rejection::SettingVersionMismatch { .. }
            | Rejection::SettingRolloutInProgress { .. }
            | Rejection::NoRollout(_)
            | Rejection::NothingToRollBack(_)
            | Rejection::FleetIdAlreadySet(_)
            | Rejection::NotRecovering
            | Rejection::CannotMove { .. }
            | Rejection::HostConflict { .. }
            | Rejection::RolloutConflict { .. }
            | Rejection::StandbyConflict { .. }
            | Rejection::BackupConflict { .. }
            | Rejection::Conflict { .. }
            | Rejection::BucketTaken => (StatusCode::CONFLICT, "conflict"),
            Rejection::TooManyKeys { .. }
            | Rejection::TooManyCells { .. }
            | Rejection::TooManyTokens { .. }
            | Rejection::TooManySettingOverrides { .. }
            | Rejection::TooManyBuckets { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "limit"),
            Rejection::CannotReserve { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "refused"),
            Rejection::IdempotencyMismatch(_) => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency_mismatch"),
            Rejection::NoCellHasCapacity | Rejection::NoCellFits { .. } => (StatusCode::SERVICE_UNAVAILABLE, "no_room"),
        };

        let mut failure = Self::new(status, code, &rejection);
        if let Rejection::SettingVersionMismatch { version, .. } = rejection {
            failure.error.current_version = Some(version);
        }
        failure
    }
}

impl From<CellError> for HttpError {
    fn from(error: CellError) -> Self {
        match error {
            CellError::Unreachable { .. } | CellError::TlsRejected { .. } => Self::unavailable(error),
            CellError::OutcomeUnknown { .. } => Self::outcome_unknown(error),
            CellError::Rejected { status: StatusCode::CONFLICT, .. } => Self::conflict(error),
            CellError::Rejected { .. } | CellError::AdminToken(_) => Self::internal(error),
            CellError::Directory(error) => error.into(),
        }
    }
}
