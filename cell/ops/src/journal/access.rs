//! Access log entries that await delivery, and the set of buckets that have logging enabled.

use super::files::Journal;
use arc_swap::ArcSwap;
use bulkhead_cell_index::{
    access_logging::{LoggingConfig, buckets_with_access_logging},
    view::IndexView,
};
use bulkhead_cell_limits::journals::ACCOUNT_LOG_BYTES_MAX;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{HashMap, HashSet},
    path::PathBuf,
    sync::Arc,
};

pub struct AccessLogs {
    pub journal: Journal,
    /// The buckets that had logging enabled at the last refresh. Requests to other buckets need no index lookup.
    logged_bucket_names: ArcSwap<HashSet<String>>,
    /// The bytes that each account has logged since the last log delivery began. They are limited by a per-account
    /// quota.
    logged_bytes_by_account: Mutex<HashMap<AccountId, u64>>,
}

/// A line of an access log, and its destination. Stored as JSON, so new fields need defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessLogEntry {
    pub at: Timestamp,
    pub owner: AccountId,
    pub bucket: String,
    pub logging: LoggingConfig,
    pub line: String,
}

impl AccessLogs {
    pub fn new(dir: PathBuf) -> Self {
        Self {
            journal: Journal::new("access", dir),
            logged_bucket_names: ArcSwap::default(),
            logged_bytes_by_account: Mutex::default(),
        }
    }

    /// Reloads the set of buckets that have logging enabled.
    pub fn refresh_logged_buckets(&self, view: &IndexView) -> Result<(), StoreError> {
        self.logged_bucket_names.store(Arc::new(buckets_with_access_logging(view.reader())?));
        Ok(())
    }

    /// Appends an entry, unless its account has used up its quota.
    pub fn append(&self, entry: &AccessLogEntry) {
        let bytes = (entry.line.len() + entry.logging.prefix.len()) as u64;
        if self.try_charge_quota(entry.owner, bytes) {
            self.journal.append(entry.at, entry)
        } else {
            self.journal.record_lost_bytes(bytes)
        }
    }

    fn try_charge_quota(&self, owner: AccountId, bytes: u64) -> bool {
        *self.logged_bytes_by_account.lock().entry(owner).and_modify(|sum| *sum += bytes).or_insert(bytes)
            <= ACCOUNT_LOG_BYTES_MAX
    }

    /// Resets the count of logged bytes for every account.
    pub fn reset_quota_usage(&self) {
        self.logged_bytes_by_account.lock().clear();
    }

    pub fn has_logging_enabled(&self, bucket: &str) -> bool {
        self.logged_bucket_names.load().contains(bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_that_floods_its_access_log_loses_only_its_own_lines() {
        let logs = AccessLogs::new(PathBuf::new());
        let [busy_account, quiet_account] = [0, 1].map(|n| AccountId::new(AccountId::FIRST + n).expect("in range"));
        assert!(logs.try_charge_quota(busy_account, ACCOUNT_LOG_BYTES_MAX));
        assert_eq!([busy_account, quiet_account].map(|account| logs.try_charge_quota(account, 1)), [false, true]);
        logs.reset_quota_usage();
        assert!(logs.try_charge_quota(busy_account, 1));
    }
}
