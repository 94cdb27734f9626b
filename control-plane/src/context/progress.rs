//! The progress of the backups that this node is writing. It is only for display, so it is kept in memory.
#![allow(clippy::disallowed_methods, reason = "the code that `JsonSchema` derives unwraps its own literals")]

use bulkhead_model::AccountId;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupProgress {
    pub copied_bytes: u64,
    /// The size of the account. The size of an incremental backup is not known in advance.
    pub total_bytes: Option<u64>,
}

#[derive(Clone, Default)]
pub struct RunningBackups(Arc<Mutex<BTreeMap<AccountId, Weak<Mutex<BackupProgress>>>>>);

impl RunningBackups {
    /// Registers a backup until the returned value is dropped.
    pub fn start(&self, account: AccountId) -> Arc<Mutex<BackupProgress>> {
        let (progress, mut all) = (Arc::default(), self.0.lock());
        all.retain(|_, one| one.strong_count() > 0);
        all.insert(account, Arc::downgrade(&progress));
        progress
    }

    pub fn of(&self, account: AccountId) -> Option<BackupProgress> {
        self.0.lock().get(&account)?.upgrade().map(|progress| *progress.lock())
    }
}
