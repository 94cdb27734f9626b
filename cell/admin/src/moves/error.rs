//! Why a call of a mover fails, and whether the move can go on.

use bulkhead_cell_chunks::{GetError, PutError};
use bulkhead_cell_index::{command::Refusal, format::FormatError, index::SubmitError};
use bulkhead_cell_ops::{OpError, encryption::KeyError};
use bulkhead_moves::call::Failure;
use bulkhead_replica::{ReadError, StoreError};
use bulkhead_service::env::BlockingError;

#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("not all of its nodes are known to run a build that can do this: `bulkhead rollout status`")]
    OlderNodes,
    #[error(
        "the change feed no longer has what the copy needs: the account changes faster than it is copied, or nothing was copied for a day"
    )]
    Behind,
    #[error("its clock is {0} ms behind that of the other cell: synchronise the clocks (NTP)")]
    ClockBehind(u64),
    #[error("the account's secrets cannot be opened: do both cells have the same token for the control plane?")]
    Secrets,
    #[error("the digest of bucket {0} is not complete")]
    NoDigest(String),
    #[error("this node does not wait for the chunks of that page any more")]
    NoArrival,
    #[error("{0}")]
    BadChunk(&'static str),
    #[error("too many accounts arrive at this node")]
    Crowded,
    #[error("a rewind of the account is running")]
    Rewinding,
    #[error(
        "it keeps undo logs for {here} days, but the source keeps them for {source_days}: raise its `cell.undo-days`, or run `bulkhead account undo-log {account} --days {source_days}`"
    )]
    FewerUndoDays { account: bulkhead_model::AccountId, here: u16, source_days: u16 },
    #[error("its disks are nearly full")]
    DiskFull,
    #[error("reading the index did not end: {0}")]
    Aborted(#[from] BlockingError),
    #[error("its chunks do not decrypt")]
    NotAuthentic,
    #[error(transparent)]
    Op(#[from] OpError),
    #[error(transparent)]
    Message(#[from] Failure),
    #[error("a page cannot be read: {0}")]
    Format(#[from] FormatError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("a chunk cannot be read: {0}")]
    Get(#[from] GetError),
    #[error("a chunk cannot be stored: {0}")]
    Put(#[from] PutError),
}

impl From<MoveError> for Failure {
    fn from(error: MoveError) -> Self {
        let is_permanent = match &error {
            MoveError::Message(failure) => return failure.clone(),
            MoveError::Behind | MoveError::Secrets | MoveError::Format(_) | MoveError::NotAuthentic => true,
            MoveError::Op(OpError::Refused(refusal)) => refusal.is_final(),
            MoveError::Op(error) => {
                matches!(error, OpError::AccessDenied(_) | OpError::InvalidRequest(_) | OpError::Kms(_))
            }
            MoveError::Refused(refusal) => refusal.is_final(),
            MoveError::Submit(error) => matches!(error, SubmitError::TooLarge { .. }),
            MoveError::Put(error) => matches!(error, PutError::Size { .. }),
            // A chunk that is missing may belong to an object that was deleted since the page was read.
            MoveError::Get(_)
            | MoveError::OlderNodes
            | MoveError::ClockBehind(_)
            | MoveError::NoDigest(_)
            | MoveError::NoArrival
            | MoveError::BadChunk(_)
            | MoveError::Crowded
            | MoveError::Rewinding
            | MoveError::FewerUndoDays { .. }
            | MoveError::DiskFull
            | MoveError::Aborted(_)
            | MoveError::Read(_)
            | MoveError::Store(_)
            | MoveError::Key(_) => false,
        };
        if is_permanent { Self::Permanent(error.to_string()) } else { Self::Transient(error.to_string()) }
    }
}
