//! Rejects imports from a worker that is still running a cancelled job.
//!
//! Each imported page (batch of index rows) increments the *import step* of an account's copy, and the copy accepts
//! only the page for the next step. The high bits of the step are the number of the *import session*. The control plane
//! starts a new session before it starts a job and before a failover, so that pages in transit are rejected. A worker
//! stops as soon as it sees a session other than its own.

use crate::{
    AccountPresence, CellClient,
    call::{AccountStatus, Call, TransferFailure},
    limits::IMPORT_SESSION_STEP_BITS,
};
use bulkhead_model::{Epoch, Timestamp};
use serde::{Deserialize, Serialize};

/// The range of import steps that one job may use for one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSession {
    /// The epoch that identifies the copy. See [`AccountPresence::Copy`].
    #[serde(rename = "began")]
    pub start_epoch: Epoch,
    #[serde(rename = "number")]
    session_number: u64,
}

impl ImportSession {
    pub fn from_status(start_epoch: Epoch, status: &AccountStatus) -> Self {
        Self { start_epoch, session_number: status.import_step >> IMPORT_SESSION_STEP_BITS }
    }

    /// Starts a new session for the copy that was started at `start_epoch`, which stops all earlier jobs.
    ///
    /// # Errors
    /// Fails if the cell does not confirm the call.
    pub async fn begin(copy: &CellClient, start_epoch: Epoch) -> Result<Self, TransferFailure> {
        let status = copy.call(&Call::BeginImportSession { start_epoch }).await?;
        Ok(Self::from_status(start_epoch, &status))
    }

    /// The first import step of a new session. The session number is at least the cell's time, so that a copy that was
    /// deleted and started again does not reuse a number. Cells call this when they apply their Raft log, so its
    /// behaviour must never change.
    pub fn first_step_of_next_session(current_step: u64, now: Timestamp) -> u64 {
        ((current_step >> IMPORT_SESSION_STEP_BITS) + 1).max(now.0) << IMPORT_SESSION_STEP_BITS
    }

    /// Checks that the copy still exists and is still in this session.
    ///
    /// # Errors
    /// Fails permanently if the copy no longer exists, and transiently if another session has started.
    pub fn check_is_current(self, copy: &CellClient, status: &AccountStatus) -> Result<(), TransferFailure> {
        if status.presence != (AccountPresence::Copy { start_epoch: self.start_epoch }) {
            return Err(TransferFailure::Permanent(status.presence.to_string()).in_cell(&copy.cell));
        }
        if Self::from_status(self.start_epoch, status) != self {
            return Err(TransferFailure::Transient("another job has taken over the copy".into()).in_cell(&copy.cell));
        }
        Ok(())
    }

    /// Returns the status of the copy after checking that this session is still current. The status is read from the
    /// cell unless `cached_status` is given.
    ///
    /// # Errors
    /// [`CopyRoundError::Stop`] if this session is no longer current.
    pub async fn copy_status_if_current(
        self,
        copy: &CellClient,
        cached_status: Option<AccountStatus>,
    ) -> Result<AccountStatus, CopyRoundError> {
        let status = match cached_status {
            Some(status) => status,
            None => copy.status().await?,
        };
        self.check_is_current(copy, &status).map_err(CopyRoundError::Stop)?;
        Ok(status)
    }
}

/// Why one round of copying failed, and whether the worker may retry it without involving the control plane.
#[derive(Debug)]
pub enum CopyRoundError {
    Retry(String),
    Stop(TransferFailure),
}

impl From<TransferFailure> for CopyRoundError {
    fn from(failure: TransferFailure) -> Self {
        match failure {
            TransferFailure::Transient(reason) => Self::Retry(reason),
            TransferFailure::Permanent(_) => Self::Stop(failure),
        }
    }
}

impl From<CopyRoundError> for TransferFailure {
    fn from(error: CopyRoundError) -> Self {
        match error {
            CopyRoundError::Retry(reason) => Self::Transient(reason),
            CopyRoundError::Stop(failure) => failure,
        }
    }
}

/// Downgrades a permanent failure to a transient one if the copy is no longer at `import_step`. In that case another
/// worker has advanced the copy, which may have let the source trim the change feed entries that this worker requested.
pub(crate) async fn make_transient_if_copy_advanced<T>(
    outcome: Result<T, TransferFailure>,
    copy: &CellClient,
    import_step: u64,
) -> Result<T, TransferFailure> {
    let Err(TransferFailure::Permanent(reason)) = outcome else { return outcome };
    Err(if copy.status().await?.import_step == import_step {
        TransferFailure::Permanent(reason)
    } else {
        TransferFailure::Transient(reason)
    })
}
