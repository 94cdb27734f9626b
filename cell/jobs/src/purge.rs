//! Deletes everything that purged accounts hold.
//!
//! The control plane asks one node for it, again and again until nothing is left ([`Purges::ask`]). If that node dies, the control plane
//! asks another, which continues with what is left: nothing is stored about a purge. Locked versions stay, and all others go.

use super::{Context, IndexError, Job, Progress, blocking, execute};
use bulkhead_cell_index::{
    command::{Command, DeleteObject, Done, Outcome, Refusal},
    format,
    list::{BucketsQuery, From, Histories, Stored},
    record::{BucketId, Object},
    version::VersionId,
    view::IndexView,
};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, DELETE_COMMAND_KEYS_MAX, PURGE_ASKED_AGAIN, PURGE_LOOK};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The accounts whose data this node deletes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Purges(Arc<Mutex<BTreeMap<AccountId, Asked>>>);

#[derive(Debug, Clone)]
struct Asked {
    last: Instant,
    purge: Purge,
}

impl Purges {
    /// Deletes the data of an account from now on, until nobody has asked for that for [`PURGE_ASKED_AGAIN`]. Returns how far this is.
    pub fn ask(&self, account: AccountId, now: Instant) -> Purge {
        let mut all = self.0.lock();
        all.retain(|_, asked| now < asked.last + PURGE_ASKED_AGAIN);
        let asked = all.entry(account).or_insert_with(|| Asked { last: now, purge: Purge::default() });
        asked.last = now;
        let purge = asked.purge.clone();
        if purge.has_ended {
            // Asked for again, for example after a lock has ended, the purge begins anew.
            all.remove(&account);
        }
        purge
    }

    /// The next account in turn whose purge is to go on.
    fn after(&self, last: Option<AccountId>, now: Instant) -> Option<(AccountId, Purge)> {
        let all = self.0.lock();
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let in_turn = all.range((from, Bound::Unbounded)).chain(all.iter());
        let mut wanted = in_turn.filter(|(_, asked)| !asked.purge.has_ended && now < asked.last + PURGE_ASKED_AGAIN);
        wanted.next().map(|(account, asked)| (*account, asked.purge.clone()))
    }

    fn keep(&self, account: AccountId, purge: Purge) {
        if let Some(asked) = self.0.lock().get_mut(&account) {
            asked.purge = purge;
        }
    }
}

/// How far the purge of an account is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Purge {
    /// Objects, old versions and delete markers deleted so far.
    pub deleted: u64,
    /// The bucket that was deleted last.
    pub last_bucket: Option<String>,
    /// Versions that object lock protects.
    pub locked: u64,
    /// Nothing is left, or only locked versions and their buckets.
    pub has_ended: bool,
    /// The bucket whose turn it is, or the next one if it does not exist any more.
    bucket: String,
    /// The last version that was passed since a locked one was found in this bucket. Without locked versions each page begins at the first.
    passed: Option<(String, VersionId)>,
    /// The last version of the page that is being deleted.
    page_end: Option<(String, VersionId)>,
}

impl Purge {
    /// The next command: deletes a page of versions, or the bucket once it is empty. `None` at the end. Only a suspended account is purged,
    /// since nobody writes to it.
    fn next<R: Reader>(&mut self, view: &IndexView<R>, account: AccountId) -> Result<Option<Command>, StoreError> {
        let query = BucketsQuery { max_buckets: usize::MAX, ..BucketsQuery::default() };
        let buckets = if view.account_settings(account)?.suspended {
            view.list_buckets(account, &query)?.buckets
        } else {
            vec![]
        };
        for (name, bucket) in buckets {
            if name < self.bucket {
                continue;
            }
            if name != self.bucket {
                self.bucket = name.clone();
                self.passed = None;
            }
            let from = match &self.passed {
                Some((key, version)) => From::AfterVersion(key, *version),
                None => From::Prefix(""),
            };
            let objects = page(view, bucket.id, from)?;
            self.page_end = objects.last().map(|(object, version)| (object.key.clone(), *version));
            if !objects.is_empty() {
                let objects = objects.into_iter().map(|(object, _)| object).collect();
                return Ok(Some(Command::DeleteObjects { bucket: bucket.id, objects, bypass: false }));
            }
            if self.passed.is_none() {
                return Ok(Some(Command::DeleteBucket { bucket: bucket.id, name }));
            }
        }
        self.has_ended = true;
        Ok(None)
    }

    /// Processes the outcome of the last command.
    fn applied(&mut self, outcome: Outcome) -> Result<(), Refusal> {
        let deleted: Vec<Result<(), Refusal>> = match outcome {
            Ok(Done::ObjectsDeleted(deleted)) => deleted,
            Ok(Done::VersionsDeleted(deleted)) => deleted.into_iter().map(|one| one.map(drop)).collect(),
            Ok(_) => {
                self.last_bucket = Some(self.bucket.clone());
                return Ok(());
            }
            // Something was written before the account was suspended, or another node purges it too. The next page shows it.
            Err(Refusal::BucketNotEmpty | Refusal::NoSuchBucket) => return Ok(()),
            Err(refusal) => return Err(refusal),
        };
        let locked = deleted.iter().filter(|one| matches!(one, Err(Refusal::Locked { .. }))).count() as u64;
        self.deleted += deleted.iter().filter(|one| one.is_ok()).count() as u64;
        self.locked += locked;
        if locked > 0 || self.passed.is_some() {
            self.passed = self.page_end.take();
        }
        Ok(())
    }
}

/// Versions of a bucket to delete with one command, each with its id.
fn page<R: Reader>(
    view: &IndexView<R>,
    bucket: BucketId,
    from: From<'_>,
) -> Result<Vec<(DeleteObject, VersionId)>, StoreError> {
    let mut walk = Histories::new(view.reader(), bucket, from)?;
    let mut page = Vec::new();
    while let Some((key, _, stored)) = walk.entry().filter(|_| page.len() < DELETE_COMMAND_KEYS_MAX) {
        let version = match stored {
            Stored::Current(value) => format::decode::<Object>(value)?.version(),
            Stored::Old(version, _) | Stored::Marker(version) => version,
        };
        let object = DeleteObject { key: key.to_owned(), version: Some(version.name()), ..DeleteObject::default() };
        page.push((object, version.id));
        walk.advance()?;
    }
    Ok(page)
}

/// Purges accounts, a page in each step, and all accounts in turn.
pub struct PurgeAccounts {
    cx: Context,
    purges: Purges,
    last: Option<AccountId>,
}

impl PurgeAccounts {
    pub fn new(cx: Context, purges: Purges) -> Self {
        Self { cx, purges, last: None }
    }
}

impl Job for PurgeAccounts {
    const NAME: &'static str = "purge";
    const YIELDS: bool = true;
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let index = &self.cx.index;
        let clock = &self.cx.env.clock;
        let Some((account, mut purge)) = self.purges.after(self.last, clock.now()) else { return Ok(PURGE_LOOK) };
        self.last = Some(account);
        let view = index.read(clock.now() + COMMIT_TIMEOUT).await?;
        let read = blocking(&self.cx.env.tasks, move || Ok((purge.next(&view, account)?, purge)));
        let (command, mut purge) = read.await?;
        if let Some(command) = command {
            let outcome = match execute(index, command, clock.now() + COMMIT_TIMEOUT).await {
                Err(IndexError::Refused(refusal)) => Err(refusal),
                outcome => Ok(outcome?),
            };
            purge.applied(outcome)?;
        }
        self.purges.keep(account, purge);
        Ok(Duration::ZERO)
    }

    fn progress(&self) -> Progress {
        let all = self.purges.0.lock();
        let sum = |of: fn(&Purge) -> u64| all.values().map(|asked| of(&asked.purge)).sum();
        let deleted = sum(|purge| purge.deleted);
        let locked = sum(|purge| purge.locked);
        [("accounts", all.len() as u64), ("deleted", deleted), ("locked", locked)].into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        command::{BucketChange, PutObject},
        record::Settings,
        testing::{World, account, create_upload, delete, upload},
        version::{Marks, Retention, RetentionMode},
    };
    use bulkhead_model::Timestamp;
    use bulkhead_service::env::Clock;

    fn suspend(world: &mut World, suspended: bool, version: u64) {
        let settings = Settings { suspended, version, ..Settings::default() };
        world.must(Command::PutSettings { account: account(1), settings });
    }

    /// Purges the first account to the end.
    fn purge(world: &mut World) -> Purge {
        let mut purge = Purge::default();
        for _ in 0..100 {
            let Some(command) = purge.next(&world.view(), account(1)).expect("memory") else { return purge };
            let outcome = world.run(command);
            purge.applied(outcome).expect("nothing else is refused");
        }
        panic!("the purge does not end: {purge:?}");
    }

    fn versioned(world: &mut World, name: &str) -> BucketId {
        let bucket = world.bucket(name, 1);
        for change in [BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default: None }] {
            world.must(Command::ChangeBucket { bucket, change });
        }
        bucket
    }

    fn put(world: &mut World, bucket: BucketId, key: &str, marks: Marks) {
        let put = world.small(bucket, key, 1, 5);
        world.must(Command::PutObject(PutObject { marks, ..put }));
    }

    #[test]
    fn a_purge_leaves_nothing_of_the_account_and_all_of_the_others() {
        let mut world = World::new();
        let plain = world.bucket("plain", 1);
        let history = versioned(&mut world, "history");
        let other = world.bucket("o", 2);
        for n in 0..2 * DELETE_COMMAND_KEYS_MAX + 10 {
            put(&mut world, plain, &format!("{n}"), Marks::default());
            put(&mut world, history, &format!("{}", n / 3), Marks::default());
        }
        world.must(delete(history, &["7"]));
        world.must(create_upload(plain, "up", upload(1)));
        put(&mut world, other, "k", Marks::default());

        let untouched = purge(&mut world);
        assert_eq!((untouched.deleted, untouched.has_ended), (0, true), "the account is not suspended");
        suspend(&mut world, true, 1);
        let versions = 2 * (2 * DELETE_COMMAND_KEYS_MAX as u64 + 10) + 1;
        let ended = purge(&mut world);
        assert_eq!((ended.deleted, ended.locked), (versions, 0));
        assert_eq!(world.view().account_totals(account(1)).expect("memory").buckets, 0);
        assert_eq!(world.view().account_totals(account(2)).expect("memory").usage.objects, 1);
    }

    #[test]
    fn a_purge_deletes_all_but_locked_versions_and_ends() {
        let mut world = World::new();
        let locked = versioned(&mut world, "a-locked");
        let free = versioned(&mut world, "b-free");
        let until = Timestamp(world.time.0 + 1_000_000);
        let retention = Some(Retention { mode: RetentionMode::Governance, until });
        for n in 0..DELETE_COMMAND_KEYS_MAX + 10 {
            let marks = Marks { retention: retention.filter(|_| n % 100 == 0), ..Marks::default() };
            put(&mut world, locked, &format!("{n}"), marks);
            put(&mut world, free, &format!("{n}"), Marks::default());
        }
        suspend(&mut world, true, 1);
        assert_eq!(purge(&mut world).locked, 3);
        let totals = world.view().account_totals(account(1)).expect("memory");
        assert_eq!((totals.buckets, totals.usage.objects), (1, 3));
        world.time = Timestamp(until.0 + 1);
        assert_eq!(purge(&mut world).locked, 0);
        assert_eq!(world.view().account_totals(account(1)).expect("memory").buckets, 0);
    }

    #[test]
    fn accounts_are_purged_in_turn_and_only_while_somebody_asks_for_it() {
        let purges = Purges::default();
        let now = Clock::system().now();
        assert_eq!(purges.after(None, now), None);
        purges.ask(account(1), now);
        purges.ask(account(2), now + PURGE_ASKED_AGAIN / 2);
        let next = |last, now| purges.after(last, now).map(|(account, _)| account);
        assert_eq!([next(None, now), next(Some(account(1)), now)], [Some(account(1)), Some(account(2))]);
        assert_eq!(next(Some(account(2)), now), Some(account(1)));
        assert_eq!(next(Some(account(2)), now + PURGE_ASKED_AGAIN), Some(account(2)));
        purges.keep(account(2), Purge { has_ended: true, ..Purge::default() });
        assert_eq!(next(None, now + PURGE_ASKED_AGAIN), None);
    }
}
