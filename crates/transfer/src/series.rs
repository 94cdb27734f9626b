//! Rejects imports from a worker that is still running a cancelled job.
//!
//! Each imported page increments a copy's *import step*, and the copy accepts only the page for the next step. The high
//! bits of the step are its *series*. The control plane starts a new series before it starts a job and before a
//! failover, so that pages in transit are rejected. A worker stops as soon as it sees a series other than its own.

use crate::{
    AccountPresence, CellClient,
    call::{AccountStatus, Call, TransferFailure},
    limits::SERIES_STEP_BITS,
};
use bulkhead_model::{Epoch, Timestamp};
use serde::{Deserialize, Serialize};

/// The range of step numbers that one job may import into one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSeries {
    /// The epoch that identifies the copy. See [`AccountPresence::Copy`].
    #[serde(rename = "began")]
    pub start_epoch: Epoch,
    number: u64,
}

impl ImportSeries {
    pub fn from_status(start_epoch: Epoch, status: &AccountStatus) -> Self {
        Self { start_epoch, number: status.import_step >> SERIES_STEP_BITS }
    }

    /// Starts a new series for the copy that was started at `start_epoch`, which stops all earlier jobs. A cell with an
    /// index format below 14 keeps its series. That is safe, because worker processes cannot call such a cell.
    ///
    /// # Errors
    /// Fails if the cell does not confirm the call.
    pub async fn begin(copy: &CellClient, start_epoch: Epoch) -> Result<Self, TransferFailure> {
        let status = match copy.call_if_supported(&Call::BeginImportSeries { start_epoch }).await? {
            Some(status) => status,
            None => copy.status().await?,
        };
        Ok(Self::from_status(start_epoch, &status))
    }

    /// The first step of a new series. Using the cell's time prevents a rebuilt copy from reusing a series. Cells call
    /// this when they apply their Raft log, so its behaviour must never change.
    pub fn first_step_of_next(current_step: u64, now: Timestamp) -> u64 {
        ((current_step >> SERIES_STEP_BITS) + 1).max(now.0) << SERIES_STEP_BITS
    }

    /// Checks that the copy still exists and is still in this series.
    ///
    /// # Errors
    /// Fails permanently if the copy no longer exists, and transiently if another series has started.
    pub fn check(self, copy: &CellClient, status: &AccountStatus) -> Result<(), TransferFailure> {
        if status.presence != (AccountPresence::Copy { start_epoch: self.start_epoch }) {
            return Err(TransferFailure::Permanent(status.presence.to_string()).in_cell(&copy.cell));
        }
        if Self::from_status(self.start_epoch, status) != self {
            return Err(TransferFailure::Transient("another job has taken over the copy".into()).in_cell(&copy.cell));
        }
        Ok(())
    }

    /// Checks the cached status of the copy, or else reads and checks the current one.
    ///
    /// # Errors
    /// [`RoundError::Stop`] if this series is no longer current.
    pub async fn checked_status(
        self,
        copy: &CellClient,
        cached: Option<AccountStatus>,
    ) -> Result<AccountStatus, RoundError> {
        let status = match cached {
            Some(status) => status,
            None => copy.status().await?,
        };
        self.check(copy, &status).map_err(RoundError::Stop)?;
        Ok(status)
    }
}

/// Why a round of a job failed, and whether the worker may retry it without the control plane.
#[derive(Debug)]
pub enum RoundError {
    Retry(String),
    Stop(TransferFailure),
}

impl From<TransferFailure> for RoundError {
    fn from(failure: TransferFailure) -> Self {
        match failure {
            TransferFailure::Transient(reason) => Self::Retry(reason),
            TransferFailure::Permanent(_) => Self::Stop(failure),
        }
    }
}

impl From<RoundError> for TransferFailure {
    fn from(error: RoundError) -> Self {
        match error {
            RoundError::Retry(reason) => Self::Transient(reason),
            RoundError::Stop(failure) => failure,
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
