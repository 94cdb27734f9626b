//! Deletes what is left of discarded copies, and entries of change feeds that nobody needs.
//!
//! Every command deletes a few such rows. This job proposes commands for that alone, so that a quiet cell gets its space back too.

use super::{IndexError, Job, Progress, execute};
use bulkhead_cell_index::{
    command::Command, feed, format::FORMAT_OF_MOVES, index::IndexHandle, keys, residence::MoveCommand,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    moves::{SWEEP_LOOK, SWEEP_PAUSE},
};
use bulkhead_service::Env;
use std::time::Duration;

pub struct Sweep {
    index: IndexHandle,
    env: Env,
    /// Deleted buckets of which rows are left.
    buckets: u64,
}

impl Sweep {
    pub fn new(index: IndexHandle, env: Env) -> Self {
        Self { index, env, buckets: 0 }
    }
}

impl Job for Sweep {
    const NAME: &'static str = "sweep";
    const YIELDS: bool = true;
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let has_work = {
            let view = self.index.local();
            let cell = keys::meta::cell().get(view.reader())?.unwrap_or_default();
            self.buckets = cell.dropped;
            cell.dropped > 0 || cell.feeds > 0 && feed::has_leftovers(view.reader())?
        };
        let replica = self.index.replica();
        if !has_work || !replica.is_leader() || replica.version() < FORMAT_OF_MOVES {
            return Ok(SWEEP_LOOK);
        }
        execute(&self.index, Command::Move(MoveCommand::Sweep), self.env.clock.now() + COMMIT_TIMEOUT).await?;
        Ok(SWEEP_PAUSE)
    }

    fn progress(&self) -> Progress {
        [("buckets_left", self.buckets)].into()
    }
}
