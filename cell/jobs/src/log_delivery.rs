//! Delivers access logs from the node's journal to tenants' buckets, at least once. Unlike the jobs that work directly
//! on the index, this job writes through the S3 operations.
//!
//! Each journal file is converted into log objects, and is deleted when all of them are stored. Their keys depend only
//! on the file's contents, so a retry after a crash creates no duplicates.

use crate::{Job, JobProgress};
use bulkhead_cell_index::{access_logging::LogKeyFormat, command::Rejection, date::access_log_key_dates, move_state};
use bulkhead_cell_limits::journals::DELIVERY_POLL_INTERVAL;
use bulkhead_cell_ops::{
    NodeContext, OpError,
    access_logging::{LogObject, deliver},
    journal::{
        Journals,
        access::AccessLogEntry,
        files::{Journal, JournalFile},
    },
};
use bulkhead_model::{AccountId, Timestamp, settings::ACCESS_LOG_INTERVAL_SECONDS};
use bulkhead_transfer::AccountPresence;
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const DAY_MS: u64 = 24 * 3_600_000;

pub struct LogDelivery {
    node: NodeContext,
    journals: Arc<Journals>,
    region: String,
    /// When the journal's current file was last closed so that it could be delivered.
    file_closed_at: Option<Instant>,
    undelivered_files: VecDeque<JournalFile>,
    /// The log objects from the first of `undelivered_files` that are not stored yet; `None` until that file is read.
    pending_objects: Option<Vec<LogObject>>,
    delivered_objects: u64,
    rejected_objects: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    #[error("access log journal: {0}")]
    Journal(#[from] io::Error),
    #[error("a log object was not stored: {0}")]
    Put(#[from] OpError),
}

impl LogDelivery {
    pub fn new(node: NodeContext, journals: Arc<Journals>, region: String) -> Self {
        Self {
            node,
            journals,
            region,
            file_closed_at: None,
            undelivered_files: VecDeque::new(),
            pending_objects: None,
            delivered_objects: 0,
            rejected_objects: 0,
        }
    }

    async fn with_journal<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Journal) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let journals = Arc::clone(&self.journals);
        self.node
            .env
            .tasks
            .run_blocking_work(move || work(&journals.access_logs.journal))
            .await
            .map_err(io::Error::other)?
    }

    /// Stores a log object. If the target bucket rejects the object, it is dropped as in S3, so that other tenants'
    /// logs are not delayed.
    async fn store(&mut self, object: LogObject) -> Result<(), OpError> {
        let account = object.owner;
        let bucket = object.target_bucket.clone();
        let bytes = object.lines.len();
        match Box::pin(deliver(&self.node, object)).await {
            Ok(()) => self.delivered_objects += 1,
            Err(
                error @ (OpError::AccessDenied(_)
                | OpError::Rejected(
                    Rejection::NoSuchBucket
                    | Rejection::NoSuchAccount
                    | Rejection::BucketImportInProgress
                    | Rejection::AccountQuotaExceeded { .. }
                    | Rejection::BucketQuotaExceeded { .. },
                )),
            ) => {
                tracing::warn!(%account, bucket, %error, "dropping access logs because the target bucket rejects them");
                self.rejected_objects += 1;
                self.journals.access_logs.journal.record_lost_bytes(bytes as u64);
            }
            Err(OpError::Rejected(Rejection::AccountMoved { .. })) if self.has_moved_away(account)? => {
                tracing::warn!(%account, bucket, "access logs are dropped: their account has moved to another cell");
                self.rejected_objects += 1;
                self.journals.access_logs.journal.record_lost_bytes(bytes as u64);
            }
            Err(error) => return Err(error),
        }

        Ok(())
    }

    /// Returns whether another cell serves the account now. An account that is only fenced (blocked during a move) does
    /// not count, because this cell may serve it again.
    fn has_moved_away(&self, account: AccountId) -> Result<bool, OpError> {
        let presence = move_state::load(self.node.index.local_view().reader(), account)?.presence;
        Ok(matches!(presence, AccountPresence::Copy { .. } | AccountPresence::Absent { .. }))
    }
}

impl Job for LogDelivery {
    const NAME: &'static str = "access logs";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = DeliveryError;

    async fn step(&mut self) -> Result<Duration, DeliveryError> {
        let Some(file) = self.undelivered_files.front().cloned() else {
            let now = self.node.env.clock.now();
            let interval_seconds = self.node.settings.number(&ACCESS_LOG_INTERVAL_SECONDS, None);
            if self
                .file_closed_at
                .is_some_and(|file_closed_at| now < file_closed_at + Duration::from_secs(interval_seconds))
            {
                return Ok(DELIVERY_POLL_INTERVAL);
            }
            (self.undelivered_files, self.file_closed_at) =
                (self.with_journal(Journal::close_and_list_files).await?.into(), Some(now));
            self.journals.access_logs.reset_quota_usage();
            return Ok(Duration::ZERO);
        };

        match self.pending_objects.as_ref().map(|objects| objects.last().cloned()) {
            None => {
                let region = self.region.clone();
                self.pending_objects = Some(
                    self.with_journal(move |journal| Ok(build_log_objects(journal, &file.read()?, &region))).await?,
                );
            }
            Some(Some(object)) => {
                self.store(object).await?;
                self.pending_objects.as_mut().and_then(Vec::pop);
            }
            Some(None) => {
                self.with_journal(move |_| file.remove()).await?;
                self.undelivered_files.pop_front();
                self.pending_objects = None;
            }
        }

        Ok(Duration::ZERO)
    }

    fn progress(&self) -> JobProgress {
        [
            ("files_waiting", self.undelivered_files.len() as u64),
            ("delivered", self.delivered_objects),
            ("refused", self.rejected_objects),
        ]
        .into()
    }
}

/// Builds the log objects for a journal file: one for each bucket, logging configuration and day.
fn build_log_objects(journal: &Journal, text: &str, region: &str) -> Vec<LogObject> {
    let mut groups: BTreeMap<_, (Timestamp, String)> = BTreeMap::new();
    for entry in text.lines() {
        let Ok(AccessLogEntry { at, owner, bucket, logging, line }) = serde_json::from_str(entry) else {
            journal.record_lost_bytes(entry.len() as u64);
            continue;
        };
        let (last_entry_at, lines) = groups.entry((owner, bucket, logging, at.0 / DAY_MS)).or_default();
        *last_entry_at = at.max(*last_entry_at);
        lines.extend([&line, "\n"]);
    }

    let objects = groups.into_iter().map(|((owner, source_bucket, logging, day), (last_entry_at, lines))| {
        let format = logging.key_format.unwrap_or(LogKeyFormat::Simple);
        let (day, time) = access_log_key_dates(if format == LogKeyFormat::ByEventTime {
            Timestamp(day * DAY_MS)
        } else {
            last_entry_at
        });
        let partition = if format == LogKeyFormat::Simple {
            String::new()
        } else {
            format!("{owner}/{region}/{source_bucket}/{day}/")
        };
        let content_hash = hex::encode_upper(&blake3::hash(lines.as_bytes()).as_bytes()[..8]);
        let key = format!("{}{partition}{time}-{content_hash}", logging.prefix);
        LogObject { owner, source_bucket, target_bucket: logging.target_bucket, key, lines: lines.into() }
    });

    objects.collect()
}
