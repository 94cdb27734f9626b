//! Supervises the job that updates a standby, and compares the digests that it reports.

use crate::{context::Context, dispatch::Job, limits::standbys::REPORT_AGE_MAX, transfers::moves::controller::jobs};
use bulkhead_api::InSync;
use bulkhead_model::{CellId, Epoch, Timestamp};
use bulkhead_moves::{Link, call::Failure, series::Series};
use bulkhead_service::env::Clock;
use bulkhead_worker::standbys::task::{StandbyReport, UpdateStandby};
use tokio::time::Instant;

pub(super) struct Following {
    home: CellId,
    began: Epoch,
    job: Job<UpdateStandby>,
    /// No worker started the task before this time.
    created: Instant,
    /// The last comparison seems old, as it does when another worker has taken over. A new job dates its reports accurately, and stops the old worker.
    is_outdated: bool,
}

impl Following {
    pub fn start(cx: &Context, (home, copy): (&Link, &Link), series: Series) -> Self {
        let began = series.began;
        let created = cx.env.clock.now();
        let job = jobs::to_copy(cx, copy.account, (&home.cell, &copy.cell), began, UpdateStandby { series });
        Self { home: home.cell.clone(), began, job, created, is_outdated: false }
    }

    pub fn can_continue(&self, home: &CellId, began: Epoch) -> bool {
        (&self.home, self.began) == (home, began) && !self.is_outdated
    }

    /// Waits for a report. Returns the position if it has equal digests. Cancel-safe.
    pub async fn next(&mut self, clock: &Clock) -> Result<Option<InSync>, Failure> {
        let in_sync = evaluate(jobs::report(&mut self.job).await?, self.created, clock)?;
        self.is_outdated = in_sync.is_some_and(|in_sync| in_sync.at.plus(REPORT_AGE_MAX) < clock.wall());
        Ok(in_sync)
    }
}

/// Dates a comparison from the creation of its job, so that neither a late report nor a worker's wall clock can make it look more recent.
pub(super) fn evaluate(report: StandbyReport, created: Instant, clock: &Clock) -> Result<Option<InSync>, Failure> {
    match report {
        StandbyReport::Running => Ok(None),
        StandbyReport::Stalled(why) => Err(Failure::Transient(why)),
        StandbyReport::Digests { digests, position, after } => {
            if let Some(difference) = digests.difference() {
                return Err(Failure::Permanent(difference.into()));
            }
            let wall = clock.wall();
            let age = (clock.now() - created).saturating_sub(after);
            let age_ms = u64::try_from(age.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
            Ok(Some(InSync { position, at: Timestamp(wall.0.saturating_sub(age_ms)) }))
        }
    }
}
