//! Syncs the node's journals, keeps them within their disk space, and learns which buckets are logged.

use super::Job;
use bulkhead_cell_index::index::IndexHandle;
use bulkhead_cell_limits::journals::{JOURNAL_SYNC_EVERY, UNDELIVERED_BYTES_MAX};
use bulkhead_cell_ops::journal::Journals;
use bulkhead_model::settings::AUDIT_BYTES;
use bulkhead_service::{env::Tasks, settings::Live};
use std::{io, sync::Arc, time::Duration};

pub struct KeepJournals {
    pub journals: Arc<Journals>,
    pub index: IndexHandle,
    pub settings: Live,
    pub tasks: Tasks,
}

impl Job for KeepJournals {
    const NAME: &'static str = "journals";
    type Error = io::Error;

    async fn step(&mut self) -> io::Result<Duration> {
        let journals = Arc::clone(&self.journals);
        let index = self.index.clone();
        let bytes_max = self.settings.number(&AUDIT_BYTES, None);
        let keep = move || {
            let changes = &journals.changes.journal;
            let access = &journals.access.journal;
            // Each is done even if another fails.
            let results = [
                journals.access.refresh(&index.local()).map_err(io::Error::other),
                changes.trim(bytes_max).map(drop),
                access.trim(UNDELIVERED_BYTES_MAX).map(|bytes| access.count_lost(bytes)),
                changes.sync(),
                access.sync(),
            ];
            results.into_iter().collect::<io::Result<()>>()
        };
        self.tasks.blocking(keep).await.map_err(io::Error::other)??;
        Ok(JOURNAL_SYNC_EVERY)
    }
}
