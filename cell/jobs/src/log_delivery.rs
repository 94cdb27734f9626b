//! The job that delivers access logs from the node's journal to tenants' buckets, at least once. Unlike those in [`crate`], it makes S3 calls.
//!
//! A file of the journal is deleted when all its objects are stored. Their keys follow from the file alone, so a repetition after a crash adds nothing.

use crate::{Job, Progress};
use bulkhead_cell_index::{command::Refusal, date::log_key_dates, logging::KeyFormat, residence};
use bulkhead_cell_limits::journals::DELIVERY_LOOK;
use bulkhead_cell_ops::{
    NodeContext, OpError,
    journal::{
        Journals,
        access::AccessEntry,
        files::{Journal, JournalFile},
    },
    logging::{LogObject, deliver},
};
use bulkhead_model::{AccountId, Timestamp, settings::ACCESS_LOG_SECONDS};
use bulkhead_moves::Presence;
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const DAY_MS: u64 = 24 * 3_600_000;

pub struct LogDelivery {
    cell: NodeContext,
    journals: Arc<Journals>,
    region: String,
    /// When the journal was last sealed.
    sealed: Option<Instant>,
    files: VecDeque<JournalFile>,
    /// The objects of the first file that are not stored yet; `None` until it is read.
    objects: Option<Vec<LogObject>>,
    delivered: u64,
    refused: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    #[error("access log journal: {0}")]
    Journal(#[from] io::Error),
    #[error("a log object was not stored: {0}")]
    Put(#[from] OpError),
}

impl LogDelivery {
    pub fn new(cell: NodeContext, journals: Arc<Journals>, region: String) -> Self {
        Self { cell, journals, region, sealed: None, files: VecDeque::new(), objects: None, delivered: 0, refused: 0 }
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Journal) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let journals = Arc::clone(&self.journals);
        self.cell.env.tasks.blocking(move || work(&journals.access.journal)).await.map_err(io::Error::other)?
    }

    /// Stores an object. If its tenant refuses it, it is dropped as in S3: the logs of others must not wait.
    async fn store(&mut self, object: LogObject) -> Result<(), OpError> {
        let account = object.owner;
        let bucket = object.target.clone();
        let bytes = object.lines.len();
        match Box::pin(deliver(&self.cell, object)).await {
            Ok(()) => self.delivered += 1,
            Err(
                error @ (OpError::AccessDenied(_)
                | OpError::Refused(Refusal::NoSuchBucket | Refusal::NoSuchAccount | Refusal::AccountFull { .. })),
            ) => {
                tracing::warn!(%account, bucket, %error, "dropping access logs because the target bucket rejects them");
                self.refused += 1;
                self.journals.access.journal.count_lost(bytes as u64);
            }
            Err(OpError::Refused(Refusal::Moved { .. })) if self.has_left(account)? => {
                tracing::warn!(%account, bucket, "access logs are dropped: their account has moved to another cell");
                self.refused += 1;
                self.journals.access.journal.count_lost(bytes as u64);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Whether another cell serves the account now. One that is fenced may be served here again.
    fn has_left(&self, account: AccountId) -> Result<bool, OpError> {
        let presence = residence::of(self.cell.index.local().reader(), account)?.presence;
        Ok(matches!(presence, Presence::Copy { .. } | Presence::Absent { .. }))
    }
}

impl Job for LogDelivery {
    const NAME: &'static str = "access logs";
    const YIELDS: bool = true;
    type Error = DeliveryError;

    async fn step(&mut self) -> Result<Duration, DeliveryError> {
        let Some(file) = self.files.front().cloned() else {
            let now = self.cell.env.clock.now();
            let every = self.cell.settings.number(&ACCESS_LOG_SECONDS, None);
            if self.sealed.is_some_and(|sealed| now < sealed + Duration::from_secs(every)) {
                return Ok(DELIVERY_LOOK);
            }
            (self.files, self.sealed) = (self.on_disk(Journal::seal).await?.into(), Some(now));
            self.journals.access.renew_shares();
            return Ok(Duration::ZERO);
        };
        match self.objects.as_ref().map(|objects| objects.last().cloned()) {
            None => {
                let region = self.region.clone();
                self.objects = Some(self.on_disk(move |journal| Ok(objects(journal, &file.read()?, &region))).await?);
            }
            Some(Some(object)) => {
                self.store(object).await?;
                self.objects.as_mut().and_then(Vec::pop);
            }
            Some(None) => {
                self.on_disk(move |_| file.remove()).await?;
                self.files.pop_front();
                self.objects = None;
            }
        }
        Ok(Duration::ZERO)
    }

    fn progress(&self) -> Progress {
        [("files_waiting", self.files.len() as u64), ("delivered", self.delivered), ("refused", self.refused)].into()
    }
}

/// The objects of a file of the journal: one for each bucket, configuration and day.
fn objects(journal: &Journal, text: &str, region: &str) -> Vec<LogObject> {
    let mut groups: BTreeMap<_, (Timestamp, String)> = BTreeMap::new();
    for entry in text.lines() {
        let Ok(AccessEntry { at, owner, bucket, logging, line }) = serde_json::from_str(entry) else {
            journal.count_lost(entry.len() as u64);
            continue;
        };
        let (last, lines) = groups.entry((owner, bucket, logging, at.0 / DAY_MS)).or_default();
        *last = at.max(*last);
        lines.extend([&line, "\n"]);
    }
    let objects = groups.into_iter().map(|((owner, source, logging, day), (last, lines))| {
        let format = logging.key_format.unwrap_or(KeyFormat::Simple);
        let (day, time) = log_key_dates(if format == KeyFormat::ByEventTime { Timestamp(day * DAY_MS) } else { last });
        let partition =
            if format == KeyFormat::Simple { String::new() } else { format!("{owner}/{region}/{source}/{day}/") };
        let unique = hex::encode_upper(&blake3::hash(lines.as_bytes()).as_bytes()[..8]);
        let key = format!("{}{partition}{time}-{unique}", logging.prefix);
        LogObject { owner, source, target: logging.target, key, lines: lines.into() }
    });
    objects.collect()
}
