//! Meters the usage of accounts: starts metering, reports the requests that this node has served, and deletes old usage
//! data.

use super::{IndexError, Job, JobProgress, execute};
use bulkhead_cell_index::{
    command::{Command, CommandResponse},
    index::IndexHandle,
    keys,
    metering::{Hour, MeteringCommand, VersionCountProgress},
    traffic::TrafficRecorder,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    usage::{TRAFFIC_REPORT_INTERVAL, USAGE_EXPIRY_INTERVAL, USAGE_RETENTION, VERSION_COUNT_PAUSE},
};
use bulkhead_model::Timestamp;
use bulkhead_service::Env;
use std::time::Duration;
use tokio::time::Instant;

pub struct UsageMetering {
    traffic: TrafficRecorder,
    unconfirmed_report_count: usize,
    /// When expired hourly usage records were last deleted.
    last_expiry_at: Option<Instant>,
    index: IndexHandle,
    env: Env,
}

impl UsageMetering {
    pub fn new(traffic: TrafficRecorder, index: IndexHandle, env: Env) -> Self {
        Self { traffic, unconfirmed_report_count: 0, last_expiry_at: None, index, env }
    }

    async fn execute_command(&self, command: MeteringCommand) -> Result<CommandResponse, IndexError> {
        execute(&self.index, Command::Metering(command), self.env.clock.now() + COMMIT_TIMEOUT).await
    }

    /// Deletes the hourly usage records that are older than the retention period.
    async fn delete_expired_usage(&self, now: Timestamp) -> Result<(), IndexError> {
        let retention_ms = u64::try_from(USAGE_RETENTION.as_millis()).unwrap_or(u64::MAX);
        let before = Hour::containing(Timestamp(now.0.saturating_sub(retention_ms)));
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            next = match self.execute_command(MeteringCommand::DeleteOldRows { before, from }).await? {
                CommandResponse::MeteringCleanupProgress { resume_key: from } => from,
                _ => None,
            };
        }

        Ok(())
    }
}

impl Job for UsageMetering {
    const NAME: &'static str = "usage";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let cell_state = keys::meta::cell_state().get(self.index.local_view().reader())?.unwrap_or_default();
        let version_count_progress = keys::meta::version_count_progress().get(self.index.local_view().reader())?;
        let mut pause = TRAFFIC_REPORT_INTERVAL;
        if self.index.replica().is_leader() {
            if cell_state.metering_started_at == Timestamp::default() {
                self.execute_command(MeteringCommand::Start).await?;
            }

            if version_count_progress != Some(VersionCountProgress::Complete)
                && self.execute_command(MeteringCommand::CountVersions).await?
                    == (CommandResponse::ScanProgress { is_complete: false })
            {
                pause = VERSION_COUNT_PAUSE;
            }

            let now = self.env.clock.now();
            if self.last_expiry_at.is_none_or(|last| now.saturating_duration_since(last) >= USAGE_EXPIRY_INTERVAL) {
                self.delete_expired_usage(self.env.clock.expiry_time_at(cell_state.last_applied_at)).await?;
                self.last_expiry_at = Some(now);
            }
        }

        let report_result = self.traffic.report(&self.index, &self.env).await;
        self.unconfirmed_report_count = self.traffic.unconfirmed_report_count().await;
        report_result?;
        Ok(pause)
    }

    fn progress(&self) -> JobProgress {
        [("reports_waiting", self.unconfirmed_report_count as u64)].into()
    }
}
