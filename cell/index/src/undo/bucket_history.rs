//! The parts of a bucket's history that an operator has erased from the undo log, or has chosen not to keep.
//!
//! Each key has a time since which its history is known. Its earlier records count as deleted at once, and a *sweep*
//! deletes them later. A missing record must not be read as "the key did not exist", so at any earlier time the key
//! appears as it is now, and a rewind leaves it alone.
//!
//! A [`BucketHistory`] is one of the account's rows, so every copy of the account receives it and sweeps its own log.
//! It belongs to the bucket's name, like the undo records.

use super::{OBJECT_KIND, UndoCommand, UndoWindow};
use crate::{
    date,
    keys::{self, accounts, entry_with_prefix, row_types::AccountRowType},
    queue::read::scan_account_rows,
    rewind::{self, RewindScope},
};
use bulkhead_cell_limits::undo::BUCKET_EXPIRY_INTERVAL;
use bulkhead_model::{AccountId, Timestamp, tagged::Tagged};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketHistory {
    /// The bucket's own retention period. With 0, changes of its objects get no records.
    pub days: Option<u16>,
    /// The time up to which the records of all objects have expired, or were never written.
    pub expired_up_to: Timestamp,
    pub erasures: Vec<Erasure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Erasure {
    pub key: String,
    /// Whether every key that begins with `key` is erased.
    pub is_prefix: bool,
    pub erased_at: Timestamp,
}

/// The first record that a sweep has yet to examine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SweepPosition {
    pub key: String,
    pub time: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum BucketHistoryCommand {
    /// Sets the bucket's retention period. `None` selects that of the account.
    SetDays(Option<u16>),
    Erase {
        key: String,
        is_prefix: bool,
    },
    /// Expires the records that are older than the bucket's retention period.
    Expire,
    /// Deletes some of the erased and expired records.
    Sweep,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeHistory {
    pub account: AccountId,
    pub bucket: String,
    pub command: BucketHistoryCommand,
}

impl BucketHistoryCommand {
    pub fn for_bucket(self, account: AccountId, bucket: String) -> UndoCommand {
        UndoCommand::BucketHistory(Tagged(ChangeHistory { account, bucket, command: self }))
    }
}

impl Erasure {
    pub fn covers(&self, key: &str) -> bool {
        if self.is_prefix { key.starts_with(&self.key) } else { key == self.key }
    }

    /// Whether this erasure removes all records that `other` removes.
    pub fn includes(&self, other: &Self) -> bool {
        self.covers(&other.key) && (self.is_prefix || !other.is_prefix) && self.erased_at >= other.erased_at
    }
}

impl BucketHistory {
    pub fn load(view: &dyn StateReader, account: AccountId, bucket: &str) -> Result<Self, StoreError> {
        Ok(accounts::bucket_history(account, bucket).get(view)?.unwrap_or_default())
    }

    pub fn is_disabled(&self) -> bool {
        self.days == Some(0)
    }

    /// Returns the earliest time at which the state of `key` is known.
    pub fn known_since(&self, key: &str) -> Timestamp {
        let erasures = self.erasures.iter().filter(|erasure| erasure.covers(key));
        erasures.map(|erasure| erasure.erased_at).fold(self.retained_since(), Timestamp::max)
    }

    /// Like [`Self::known_since`], for the keys that were not erased.
    fn retained_since(&self) -> Timestamp {
        if self.is_disabled() { Timestamp(u64::MAX) } else { self.expired_up_to }
    }

    /// Returns the time at which the bucket's own retention period starts, if it has one.
    pub fn retention_start(&self, now: Timestamp) -> Option<Timestamp> {
        self.days.map(|days| UndoWindow { days, complete_since: self.expired_up_to }.earliest_time(now))
    }

    /// Narrows the window of the account's log to the period in which tenants can read the bucket that was created at
    /// `created_at`. Older records belong to an earlier bucket of the same name, which may have had other policies.
    pub fn readable_window(&self, account_window: UndoWindow, created_at: Timestamp) -> Option<UndoWindow> {
        (!self.is_disabled()).then(|| UndoWindow {
            days: self.days.map_or(account_window.days, |days| days.min(account_window.days)),
            // No key can be empty, so only an erasure of the whole bucket covers this one.
            complete_since: account_window.complete_since.max(created_at).max(self.known_since("")),
        })
    }

    /// Returns the first key after `key` that may have records to delete.
    pub fn next_key_to_sweep(&self, key: &str) -> Option<String> {
        let next_key = format!("{key}\0");
        if self.known_since(&next_key) > Timestamp::default() {
            return Some(next_key);
        }
        self.erasures.iter().map(|erasure| &erasure.key).filter(|erased_key| erased_key.as_str() > key).min().cloned()
    }
}

/// Returns the histories of an account, each with its bucket's name.
pub fn list(view: &dyn StateReader, account: AccountId) -> Result<Vec<(String, BucketHistory)>, StoreError> {
    let prefix = accounts::row_type_prefix(AccountRowType::BucketHistory, account);
    let rows = scan_account_rows(view, &prefix, &[], usize::MAX)?;
    rows.into_iter().map(|(key, history)| Ok((accounts::parse_key_with_name(&key)?.1, history))).collect()
}

/// Whether the undo log has a record of any object in the bucket.
pub fn has_records(view: &dyn StateReader, account: AccountId, bucket: &str) -> Result<bool, StoreError> {
    let prefix = keys::undo::kind_prefix(account, bucket, OBJECT_KIND);
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor.seek(&prefix)?;
    Ok(entry_with_prefix(&*cursor, &prefix).is_some())
}

/// Returns the commands that are due for the buckets of an account. Records expire only if `may_expire` is set.
pub(super) fn due_commands(
    view: &dyn StateReader,
    account: AccountId,
    now: Timestamp,
    may_expire: bool,
) -> Result<Vec<UndoCommand>, StoreError> {
    let mut commands = Vec::new();
    for (bucket, history) in list(view, account)? {
        let is_expiry_due = may_expire
            && !history.is_disabled()
            && history
                .retention_start(now)
                .is_some_and(|start| start >= history.expired_up_to.plus(BUCKET_EXPIRY_INTERVAL));

        let command = if keys::undo::sweep_position(account, &bucket).get(view)?.is_some() {
            BucketHistoryCommand::Sweep
        } else if is_expiry_due && has_records(view, account, &bucket)? {
            BucketHistoryCommand::Expire
        } else {
            continue;
        };
        commands.push(command.for_bucket(account, bucket));
    }

    Ok(commands)
}

/// Describes the objects that a rewind leaves alone, because their state at its target time is not known.
pub fn gaps_in_scope(
    view: &dyn StateReader,
    account: AccountId,
    scope: &RewindScope,
) -> Result<Vec<String>, StoreError> {
    let prefix = scope.prefix.as_deref().unwrap_or_default();
    let mut gaps = Vec::new();
    for (bucket, history) in list(view, account)? {
        if scope.bucket.as_ref().is_some_and(|selected_bucket| *selected_bucket != bucket)
            || rewind::past_and_current_bucket(view, account, &bucket, scope.target_time)? == [None, None]
        {
            continue;
        }

        if history.is_disabled() {
            gaps.push(format!("the objects of bucket {bucket}: it keeps no history"));
        } else if history.expired_up_to > scope.target_time {
            let start = date::xml_date_with_millis(history.expired_up_to);
            gaps.push(format!("the objects of bucket {bucket}: its history starts at {start}"));
        } else {
            for erasure in &history.erasures {
                if erasure.erased_at > scope.target_time
                    && (erasure.key.starts_with(prefix) || erasure.is_prefix && erasure.covers(prefix))
                {
                    let kind = if erasure.is_prefix { "prefix" } else { "key" };
                    let time = date::xml_date_with_millis(erasure.erased_at);
                    gaps.push(format!("{kind} {:?} of bucket {bucket}: its history was erased at {time}", erasure.key));
                }
            }
        }
    }

    Ok(gaps)
}
