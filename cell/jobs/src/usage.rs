//! Keeps the books of what accounts use: starts them, reports the requests that this node has served, and deletes what is old.

use super::{IndexError, Job, Progress, execute};
use bulkhead_cell_index::{
    command::{Command, Done},
    format::FORMAT_OF_USAGE,
    index::IndexHandle,
    keys,
    metering::{Hour, MeterCommand, VersionsCounted},
    traffic::TrafficNotes,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    usage::{COUNT_PAUSE, FORMAT_LOOK, METERED_EXPIRE_EVERY, METERED_KEPT, TRAFFIC_EVERY},
};
use bulkhead_model::Timestamp;
use bulkhead_service::Env;
use std::time::Duration;
use tokio::time::Instant;

pub struct KeepUsage {
    notes: TrafficNotes,
    unconfirmed_reports: usize,
    /// When old hours were last looked for.
    expired: Option<Instant>,
    index: IndexHandle,
    env: Env,
}

impl KeepUsage {
    pub fn new(notes: TrafficNotes, index: IndexHandle, env: Env) -> Self {
        Self { notes, unconfirmed_reports: 0, expired: None, index, env }
    }

    async fn run(&self, command: MeterCommand) -> Result<Done, IndexError> {
        execute(&self.index, Command::Meter(command), self.env.clock.now() + COMMIT_TIMEOUT).await
    }

    /// Deletes hours that are no longer kept.
    async fn expire(&self, now: Timestamp) -> Result<(), IndexError> {
        let kept_ms = u64::try_from(METERED_KEPT.as_millis()).unwrap_or(u64::MAX);
        let before = Hour::of(Timestamp(now.0.saturating_sub(kept_ms)));
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            next = match self.run(MeterCommand::Expire { before, from }).await? {
                Done::Expiring { from } => from,
                _ => None,
            };
        }
        Ok(())
    }
}

impl Job for KeepUsage {
    const NAME: &'static str = "usage";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        // Until all nodes read the format, requests stay in the notes.
        if self.index.replica().version() < FORMAT_OF_USAGE {
            return Ok(FORMAT_LOOK);
        }
        let cell = keys::meta::cell().get(self.index.local().reader())?.unwrap_or_default();
        let counted = keys::meta::versions_counted().get(self.index.local().reader())?;
        let mut pause = TRAFFIC_EVERY;
        if self.index.replica().is_leader() {
            if cell.metering == Timestamp::default() {
                self.run(MeterCommand::Start).await?;
            }
            if counted != Some(VersionsCounted::All)
                && self.run(MeterCommand::CountVersions).await? == (Done::Summed { is_complete: false })
            {
                pause = COUNT_PAUSE;
            }
            let now = self.env.clock.now();
            if self.expired.is_none_or(|last| now.saturating_duration_since(last) >= METERED_EXPIRE_EVERY) {
                self.expire(cell.time).await?;
                self.expired = Some(now);
            }
        }
        let reported = self.notes.report(&self.index, &self.env).await;
        self.unconfirmed_reports = self.notes.unconfirmed_reports().await;
        reported?;
        Ok(pause)
    }

    fn progress(&self) -> Progress {
        [("reports_waiting", self.unconfirmed_reports as u64)].into()
    }
}
