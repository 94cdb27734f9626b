//! Flushes the node's request journals (the audit journal of changes, and the access log journal) to disk, keeps them
//! within their disk space, and refreshes the list of buckets with access logging.

use super::{Job, stats::SharedJobState};
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_index::index::IndexHandle;
use bulkhead_cell_limits::{
    journals::{JOURNAL_SYNC_INTERVAL, UNDELIVERED_BYTES_MAX},
    space::SHORT_SPACE_JOURNAL_DIVISOR,
};
use bulkhead_cell_ops::journal::Journals;
use bulkhead_model::settings::AUDIT_JOURNAL_BYTES_MAX;
use bulkhead_service::{env::Tasks, settings::LiveSettings};
use std::{io, sync::Arc, time::Duration};

pub struct JournalMaintenance {
    pub journals: Arc<Journals>,
    pub stats: Arc<SharedJobState>,
    pub index: IndexHandle,
    pub chunks: ChunkStore,
    pub settings: LiveSettings,
    pub tasks: Tasks,
}

impl Job for JournalMaintenance {
    const NAME: &'static str = "journals";
    type Error = io::Error;

    async fn step(&mut self) -> io::Result<Duration> {
        let journals = Arc::clone(&self.journals);
        let index = self.index.clone();
        // The journals keep growing on a full disk, so their default sizes are too large for a small one.
        let disk_share_bytes = self.chunks.journal_bytes_max().unwrap_or(u64::MAX);
        let undelivered_bytes_max = UNDELIVERED_BYTES_MAX.min(disk_share_bytes);
        let mut bytes_max = self.settings.number(&AUDIT_JOURNAL_BYTES_MAX, None);
        if !self.settings.is_set(&AUDIT_JOURNAL_BYTES_MAX) {
            bytes_max = bytes_max.min(disk_share_bytes);
            if self.stats.space.policy().decision.is_some_and(|decision| decision.shortens_journal)
                && let (_, Some(disk_bytes)) = self.chunks.local_store().index_disk_free_and_total_bytes()
            {
                bytes_max = bytes_max.min(disk_bytes / SHORT_SPACE_JOURNAL_DIVISOR);
            }
        }

        let maintain = move || {
            let change_journal = &journals.change_journal.journal;
            let access_journal = &journals.access_logs.journal;
            // Each operation runs even if another fails.
            let results = [
                journals.access_logs.refresh_logged_buckets(&index.local_view()).map_err(io::Error::other),
                change_journal.trim(bytes_max).map(drop),
                access_journal.trim(undelivered_bytes_max).map(|bytes| access_journal.record_lost_bytes(bytes)),
                change_journal.sync(),
                access_journal.sync(),
            ];

            results.into_iter().collect::<io::Result<()>>()
        };

        self.tasks.run_blocking_work(maintain).await.map_err(io::Error::other)??;
        Ok(JOURNAL_SYNC_INTERVAL)
    }
}
