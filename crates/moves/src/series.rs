//! Rejects imports from a worker that is still running a cancelled job.
//!
//! A copy imports only the page that has the next step number. The high bits of that number are its *series*. The control plane begins a new series
//! before it starts a job and before a failover, so pages in transit no longer fit. A worker stops as soon as it sees a series other than its own.

use crate::{
    Link, Presence,
    call::{Call, Failure, Status},
    limits::SERIES_STEP_BITS,
};
use bulkhead_model::{Epoch, Timestamp};
use serde::{Deserialize, Serialize};

/// The steps of one copy that a job may import.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series {
    /// See [`Presence::Copy`].
    pub began: Epoch,
    number: u64,
}

impl Series {
    pub fn of(began: Epoch, status: &Status) -> Self {
        Self { began, number: status.step >> SERIES_STEP_BITS }
    }

    /// Ends all earlier jobs for the copy `began`. A cell before format 14 keeps its series, but no worker process can call such a cell.
    ///
    /// # Errors
    /// When the cell does not confirm.
    pub async fn begin(copy: &Link, began: Epoch) -> Result<Self, Failure> {
        let status = match copy.call_if_known(&Call::BeginSeries { began }).await? {
            Some(status) => status,
            None => copy.status().await?,
        };
        Ok(Self::of(began, &status))
    }

    /// The step at which a new series begins. The cell's time keeps a rebuilt copy from reusing a series. Cells call this in `apply`, so it is frozen.
    pub fn first_step(step: u64, now: Timestamp) -> u64 {
        ((step >> SERIES_STEP_BITS) + 1).max(now.0) << SERIES_STEP_BITS
    }

    /// # Errors
    /// When the copy is gone (permanent), or another series has begun (transient).
    pub fn check(self, copy: &Link, status: &Status) -> Result<(), Failure> {
        if status.presence != (Presence::Copy { began: self.began }) {
            return Err(Failure::Permanent(status.presence.to_string()).of(&copy.cell));
        }
        if Self::of(self.began, status) != self {
            return Err(Failure::Transient("another job has taken over the copy".into()).of(&copy.cell));
        }
        Ok(())
    }

    /// Checks the last known status of the copy, or else reads and checks the current one.
    ///
    /// # Errors
    /// [`Interruption::Stop`] when this series is over.
    pub async fn status(self, copy: &Link, known: Option<Status>) -> Result<Status, Interruption> {
        let status = match known {
            Some(status) => status,
            None => copy.status().await?,
        };
        self.check(copy, &status).map_err(Interruption::Stop)?;
        Ok(status)
    }
}

/// Why a round of a job failed, and whether the worker may retry it without the control plane.
#[derive(Debug)]
pub enum Interruption {
    Retry(String),
    Stop(Failure),
}

impl From<Failure> for Interruption {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Transient(why) => Self::Retry(why),
            Failure::Permanent(_) => Self::Stop(failure),
        }
    }
}

impl From<Interruption> for Failure {
    fn from(interruption: Interruption) -> Self {
        match interruption {
            Interruption::Retry(why) => Self::Transient(why),
            Interruption::Stop(failure) => failure,
        }
    }
}

/// Treats a failure as permanent only if the copy is still at `step`. Otherwise another worker may have let the source trim its feed.
pub(crate) async fn confirm<T>(outcome: Result<T, Failure>, copy: &Link, step: u64) -> Result<T, Failure> {
    let Err(Failure::Permanent(why)) = outcome else { return outcome };
    Err(if copy.status().await?.step == step { Failure::Permanent(why) } else { Failure::Transient(why) })
}
