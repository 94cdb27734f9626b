//! Errors of transfer calls, classified as transient or permanent.

use bulkhead_cell_chunks::{GetError, PutError};
use bulkhead_cell_index::{command::Rejection, format::FormatError, index::SubmitError};
use bulkhead_cell_ops::{OpError, encryption::RootKeyError};
use bulkhead_model::error_text::TransferErrorCode;
use bulkhead_raft_store::{ReadError, StoreError};
use bulkhead_service::env::UnfinishedTaskError;
use bulkhead_transfer::{call::TransferFailure, response::FailureWithCode, ticket::TicketError};

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error(
        "the account uses features that this cell's storage format {0} lacks; upgrade all its nodes, and finish the \
         upgrade as `bulkhead rollout status` describes"
    )]
    StorageFormatTooOld(u8),
    #[error(
        "the copy is too far behind the change feed: the account changes faster than it can be copied, copying stopped \
         for a day, or the account was restored, or recovered from an older index"
    )]
    TooFarBehindFeed,
    #[error(
        "the earlier backups may be from another history of the account: the data was returned to a snapshot, a copy \
         of it was backed up, or an earlier release made them"
    )]
    OtherHistory,
    #[error("the clock is {0} ms behind the source cell's clock; synchronise the clocks with NTP")]
    ClockBehind(u64),
    #[error("cannot decrypt the account's secrets; check that both cells use the same control plane token")]
    UndecryptableSecrets,
    #[error("the checksum of bucket {0} is still being computed")]
    DigestNotReady(String),
    #[error("this node is no longer expecting chunks for this page")]
    NoPendingImport,
    #[error("another transfer has changed the copy")]
    CopyPositionChanged,
    #[error("{0}")]
    InvalidChunk(&'static str),
    #[error("this node has too many imports in progress")]
    TooManyImports,
    #[error("the account has not been checked since its cell was recovered")]
    UncheckedAfterRecovery,
    #[error("the node's index is older than the cell's last freshness marker")]
    OutdatedIndex,
    #[error("a rewind of the account is running")]
    RewindInProgress,
    #[error(
        "this cell's {local_days}-day undo log retention is shorter than the source's {source_days}-day retention; \
         raise its `cell.undo-days`, or run `bulkhead account undo-log {account} --days {source_days}`"
    )]
    UndoRetentionTooShort { account: bulkhead_model::AccountId, local_days: u16, source_days: u16 },
    #[error("the disks are nearly full")]
    DisksNearlyFull,
    #[error("waiting for erasure coding to free space for three copies of {}", bulkhead_model::text::format_bytes(*len))]
    ErasureCodingBacklog { len: u64 },
    #[error(
        "{} for three copies of {}, even after all other data is coded; free space in this cell or use another",
        bulkhead_transfer::call::NO_RAW_SPACE_MESSAGE,
        bulkhead_model::text::format_bytes(*len)
    )]
    InsufficientRawSpace { len: u64 },
    #[error("an index read was aborted: {0}")]
    ReadAborted(#[from] UnfinishedTaskError),
    #[error("cannot decrypt the object's chunks")]
    UndecryptableChunks,
    #[error(transparent)]
    Op(#[from] OpError),
    #[error(transparent)]
    Ticket(#[from] TicketError),
    #[error(transparent)]
    Failure(#[from] TransferFailure),
    #[error("cannot decode a page: {0}")]
    Format(#[from] FormatError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    RootKey(#[from] RootKeyError),
    #[error("cannot read a chunk: {0}")]
    GetChunk(#[from] GetError),
    #[error("cannot store a chunk: {0}")]
    PutChunk(#[from] PutError),
}

impl From<TransferError> for FailureWithCode {
    fn from(error: TransferError) -> Self {
        let code = if matches!(error, TransferError::CopyPositionChanged) {
            TransferErrorCode::CopyChanged
        } else if matches!(error, TransferError::Ticket(TicketError::Revoked)) {
            TransferErrorCode::TicketRevoked
        } else {
            TransferErrorCode::Other
        };
        Self { code, failure: error.into() }
    }
}

impl From<TransferError> for TransferFailure {
    fn from(error: TransferError) -> Self {
        let is_permanent = match &error {
            TransferError::Failure(failure) => return failure.clone(),
            TransferError::TooFarBehindFeed
            | TransferError::OtherHistory
            | TransferError::UndecryptableSecrets
            | TransferError::Format(_)
            | TransferError::UndecryptableChunks
            | TransferError::InsufficientRawSpace { .. } => true,
            TransferError::Op(OpError::Rejected(rejection)) => rejection.is_final(),
            TransferError::Op(error) => {
                matches!(error, OpError::AccessDenied(_) | OpError::InvalidRequest(_) | OpError::Kms(_))
            }
            TransferError::Rejected(rejection) => rejection.is_final(),
            TransferError::Submit(error) => matches!(error, SubmitError::TooLarge { .. }),
            TransferError::PutChunk(error) => matches!(error, PutError::InvalidSize { .. }),
            // A failed chunk read is transient, because the chunk may belong to an object that was deleted after its
            // index row was exported.
            TransferError::GetChunk(_)
            | TransferError::Ticket(_)
            | TransferError::OutdatedIndex
            | TransferError::StorageFormatTooOld(_)
            | TransferError::ClockBehind(_)
            | TransferError::DigestNotReady(_)
            | TransferError::NoPendingImport
            | TransferError::CopyPositionChanged
            | TransferError::InvalidChunk(_)
            | TransferError::TooManyImports
            | TransferError::UncheckedAfterRecovery
            | TransferError::RewindInProgress
            | TransferError::UndoRetentionTooShort { .. }
            | TransferError::DisksNearlyFull
            | TransferError::ErasureCodingBacklog { .. }
            | TransferError::ReadAborted(_)
            | TransferError::Read(_)
            | TransferError::Store(_)
            | TransferError::RootKey(_) => false,
        };

        if is_permanent { Self::Permanent(error.to_string()) } else { Self::Transient(error.to_string()) }
    }
}
