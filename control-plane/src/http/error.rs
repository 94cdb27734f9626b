//! Errors of the API: a status, a stable code, and a message that says what would be accepted.

use crate::{
    cell_client::CellError,
    directory::{DirectoryError, command::Refusal, rules::account::InvalidAccount},
    provision::ProvisionError,
};
use axum::{
    Json,
    response::{IntoResponse, Response},
};
use bulkhead_model::{
    FleetId,
    account_limits::LimitError,
    api::error::{ApiError, OTHER_FLEET, UNAVAILABLE},
};
use http::StatusCode;

/// The result of a handler that responds with JSON.
pub type Reply<T> = Result<Json<T>, Failure>;

/// An error response.
#[derive(Debug)]
pub struct Failure {
    status: StatusCode,
    error: ApiError,
}

impl Failure {
    fn new(status: StatusCode, code: &str, message: impl ToString) -> Self {
        Self { status, error: ApiError::new(code, message.to_string()) }
    }

    pub fn message(&self) -> &str {
        &self.error.message
    }

    /// The request is malformed.
    pub fn invalid(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
    }

    pub fn unauthorized() -> Self {
        Self::unauthenticated("send a valid token as Authorization: Bearer <token>")
    }

    /// As [`Failure::unauthorized`], with the reason why the credentials were rejected.
    pub fn unauthenticated(message: impl ToString) -> Self {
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
    pub fn other_fleet(own: FleetId) -> Self {
        let message = format!("this control plane belongs to fleet {own}, but the caller belongs to another fleet");
        Self::new(StatusCode::CONFLICT, OTHER_FLEET, message)
    }

    /// The request is well-formed but cannot be accepted.
    pub fn refused(message: impl ToString) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "refused", message)
    }

    /// The request was not executed and had no effect.
    pub fn unavailable(message: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, UNAVAILABLE, message)
    }

    /// The request may have been executed, or may still be. The caller has to check.
    pub fn unknown(message: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown", message)
    }

    /// The request was started and failed.
    pub fn failed(message: impl ToString) -> Self {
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

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, Json(self.error)).into_response()
    }
}

impl From<InvalidAccount> for Failure {
    fn from(error: InvalidAccount) -> Self {
        Self::invalid(error)
    }
}

impl From<bulkhead_replica::StoreError> for Failure {
    fn from(error: bulkhead_replica::StoreError) -> Self {
        Self::internal(error)
    }
}

impl From<ProvisionError> for Failure {
    fn from(error: ProvisionError) -> Self {
        Self::internal(error)
    }
}

impl From<LimitError> for Failure {
    fn from(error: LimitError) -> Self {
        Self::invalid(error)
    }
}

impl From<DirectoryError> for Failure {
    fn from(error: DirectoryError) -> Self {
        match error {
            DirectoryError::Unavailable(_) => Self::unavailable(error),
            DirectoryError::Unknown(_) => Self::unknown(error),
            DirectoryError::Refused(refusal) => refusal.into(),
            DirectoryError::Store(error) => Self::internal(error),
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let (status, code) = match &refusal {
            Refusal::NoSuchAccount(_)
            | Refusal::NoSuchKey { .. }
            | Refusal::KeyGone(_)
            | Refusal::NoSuchCell(_)
            | Refusal::NoSuchOperation(_)
            | Refusal::NoSuchToken(_)
            | Refusal::NoSuchHost(_)
            | Refusal::NoSuchNode { .. } => (StatusCode::NOT_FOUND, "not_found"),
            Refusal::AccountIdTaken(_)
            | Refusal::KeyIdTaken
            | Refusal::EmailTaken { .. }
            | Refusal::AccountNotActive { .. }
            | Refusal::AccountNotDeleting { .. }
            | Refusal::AccountNotDeleted { .. }
            | Refusal::AccountNotEmpty { .. }
            | Refusal::KeyNotDeleting(_)
            | Refusal::CellExists { .. }
            | Refusal::IllegalCellMove { .. }
            | Refusal::CellPlanned(_)
            | Refusal::CellNotActive { .. }
            | Refusal::ReplacementUnderWay { .. }
            | Refusal::NoSuchReplacement { .. }
            | Refusal::CellMoved { .. }
            | Refusal::CellHasAccounts { .. }
            | Refusal::CellCannot { .. }
            | Refusal::CellUnvouched { .. }
            | Refusal::TokenExists(_)
            | Refusal::IllegalAccountMove { .. }
            | Refusal::SettingStale { .. }
            | Refusal::SettingUnderWay { .. }
            | Refusal::NoRollout(_)
            | Refusal::NothingToRollBack(_)
            | Refusal::FleetKnown(_)
            | Refusal::NotRecovering
            | Refusal::CannotMove { .. }
            | Refusal::Host { .. }
            | Refusal::Rollout { .. }
            | Refusal::Standby { .. }
            | Refusal::Backup { .. }
            | Refusal::Conflict { .. }
            | Refusal::BucketTaken => (StatusCode::CONFLICT, "conflict"),
            Refusal::TooManyKeys { .. }
            | Refusal::TooManyCells { .. }
            | Refusal::TooManyTokens { .. }
            | Refusal::TooManyTargets { .. }
            | Refusal::TooManyBuckets { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "limit"),
            Refusal::CannotReserve { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "refused"),
            Refusal::IdempotencyMismatch(_) => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency_mismatch"),
            Refusal::NoRoom | Refusal::NoCellFits { .. } => (StatusCode::SERVICE_UNAVAILABLE, "no_room"),
        };
        let mut failure = Self::new(status, code, &refusal);
        if let Refusal::SettingStale { version, .. } = refusal {
            failure.error.current_version = Some(version);
        }
        failure
    }
}

impl From<CellError> for Failure {
    fn from(error: CellError) -> Self {
        match error {
            CellError::Unreachable { .. } | CellError::Untrusted { .. } => Self::unavailable(error),
            CellError::Unknown { .. } => Self::unknown(error),
            CellError::Refused { status: StatusCode::CONFLICT, .. } => Self::conflict(error),
            CellError::Refused { .. } | CellError::Token(_) => Self::internal(error),
            CellError::Directory(error) => error.into(),
        }
    }
}
