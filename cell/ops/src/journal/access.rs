//! Access logs that wait for their delivery, and which buckets have any.

use super::files::Journal;
use arc_swap::ArcSwap;
use bulkhead_cell_index::{
    logging::{Logging, logged_buckets},
    view::IndexView,
};
use bulkhead_cell_limits::journals::ACCOUNT_LOG_BYTES_MAX;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{HashMap, HashSet},
    path::PathBuf,
    sync::Arc,
};

pub struct AccessLogs {
    pub journal: Journal,
    /// The buckets that were logged a moment ago. Requests to all others need no look at the index.
    logged: ArcSwap<HashSet<String>>,
    /// Bytes that each account has added since the last delivery began.
    added: Mutex<HashMap<AccountId, u64>>,
}

/// A line of an access log, and where it goes. Stored as JSON, so new fields need defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessEntry {
    pub at: Timestamp,
    pub owner: AccountId,
    pub bucket: String,
    pub logging: Logging,
    pub line: String,
}

impl AccessLogs {
    pub fn new(dir: PathBuf) -> Self {
        Self { journal: Journal::new("access", dir), logged: ArcSwap::default(), added: Mutex::default() }
    }

    /// Learns which buckets are logged.
    pub fn refresh(&self, view: &IndexView) -> Result<(), StoreError> {
        self.logged.store(Arc::new(logged_buckets(view.reader())?));
        Ok(())
    }

    /// Appends an entry, unless its account has used up its share.
    pub fn append(&self, entry: &AccessEntry) {
        let bytes = (entry.line.len() + entry.logging.prefix.len()) as u64;
        if self.has_room(entry.owner, bytes) {
            self.journal.append(entry.at, entry)
        } else {
            self.journal.count_lost(bytes)
        }
    }

    fn has_room(&self, owner: AccountId, bytes: u64) -> bool {
        *self.added.lock().entry(owner).and_modify(|sum| *sum += bytes).or_insert(bytes) <= ACCOUNT_LOG_BYTES_MAX
    }

    /// Gives every account its share again.
    pub fn renew_shares(&self) {
        self.added.lock().clear();
    }

    pub fn is_logged(&self, bucket: &str) -> bool {
        self.logged.load().contains(bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_that_floods_its_access_log_loses_only_its_own_lines() {
        let logs = AccessLogs::new(PathBuf::new());
        let [loud, quiet] = [0, 1].map(|n| AccountId::new(AccountId::FIRST + n).expect("in range"));
        assert!(logs.has_room(loud, ACCOUNT_LOG_BYTES_MAX));
        assert_eq!([loud, quiet].map(|account| logs.has_room(account, 1)), [false, true]);
        logs.renew_shares();
        assert!(logs.has_room(loud, 1));
    }
}
