//! Finds the backups and drills that are due. Reads only the records that have changed.

use crate::{
    context::Context,
    directory::{
        Directory,
        changes::{Change, Schedule, Tracker},
        format, keys, read,
        record::{Account, backups::BackupPlan},
    },
    limits::backups::DRILL_RETRY_PAUSE,
    transfers::{
        backups::{
            self,
            command::BackupCommand,
            plan::{self, propose},
            record::BackupRecord,
        },
        moves::rules::cannot_move,
    },
};
use bulkhead_api::{BackupScope, BeginBackupRestore, Restored};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;
use bulkhead_worker::{
    backups::archive::{BackupError, days},
    limits::backups::DUE_LOOK,
};
use std::collections::BTreeSet;

/// When a record needs work. `since` is when the target was set.
pub(super) fn due_at(since: Timestamp, BackupRecord { backup, is_stopped, .. }: &BackupRecord) -> Timestamp {
    let is_elsewhere = backup.why.is_none() && backup.last.as_ref().is_some_and(|last| last.at < since);
    if *is_stopped || is_elsewhere { Timestamp(0) } else { backup.due }
}

/// The backups of all accounts, by due time.
pub(super) struct DueBackups {
    records: Tracker,
    schedule: Schedule<AccountId, Timestamp>,
    since: Timestamp,
    /// Accounts that have had their turn in this round. One that stays due must not keep the others waiting.
    taken: BTreeSet<AccountId>,
}

impl Default for DueBackups {
    fn default() -> Self {
        let records = Tracker::new(keys::META, keys::BACKUPS);
        Self { records, schedule: Schedule::default(), since: Timestamp(0), taken: BTreeSet::new() }
    }
}

impl DueBackups {
    pub(super) fn update(&mut self, directory: &Directory, since: Timestamp) -> Result<(), StoreError> {
        if std::mem::replace(&mut self.since, since) != since {
            self.records.reset();
        }
        self.records.update(directory, |change| {
            match change {
                Change::Reset => self.schedule = Schedule::default(),
                Change::Row { key, value } => {
                    let record: Option<BackupRecord> = value.map(format::decode).transpose()?;
                    self.schedule.set(read::text_id("a backup", key)?, record.map(|record| due_at(since, &record)));
                }
            }
            Ok(())
        })
    }

    pub(super) fn begin_round(&mut self) {
        self.taken.clear();
    }

    /// Takes up to `room` due accounts. An account stays due while its previous backup is running.
    pub(super) fn take(
        &mut self,
        now: Timestamp,
        room: usize,
        is_running: impl Fn(AccountId) -> bool,
    ) -> Vec<AccountId> {
        let due =
            self.schedule.due(now).copied().filter(|account| !is_running(*account) && !self.taken.contains(account));
        let next: Vec<_> = due.take(room).collect();
        for &account in &next {
            // Work that fails without changing the record goes to the end of the queue.
            self.schedule.set(account, Some(now));
            self.taken.insert(account);
        }
        next
    }
}

/// Starts the backups of new accounts, and drills.
pub(super) struct Upkeep {
    accounts: Tracker,
    scopes: Vec<BackupScope>,
    backups: Tracker,
}

impl Default for Upkeep {
    fn default() -> Self {
        Self {
            accounts: Tracker::new(keys::ACCOUNTS, ""),
            scopes: Vec::new(),
            backups: Tracker::new(keys::META, keys::BACKUPS),
        }
    }
}

impl Upkeep {
    pub(super) async fn run(&mut self, cx: &Context) -> Result<(), BackupError> {
        tokio::time::sleep(DUE_LOOK).await;
        let plan = read::backups::plan(&cx.directory.local_view())?;
        let new = self.new_accounts(&cx.directory, &plan.scopes)?;
        plan::start(cx, &new).await.inspect_err(|_| self.accounts.reset())?;
        let Some(account) = self.next_drill(cx, plan)? else { return Ok(()) };
        let wanted =
            BeginBackupRestore { at: None, what: Restored::Drill { to: None }, skip_damaged: false, keep_locks: false };
        if let Err(failure) = plan::begin(cx, account, wanted).await {
            propose(cx, BackupCommand::RefuseDrill { why: format!("account {account}: {}", failure.message()) })
                .await?;
        }
        Ok(())
    }

    /// The accounts that have entered one of the scopes, and have no backups yet.
    pub(super) fn new_accounts(
        &mut self,
        directory: &Directory,
        scopes: &[BackupScope],
    ) -> Result<Vec<AccountId>, StoreError> {
        if std::mem::replace(&mut self.scopes, scopes.to_vec()) != scopes {
            self.accounts.reset();
        }
        if scopes.is_empty() {
            return Ok(Vec::new());
        }
        let view = directory.local_view();
        let mut new = Vec::new();
        let mut is_any_stopping = false;
        self.accounts.update(directory, |change| {
            let Change::Row { key, value: Some(value) } = change else { return Ok(()) };
            let id = read::account_key(key)?;
            let account: Account = format::decode(value)?;
            let is_wanted =
                scopes.contains(&BackupScope::All) || scopes.contains(&BackupScope::Cell(account.cell.clone()));
            if is_wanted && cannot_move(&account).is_none() {
                match backups::read::backup(&view, id)? {
                    None => new.push(id),
                    Some(record) => is_any_stopping |= record.is_stopped,
                }
            }
            Ok(())
        })?;
        if is_any_stopping {
            // The backup record is about to be deleted without a change to its account.
            self.accounts.reset();
        }
        Ok(new)
    }

    /// Selects a random account if a drill is due.
    fn next_drill(&mut self, cx: &Context, plan: BackupPlan) -> Result<Option<AccountId>, StoreError> {
        let restoring = read::backups::all_restoring(&cx.directory.local_view())?;
        let is_drilling = restoring.iter().any(|(_, record)| matches!(record.restore.what, Restored::Drill { .. }));
        let Some(target) = plan.target.filter(|target| target.drill_days > 0 && !is_drilling) else { return Ok(None) };
        let pause =
            |failed: &Option<String>| if failed.is_some() { DRILL_RETRY_PAUSE } else { days(target.drill_days) };
        let is_early = plan.last_drill.is_some_and(|(at, failed)| cx.env.clock.wall() < at.plus(pause(&failed)));
        if is_early || !self.backups.take_changed(&cx.directory) {
            return Ok(None);
        }
        let mut all = backups::read::all(&cx.directory.local_view()).inspect_err(|_| self.backups.reset())?;
        all.retain(|(_, record)| record.backup.last.as_ref().is_some_and(|last| last.at >= plan.since));
        if all.is_empty() {
            return Ok(None);
        }
        // Only a search that found nothing waits for a change.
        self.backups.reset();
        Ok(Some(all[usize::try_from(cx.env.rng.below(all.len() as u64)).unwrap_or(0)].0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use http::Method;

    async fn create(world: &World, name: &str) -> AccountId {
        let body =
            serde_json::from_str(&format!(r#"{{"name": "{name}", "email": "{name}@example.com"}}"#)).expect("JSON");
        let (_, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
        created["account_id"].as_str().and_then(|id| id.parse().ok()).expect("an id")
    }

    #[tokio::test]
    async fn accounts_are_read_again_only_when_they_or_the_scopes_change() {
        let world = World::start().await;
        let mut upkeep = Upkeep::default();
        let mut new = |scope| upkeep.new_accounts(&world.cx.directory, &[scope]).expect("readable");
        let first = create(&world, "ada").await;
        assert_eq!(new(BackupScope::Cell("c2".parse().expect("a label"))), []);
        assert_eq!(new(BackupScope::All), [first]);
        let second = create(&world, "bob").await;
        assert_eq!(new(BackupScope::All), [second]);
    }

    #[tokio::test]
    async fn a_backup_is_taken_once_a_round_while_its_record_is_due() {
        let world = World::start().await;
        let mut due = DueBackups::default();
        let account = create(&world, "ada").await;
        let now = world.cx.env.clock.wall().plus(DUE_LOOK);
        let take = |due: &mut DueBackups, now| {
            due.update(&world.cx.directory, Timestamp(0)).expect("readable");
            due.take(now, 2, |_| false)
        };
        assert_eq!(take(&mut due, now), []);
        world.propose(BackupCommand::StartBackups { accounts: vec![account] }).await;
        assert_eq!([take(&mut due, now), take(&mut due, now)], [vec![account], vec![]]);
        due.begin_round();
        assert_eq!(take(&mut due, now), [account]);

        let record = backups::read::backup(&world.cx.directory.local_view(), account).expect("readable");
        let seen = record.expect("started").backup.due;
        let next = now.plus(days(1));
        world.propose(BackupCommand::NoteBackup { account, seen, ended: Err("why".into()), next }).await;
        due.begin_round();
        assert_eq!([take(&mut due, now), take(&mut due, next)], [vec![], vec![account]]);
    }
}
