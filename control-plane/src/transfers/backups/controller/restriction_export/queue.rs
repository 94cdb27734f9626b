//! Chooses the accounts whose restrictions are written to the backup target next, and tracks failures. Performs no I/O.

use crate::{
    directory::change_tracking::TimeOrderedMap,
    limits::{
        STALL_REPORT_AFTER,
        backups::{
            RESTRICTION_EXPORT_BATCH, RESTRICTION_EXPORT_PAUSE_MAX, RESTRICTION_EXPORT_PAUSE_MIN,
            RESTRICTION_EXPORT_RETRY_PAUSE,
        },
    },
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_worker::backups::repository::BackupError;
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Failures without a success in between.
#[derive(Clone)]
pub(super) struct Failure {
    pub since: Instant,
    pub retry_at: Instant,
    pub error: BackupError,
}

impl Failure {
    pub(super) fn after(previous: Option<Self>, now: Instant, error: BackupError) -> Self {
        let since = previous.map_or(now, |previous| previous.since);
        Self { since, retry_at: now + RESTRICTION_EXPORT_RETRY_PAUSE, error }
    }

    /// Returns the error once the failures have lasted long enough to be reported.
    pub(super) fn persistent_error(&self, now: Instant) -> Option<&BackupError> {
        (now >= self.since + STALL_REPORT_AFTER).then_some(&self.error)
    }
}

#[derive(Default)]
pub(super) struct ExportQueue {
    /// The accounts of which the target may lack restrictions, latest revocation first. A new leader has to check all
    /// accounts, and a new revocation must not wait for that.
    pending: TimeOrderedMap<AccountId, Reverse<Timestamp>>,
    /// The time of each account's last file, and the pause after it. The pause grows while the account keeps changing,
    /// because a target with object lock retains every file.
    recent_writes: BTreeMap<AccountId, (Instant, Duration)>,
    failures: BTreeMap<AccountId, Failure>,
}

impl ExportQueue {
    pub(super) fn add(&mut self, account: AccountId, last_revocation_at: Timestamp) {
        self.pending.set(account, Some(Reverse(last_revocation_at)));
    }

    /// Returns the next accounts to export. They stay in the queue until their result is recorded.
    pub(super) fn due_accounts(&mut self, now: Instant) -> Vec<AccountId> {
        self.recent_writes.retain(|_, (written_at, pause)| now < *written_at + *pause + RESTRICTION_EXPORT_PAUSE_MAX);

        let is_due = |account: &AccountId| {
            self.recent_writes.get(account).is_none_or(|(written_at, pause)| now >= *written_at + *pause)
                && self.failures.get(account).is_none_or(|failure| now >= failure.retry_at)
        };
        self.pending.due_items(Reverse(Timestamp(0))).copied().filter(is_due).take(RESTRICTION_EXPORT_BATCH).collect()
    }

    /// Records the result of an export, which says whether a file was written.
    pub(super) fn record_result(&mut self, account: AccountId, result: Result<bool, BackupError>, now: Instant) {
        let previous_failure = self.failures.remove(&account);
        match result {
            Ok(has_written) => {
                self.pending.set(account, None);
                if has_written {
                    let pause = self.recent_writes.get(&account).map_or(Duration::ZERO, |(_, pause)| *pause * 2);
                    let pause = pause.clamp(RESTRICTION_EXPORT_PAUSE_MIN, RESTRICTION_EXPORT_PAUSE_MAX);
                    self.recent_writes.insert(account, (now, pause));
                }
            }
            Err(error) => drop(self.failures.insert(account, Failure::after(previous_failure, now, error))),
        }
    }

    pub(super) fn persistent_error(&self, now: Instant) -> Option<&BackupError> {
        self.failures.values().find_map(|failure| failure.persistent_error(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::account_id;
    use bulkhead_service::env::Clock;

    #[test]
    fn new_revocation_does_not_wait_for_other_accounts() {
        let mut queue = ExportQueue::default();
        (0..1_000).for_each(|number| queue.add(account_id(number), Timestamp(5)));
        queue.add(account_id(700), Timestamp(6));

        let accounts = queue.due_accounts(Clock::system().now());

        assert_eq!((accounts.first(), accounts.len()), (Some(&account_id(700)), RESTRICTION_EXPORT_BATCH));
    }

    #[test]
    fn account_that_keeps_changing_gets_few_files_but_none_late() {
        let started_at = Clock::system().now();
        let mut queue = ExportQueue::default();
        let mut write_times = Vec::new();
        for second in (0..100).chain(200..202) {
            let now = started_at + Duration::from_secs(second);
            queue.add(account_id(0), Timestamp(second));
            for account in queue.due_accounts(now) {
                queue.record_result(account, Ok(true), now);
                write_times.push(second);
            }
        }

        assert_eq!(write_times, [0, 1, 3, 7, 15, 31, 61, 91, 200, 201]);
    }

    #[test]
    fn failed_account_is_retried_and_reported_without_delaying_others() {
        let started_at = Clock::system().now();
        let error = BackupError::Unavailable("down".into());
        let mut queue = ExportQueue::default();
        queue.add(account_id(0), Timestamp(2));
        queue.add(account_id(1), Timestamp(1));

        queue.record_result(account_id(0), Err(error.clone()), started_at);
        assert_eq!((queue.due_accounts(started_at), queue.persistent_error(started_at)), (vec![account_id(1)], None));

        let later = started_at + STALL_REPORT_AFTER;
        assert_eq!(queue.due_accounts(later), [account_id(0), account_id(1)]);
        queue.record_result(account_id(0), Err(error.clone()), later);
        assert_eq!(queue.persistent_error(later), Some(&error));

        queue.record_result(account_id(0), Ok(false), later);
        assert_eq!((queue.due_accounts(later), queue.persistent_error(later)), (vec![account_id(1)], None));
    }
}
