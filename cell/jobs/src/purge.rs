//! Deletes all data of purged accounts.
//!
//! The control plane requests the purge from one node, repeatedly until nothing is left ([`PurgeRequests::request`]).
//! If that node fails, the control plane uses another, which continues with the remaining data. No progress is stored.
//! Locked versions are kept, and all others are deleted.

use super::{IndexError, Job, JobContext, JobProgress, execute, read_blocking};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, DeleteObject, Outcome, Rejection},
    format,
    list::{BucketsQuery, EncodedVersion, StartPosition, VersionCursor},
    record::{BucketId, Object},
    version::VersionId,
    view::IndexView,
};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, DELETE_COMMAND_KEYS_MAX, PURGE_POLL_INTERVAL, PURGE_REQUEST_TTL};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The accounts whose data this node deletes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct PurgeRequests(Arc<Mutex<BTreeMap<AccountId, PurgeRequest>>>);

#[derive(Debug, Clone)]
struct PurgeRequest {
    requested_at: Instant,
    progress: PurgeProgress,
}

impl PurgeRequests {
    /// Requests the deletion of an account's data. The purge continues until no request has arrived for
    /// [`PURGE_REQUEST_TTL`]. Returns its progress.
    pub fn request(&self, account: AccountId, now: Instant) -> PurgeProgress {
        let mut requests = self.0.lock();
        requests.retain(|_, request| now < request.requested_at + PURGE_REQUEST_TTL);
        let request = requests
            .entry(account)
            .or_insert_with(|| PurgeRequest { requested_at: now, progress: PurgeProgress::default() });
        request.requested_at = now;

        let progress = request.progress.clone();
        if progress.is_finished {
            // Forget the finished purge, so that a later request, for example after a lock has expired, starts a new
            // one.
            requests.remove(&account);
        }

        progress
    }

    /// Returns the next account, in round-robin order, whose purge should continue.
    fn next_account_after(&self, last_account: Option<AccountId>, now: Instant) -> Option<(AccountId, PurgeProgress)> {
        let requests = self.0.lock();
        let from = last_account.map_or(Bound::Unbounded, Bound::Excluded);
        let round_robin = requests.range((from, Bound::Unbounded)).chain(requests.iter());
        let mut active_requests = round_robin
            .filter(|(_, request)| !request.progress.is_finished && now < request.requested_at + PURGE_REQUEST_TTL);
        active_requests.next().map(|(account, request)| (*account, request.progress.clone()))
    }

    fn save_progress(&self, account: AccountId, progress: PurgeProgress) {
        if let Some(request) = self.0.lock().get_mut(&account) {
            request.progress = progress;
        }
    }
}

/// The progress of an account's purge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PurgeProgress {
    /// Objects, old versions and delete markers deleted so far.
    pub deleted_versions: u64,
    /// The bucket that was deleted last.
    pub last_deleted_bucket: Option<String>,
    /// Versions that object lock protects.
    pub locked_versions: u64,
    /// Whether nothing is left, or only locked versions and their buckets.
    pub is_finished: bool,
    /// The name of the current bucket. If that bucket no longer exists, the purge continues with the next one.
    current_bucket: String,
    /// Where the next page starts, once a locked version has been found in this bucket. Until then this is `None` and
    /// each page starts at the first version, because all earlier versions have been deleted.
    resume_after: Option<(String, VersionId)>,
    /// The last version of the page that is being deleted.
    page_end: Option<(String, VersionId)>,
}

impl PurgeProgress {
    /// Returns the next command, which deletes a page of versions, or the bucket once it is empty. Returns `None` at
    /// the end. An account is purged only if it is suspended, because it then receives no writes.
    fn next_command<R: StateReader>(
        &mut self,
        view: &IndexView<R>,
        account: AccountId,
    ) -> Result<Option<Command>, StoreError> {
        let query = BucketsQuery { max_buckets: usize::MAX, ..BucketsQuery::default() };
        let buckets = if view.account_settings(account)?.is_suspended {
            view.list_buckets(account, &query)?.buckets
        } else {
            vec![]
        };

        for (name, bucket) in buckets {
            if name < self.current_bucket {
                continue;
            }

            if name != self.current_bucket {
                self.current_bucket = name.clone();
                self.resume_after = None;
            }

            let start_position = match &self.resume_after {
                Some((key, version)) => StartPosition::AfterVersion(key, *version),
                None => StartPosition::Prefix(""),
            };

            let objects = read_page(view, bucket.id, start_position)?;
            self.page_end = objects.last().map(|(object, version)| (object.key.clone(), *version));
            if !objects.is_empty() {
                let objects = objects.into_iter().map(|(object, _)| object).collect();
                return Ok(Some(Command::DeleteObjects { bucket: bucket.id, objects, bypass_governance: false }));
            }

            if self.resume_after.is_none() {
                return Ok(Some(Command::DeleteBucket { bucket: bucket.id, name }));
            }
        }

        self.is_finished = true;
        Ok(None)
    }

    /// Processes the outcome of the last command.
    fn record_outcome(&mut self, outcome: Outcome) -> Result<(), Rejection> {
        let results: Vec<Result<(), Rejection>> = match outcome {
            Ok(CommandResponse::ObjectsDeleted(results)) => results,
            Ok(CommandResponse::VersionsDeleted(results)) => {
                results.into_iter().map(|result| result.map(drop)).collect()
            }
            Ok(_) => {
                self.last_deleted_bucket = Some(self.current_bucket.clone());
                return Ok(());
            }
            // An object was written just before the account was suspended, or another node is purging the account too.
            // Ignore the rejection, because the next page is read from the current state.
            Err(Rejection::BucketNotEmpty | Rejection::NoSuchBucket) => return Ok(()),
            Err(rejection) => return Err(rejection),
        };

        let locked =
            results.iter().filter(|result| matches!(result, Err(Rejection::ObjectLocked { .. }))).count() as u64;
        self.deleted_versions += results.iter().filter(|result| result.is_ok()).count() as u64;
        self.locked_versions += locked;
        if locked > 0 || self.resume_after.is_some() {
            self.resume_after = self.page_end.take();
        }
        Ok(())
    }
}

/// Returns as many versions of a bucket as one command can delete, each with its id.
fn read_page<R: StateReader>(
    view: &IndexView<R>,
    bucket: BucketId,
    start_position: StartPosition<'_>,
) -> Result<Vec<(DeleteObject, VersionId)>, StoreError> {
    let mut cursor = VersionCursor::new(view.reader(), bucket, start_position)?;
    let mut page = Vec::new();
    while let Some((key, _, encoded_version)) = cursor.entry().filter(|_| page.len() < DELETE_COMMAND_KEYS_MAX) {
        let version = match encoded_version {
            EncodedVersion::Current(value) => format::decode::<Object>(value)?.version(),
            EncodedVersion::Noncurrent(version, _) | EncodedVersion::DeleteMarker(version) => version,
        };
        let object =
            DeleteObject { key: key.to_owned(), version: Some(version.client_version_id()), ..DeleteObject::default() };
        page.push((object, version.id));
        cursor.advance()?;
    }

    Ok(page)
}

/// Purges accounts in round-robin order, one page per step.
pub struct PurgeJob {
    cx: JobContext,
    purge_requests: PurgeRequests,
    last_account: Option<AccountId>,
}

impl PurgeJob {
    pub fn new(cx: JobContext, purge_requests: PurgeRequests) -> Self {
        Self { cx, purge_requests, last_account: None }
    }
}

impl Job for PurgeJob {
    const NAME: &'static str = "purge";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let index = &self.cx.index;
        let clock = &self.cx.env.clock;
        let Some((account, mut progress)) = self.purge_requests.next_account_after(self.last_account, clock.now())
        else {
            return Ok(PURGE_POLL_INTERVAL);
        };
        self.last_account = Some(account);

        let view = index.linearizable_view(clock.now() + COMMIT_TIMEOUT).await?;
        let read = read_blocking(&self.cx.env.tasks, move || Ok((progress.next_command(&view, account)?, progress)));
        let (command, mut progress) = read.await?;
        if let Some(command) = command {
            let outcome = match execute(index, command, clock.now() + COMMIT_TIMEOUT).await {
                Err(IndexError::Rejected(rejection)) => Err(rejection),
                outcome => Ok(outcome?),
            };
            progress.record_outcome(outcome)?;
        }

        self.purge_requests.save_progress(account, progress);
        Ok(Duration::ZERO)
    }

    fn progress(&self) -> JobProgress {
        let requests = self.purge_requests.0.lock();
        let sum = |field: fn(&PurgeProgress) -> u64| requests.values().map(|request| field(&request.progress)).sum();
        let deleted = sum(|progress| progress.deleted_versions);
        let locked = sum(|progress| progress.locked_versions);
        [("accounts", requests.len() as u64), ("deleted", deleted), ("locked", locked)].into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        command::PutObject,
        record::AccountSettingsRecord,
        version::{Retention, RetentionMode, VersionAttributes},
    };
    use bulkhead_index_testing::{
        TestIndex, account, create_object_lock_bucket, create_upload, delete_objects, put_settings, upload_id,
    };
    use bulkhead_model::Timestamp;
    use bulkhead_service::env::Clock;

    fn set_suspended(test_index: &mut TestIndex, suspended: bool, version: u64) {
        let settings = AccountSettingsRecord { is_suspended: suspended, version, ..AccountSettingsRecord::default() };
        test_index.run_ok(put_settings(1, settings));
    }

    /// Runs a complete purge of account 1.
    fn purge(test_index: &mut TestIndex) -> PurgeProgress {
        let mut progress = PurgeProgress::default();
        for _ in 0..100 {
            let Some(command) = progress.next_command(&test_index.view(), account(1)).expect("in-memory read") else {
                return progress;
            };
            let outcome = test_index.run(command);
            progress.record_outcome(outcome).expect("no other rejection occurs");
        }

        panic!("the purge did not finish: {progress:?}");
    }

    fn put(test_index: &mut TestIndex, bucket: BucketId, key: &str, attributes: VersionAttributes) {
        let put = test_index.build_inline_put(bucket, key, 1, 5);
        test_index.run_ok(Command::PutObject(PutObject { attributes, ..put }));
    }

    #[test]
    fn purge_empties_the_account_and_leaves_other_accounts_intact() {
        let mut test_index = TestIndex::new();
        let unversioned_bucket = test_index.create_bucket("plain", 1);
        let bucket_with_versions = create_object_lock_bucket(&mut test_index, "history", 1);
        let other_account_bucket = test_index.create_bucket("o", 2);
        for n in 0..2 * DELETE_COMMAND_KEYS_MAX + 10 {
            put(&mut test_index, unversioned_bucket, &format!("{n}"), VersionAttributes::default());
            put(&mut test_index, bucket_with_versions, &format!("{}", n / 3), VersionAttributes::default());
        }

        test_index.run_ok(delete_objects(bucket_with_versions, &["7"]));
        test_index.run_ok(create_upload(unversioned_bucket, "up", upload_id(1)));
        put(&mut test_index, other_account_bucket, "k", VersionAttributes::default());

        let progress_before_suspension = purge(&mut test_index);
        assert_eq!(
            (progress_before_suspension.deleted_versions, progress_before_suspension.is_finished),
            (0, true),
            "the account is not suspended"
        );

        set_suspended(&mut test_index, true, 1);
        let versions = 2 * (2 * DELETE_COMMAND_KEYS_MAX as u64 + 10) + 1;
        let final_progress = purge(&mut test_index);
        assert_eq!((final_progress.deleted_versions, final_progress.locked_versions), (versions, 0));
        assert_eq!(test_index.view().account_totals(account(1)).expect("in-memory read").bucket_count, 0);
        assert_eq!(test_index.view().account_totals(account(2)).expect("in-memory read").usage.objects, 1);
    }

    #[test]
    fn purge_deletes_all_but_locked_versions_and_finishes() {
        let mut test_index = TestIndex::new();
        let locked_bucket = create_object_lock_bucket(&mut test_index, "a-locked", 1);
        let unlocked_bucket = create_object_lock_bucket(&mut test_index, "b-free", 1);
        let until = Timestamp(test_index.time.0 + 1_000_000);
        let retention = Some(Retention { mode: RetentionMode::Governance, until });

        for n in 0..DELETE_COMMAND_KEYS_MAX + 10 {
            let attributes =
                VersionAttributes { retention: retention.filter(|_| n % 100 == 0), ..VersionAttributes::default() };
            put(&mut test_index, locked_bucket, &format!("{n}"), attributes);
            put(&mut test_index, unlocked_bucket, &format!("{n}"), VersionAttributes::default());
        }

        set_suspended(&mut test_index, true, 1);
        assert_eq!(purge(&mut test_index).locked_versions, 3);
        let totals = test_index.view().account_totals(account(1)).expect("in-memory read");
        assert_eq!((totals.bucket_count, totals.usage.objects), (1, 3));
        test_index.time = Timestamp(until.0 + 1);
        assert_eq!(purge(&mut test_index).locked_versions, 0);
        assert_eq!(test_index.view().account_totals(account(1)).expect("in-memory read").bucket_count, 0);
    }

    #[test]
    fn accounts_are_purged_round_robin_and_only_while_requested() {
        let purge_requests = PurgeRequests::default();
        let now = Clock::system().now();
        assert_eq!(purge_requests.next_account_after(None, now), None);
        purge_requests.request(account(1), now);
        purge_requests.request(account(2), now + PURGE_REQUEST_TTL / 2);

        let next = |last_account, now| purge_requests.next_account_after(last_account, now).map(|(account, _)| account);
        assert_eq!([next(None, now), next(Some(account(1)), now)], [Some(account(1)), Some(account(2))]);
        assert_eq!(next(Some(account(2)), now), Some(account(1)));
        assert_eq!(next(Some(account(2)), now + PURGE_REQUEST_TTL), Some(account(2)));
        purge_requests.save_progress(account(2), PurgeProgress { is_finished: true, ..PurgeProgress::default() });
        assert_eq!(next(None, now + PURGE_REQUEST_TTL), None);
    }
}
