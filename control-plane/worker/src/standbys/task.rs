//! The tasks that update a standby (an account's copy in another region), and that copy unsent writes after a failover.
//! Unsent writes are those that the old cell acknowledged but had not sent to the standby.

use crate::{
    limits::{
        COPY_RETRY_PAUSE,
        standbys::{CANARY_BYTES, DIGEST_COMPARISON_INTERVAL, FEED_POLL_PAUSE_MAX, FEED_POLL_PAUSE_MIN},
    },
    task::{Task, TaskContext, TaskError},
};
use bulkhead_model::Timestamp;
use bulkhead_transfer::{
    CellClient,
    call::{AccountStatus, Chunk, TransferFailure},
    import_session::{CopyRoundError, ImportSession},
    standby::{self, StandbyDigests},
    unsent_writes::{CopyFailures, SearchCursor, UnsentWriteSearch},
};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// Sends changes from the account's cell (the first cell client) to the standby (the second), and regularly compares
/// their digests (checksums of their contents). Runs until it is stopped or the digests differ. In the latter case it
/// finishes, so that no later report can replace the report of the mismatch.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UpdateStandby {
    #[serde(rename = "series")]
    pub import_session: ImportSession,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyReport {
    /// The task has sent its first batch of changes, either since it started or since its last failure.
    Running,
    Stalled(String),
    /// The result of a digest comparison. `elapsed` is the time from the start of the task until just before the
    /// account's digest was read.
    Digests {
        digests: StandbyDigests,
        position: u64,
        #[serde(rename = "after")]
        elapsed: Duration,
    },
}

impl Task for UpdateStandby {
    const KIND: &'static str = "standby";
    const RUNS_WITHOUT_LEADER: bool = true;
    type Report = StandbyReport;

    fn run(self, task_context: TaskContext<StandbyReport>) -> BoxFuture<'static, Result<StandbyReport, TaskError>> {
        Box::pin(async move {
            let [source_client, copy_client] = task_context.cell_clients()?;
            let import_session = self.import_session;
            let started_at = task_context.env.clock.now();
            let mut updater = StandbyUpdater {
                task_context: &task_context,
                source_client,
                copy_client,
                import_session,
                started_at,
                status: None,
                digests_matched_at: None,
                pause: FEED_POLL_PAUSE_MIN,
            };

            loop {
                match updater.run_round().await {
                    Ok(None) => {}
                    Ok(Some(mismatch)) => return Ok(mismatch),
                    Err(CopyRoundError::Retry(reason)) => {
                        // The account's cell may return from a snapshot, and use the standby's position for other
                        // changes.
                        updater.digests_matched_at = None;
                        (task_context.report_progress)(StandbyReport::Stalled(reason));
                        tokio::time::sleep(COPY_RETRY_PAUSE).await;
                    }
                    Err(CopyRoundError::Stop(failure)) => return Err(failure.into()),
                }
            }
        })
    }
}

struct StandbyUpdater<'a> {
    task_context: &'a TaskContext<StandbyReport>,
    source_client: &'a CellClient,
    copy_client: &'a CellClient,
    import_session: ImportSession,
    started_at: Instant,
    /// The last known status of the copy. `None` at first, and after a failure.
    status: Option<AccountStatus>,
    /// When the digests were last equal. `None` at first, and after a failure.
    digests_matched_at: Option<Instant>,
    pause: Duration,
}

impl StandbyUpdater<'_> {
    /// Transfers some pages of changes, and compares the digests if a comparison is due. Returns the task's final
    /// report if they differ.
    async fn run_round(&mut self) -> Result<Option<StandbyReport>, CopyRoundError> {
        let TaskContext { env, throttle, report_progress, .. } = self.task_context;
        let is_first_round = self.status.is_none();
        let status = match self.import_session.copy_status_if_current(self.copy_client, self.status.take()).await {
            // Report the failure as transient. A permanent failure would cause the standby to be rebuilt, whereas only
            // this job needs to stop.
            Err(CopyRoundError::Stop(reason)) => {
                return Err(CopyRoundError::Stop(TransferFailure::Transient(reason.to_string())));
            }
            status => status?,
        };

        let now = env.clock.now();
        let import_step_before = status.import_step;
        let should_compare = self
            .digests_matched_at
            .is_none_or(|digests_matched_at| now >= digests_matched_at + DIGEST_COMPARISON_INTERVAL);
        let round_result = Box::pin(standby::update(
            (self.source_client, self.copy_client),
            self.import_session.start_epoch,
            status,
            should_compare,
            throttle,
        ))
        .await?;

        if let Some(digests) = round_result.digests {
            let has_mismatch = digests.first_difference().is_some();
            let position = round_result.status.next_feed_entry.unwrap_or(0);
            let digest_report = StandbyReport::Digests { digests, position, elapsed: now - self.started_at };
            if has_mismatch {
                return Ok(Some(digest_report));
            }

            let mut bytes = vec![0; CANARY_BYTES];
            env.rng.fill(&mut bytes);
            let canary_result = standby::check_canary_write(self.copy_client, Chunk::new(bytes.into())).await;
            canary_result.map_err(|reason| CopyRoundError::Retry(reason.to_string()))?;
            self.digests_matched_at = Some(env.clock.now());
            report_progress(digest_report);
        } else {
            if is_first_round {
                report_progress(StandbyReport::Running);
            }
            if round_result.has_caught_up {
                let is_idle = round_result.status.import_step == import_step_before && !should_compare;
                self.pause = if is_idle { (self.pause * 2).min(FEED_POLL_PAUSE_MAX) } else { FEED_POLL_PAUSE_MIN };
                tokio::time::sleep(self.pause).await;
            }
        }

        self.status = Some(round_result.status);
        Ok(None)
    }
}

/// Copies one page of unsent writes (see [`UnsentWriteSearch`]) from the cell that lost the account in a failover (the
/// first cell client) to the cell that now serves it (the second).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CopyUnsentWrites {
    #[serde(rename = "search")]
    pub cursor: Option<SearchCursor>,
    #[serde(rename = "failed_over")]
    pub failed_over_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnsentWritesReport {
    Complete,
    Incomplete(CopyFailures),
}

impl Task for CopyUnsentWrites {
    const KIND: &'static str = "unsent-page";
    /// A job that continued without the control plane could save again an unsent version that an operator has already
    /// merged or deleted.
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = UnsentWritesReport;

    fn run(
        self,
        task_context: TaskContext<UnsentWritesReport>,
    ) -> BoxFuture<'static, Result<UnsentWritesReport, TaskError>> {
        Box::pin(async move {
            let [deposed_client, serving_client] = task_context.cell_clients()?;
            let search = UnsentWriteSearch {
                deposed_cell: deposed_client,
                serving_cell: serving_client,
                cursor: self.cursor,
                failed_over_at: self.failed_over_at,
            };

            let failures = search.copy_page(&task_context.throttle).await?;
            Ok(failures.map_or(UnsentWritesReport::Complete, UnsentWritesReport::Incomplete))
        })
    }
}
