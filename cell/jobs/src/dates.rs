//! Sets the index's time back when it is far ahead of the cell's, and then corrects the dates that are in the future.
//!
//! The cell's time is the one that most nodes agree on, and a clock that jumps back does not move it until it is
//! confirmed. So one wrong clock cannot set the index's time back.

use super::{IndexError, Job, JobProgress, execute};
use bulkhead_cell_index::{
    command::Command,
    dates::{DateCommand, DateCommandSearch},
    index::IndexHandle,
};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, REDATING_POLL_INTERVAL};
use bulkhead_cell_ops::upgrade::DATE_CORRECTION;
use bulkhead_model::tagged::Tagged;
use bulkhead_service::Env;
use std::time::Duration;

pub struct DateCorrectionJob {
    index: IndexHandle,
    env: Env,
    search: DateCommandSearch,
    command_count: u64,
}

impl DateCorrectionJob {
    pub fn new(index: IndexHandle, env: Env) -> Self {
        Self { index, env, search: DateCommandSearch::default(), command_count: 0 }
    }
}

impl Job for DateCorrectionJob {
    const NAME: &'static str = "dates";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let replica = self.index.replica();
        if !replica.is_leader() || !DATE_CORRECTION.is_open_at(replica.format_version()) {
            return Ok(REDATING_POLL_INTERVAL);
        }

        let clock = &self.env.clock;
        let now = (!clock.may_be_wrong() && clock.jump().is_none()).then(|| clock.wall_time());
        let Some(command) = self.search.next_command(self.index.local_view().reader(), now)? else {
            return Ok(REDATING_POLL_INTERVAL);
        };

        if matches!(command, DateCommand::SetTimeBack { .. }) {
            tracing::warn!("the stored time is ahead of the clock; setting it back, and correcting dates");
        }
        execute(&self.index, Command::CorrectDates(Tagged(command)), clock.now() + COMMIT_TIMEOUT).await?;
        self.command_count += 1;
        Ok(Duration::ZERO)
    }

    fn progress(&self) -> JobProgress {
        [("corrections", self.command_count)].into()
    }
}
