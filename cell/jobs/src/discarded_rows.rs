//! Deletes the remaining index rows of discarded account copies, and change feed entries that are no longer needed.
//!
//! Every index command deletes a few such rows as a side effect. This job proposes commands that do nothing else, so
//! that an idle cell reclaims its space too.

use super::{IndexError, Job, JobProgress, execute};
use bulkhead_cell_index::{command::Command, feed, index::IndexHandle, keys, move_state::MoveCommand};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    moves::{ROW_CLEANUP_PAUSE, ROW_CLEANUP_POLL_INTERVAL},
};
use bulkhead_service::Env;
use std::time::Duration;

pub struct DiscardedRowCleanup {
    index: IndexHandle,
    env: Env,
    /// The number of deleted buckets that still have rows.
    deleted_bucket_count: u64,
}

impl DiscardedRowCleanup {
    pub fn new(index: IndexHandle, env: Env) -> Self {
        Self { index, env, deleted_bucket_count: 0 }
    }
}

impl Job for DiscardedRowCleanup {
    const NAME: &'static str = "sweep";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let has_work = {
            let view = self.index.local_view();
            let cell_state = keys::meta::cell_state().get(view.reader())?.unwrap_or_default();
            self.deleted_bucket_count = cell_state.deleted_bucket_count;
            cell_state.deleted_bucket_count > 0
                || cell_state.feed_count > 0 && feed::has_fully_consumed_entries(view.reader())?
        };

        if !has_work || !self.index.replica().is_leader() {
            return Ok(ROW_CLEANUP_POLL_INTERVAL);
        }

        execute(&self.index, Command::Move(MoveCommand::CleanUp), self.env.clock.now() + COMMIT_TIMEOUT).await?;
        Ok(ROW_CLEANUP_PAUSE)
    }

    fn progress(&self) -> JobProgress {
        [("buckets_left", self.deleted_bucket_count)].into()
    }
}
