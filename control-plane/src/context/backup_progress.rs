//! The progress of the backups that this node is writing. It is only for display, so it is kept in memory.

use bulkhead_api::BackupProgress;
use bulkhead_model::AccountId;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

#[derive(Clone, Default)]
pub struct RunningBackups(Arc<Mutex<BTreeMap<AccountId, Weak<Mutex<BackupProgress>>>>>);

impl RunningBackups {
    /// Registers a backup until the returned value is dropped.
    pub fn start(&self, account: AccountId) -> Arc<Mutex<BackupProgress>> {
        let progress = Arc::default();
        let mut backups = self.0.lock();
        backups.retain(|_, entry| entry.strong_count() > 0);
        backups.insert(account, Arc::downgrade(&progress));
        progress
    }

    pub fn get(&self, account: AccountId) -> Option<BackupProgress> {
        self.0.lock().get(&account)?.upgrade().map(|progress| *progress.lock())
    }
}
