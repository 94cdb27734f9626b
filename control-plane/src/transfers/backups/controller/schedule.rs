//! Finds the backups and drills (test restores) that are due. Reads only the records that have changed.

use crate::{
    context::Context,
    directory::{
        Directory,
        changes::{ChangeTracker, Schedule, TableChange},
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
        moves::rules::move_blocker,
    },
};
use bulkhead_api::{BackupRestoreRequest, BackupScope, RestoreKind};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_worker::{
    backups::archive::{BackupError, days},
    limits::backups::DUE_CHECK_INTERVAL,
};
use std::collections::BTreeSet;

/// Returns when a backup record next needs work. `target_set_at` is the time at which the backup target was set.
pub(super) fn due_at(target_set_at: Timestamp, BackupRecord { backup, is_stopped, .. }: &BackupRecord) -> Timestamp {
    let is_in_old_target =
        backup.last_error.is_none() && backup.last_point.as_ref().is_some_and(|last| last.at < target_set_at);
    if *is_stopped || is_in_old_target { Timestamp(0) } else { backup.due_at }
}

/// The backups of all accounts, by due time.
pub(super) struct DueBackups {
    backup_tracker: ChangeTracker,
    schedule: Schedule<AccountId, Timestamp>,
    target_set_at: Timestamp,
    /// Accounts that have already been started in this round. An account that stays due must not keep the others
    /// waiting.
    started_this_round: BTreeSet<AccountId>,
}

impl Default for DueBackups {
    fn default() -> Self {
        let backup_tracker = ChangeTracker::new(keys::META, keys::BACKUP_PREFIX);
        Self {
            backup_tracker,
            schedule: Schedule::default(),
            target_set_at: Timestamp(0),
            started_this_round: BTreeSet::new(),
        }
    }
}

impl DueBackups {
    pub(super) fn update(&mut self, directory: &Directory, target_set_at: Timestamp) -> Result<(), StoreError> {
        if std::mem::replace(&mut self.target_set_at, target_set_at) != target_set_at {
            self.backup_tracker.reset();
        }

        self.backup_tracker.visit_changes(directory, |change| {
            match change {
                TableChange::Reset => self.schedule = Schedule::default(),
                TableChange::Row { key, value } => {
                    let record: Option<BackupRecord> = value.map(format::decode).transpose()?;
                    self.schedule.set(
                        read::parse_text_id("a backup", key)?,
                        record.map(|record| due_at(target_set_at, &record)),
                    );
                }
            }

            Ok(())
        })
    }

    pub(super) fn start_round(&mut self) {
        self.started_this_round.clear();
    }

    /// Takes up to `limit` due accounts. An account stays due while its previous backup is running.
    pub(super) fn take(
        &mut self,
        now: Timestamp,
        limit: usize,
        is_running: impl Fn(AccountId) -> bool,
    ) -> Vec<AccountId> {
        let due = self
            .schedule
            .due_items(now)
            .copied()
            .filter(|account| !is_running(*account) && !self.started_this_round.contains(account));

        let accounts: Vec<_> = due.take(limit).collect();
        for &account in &accounts {
            // Move the account to the end of the queue, in case its backup fails without changing the record.
            self.schedule.set(account, Some(now));
            self.started_this_round.insert(account);
        }

        accounts
    }
}

/// Enables backups for new accounts, and starts drills when they are due.
pub(super) struct Maintenance {
    account_tracker: ChangeTracker,
    scopes: Vec<BackupScope>,
    backup_tracker: ChangeTracker,
}

impl Default for Maintenance {
    fn default() -> Self {
        Self {
            account_tracker: ChangeTracker::new(keys::ACCOUNTS, ""),
            scopes: Vec::new(),
            backup_tracker: ChangeTracker::new(keys::META, keys::BACKUP_PREFIX),
        }
    }
}

impl Maintenance {
    pub(super) async fn run(&mut self, cx: &Context) -> Result<(), BackupError> {
        tokio::time::sleep(DUE_CHECK_INTERVAL).await;
        let plan = read::backups::backup_plan(&cx.directory.local_view())?;
        let new_accounts = self.new_accounts(&cx.directory, &plan.scopes)?;
        plan::start_backups(cx, &new_accounts).await.inspect_err(|_| self.account_tracker.reset())?;

        let Some(account) = self.next_drill(cx, plan)? else { return Ok(()) };
        let request = BackupRestoreRequest {
            at: None,
            kind: RestoreKind::Drill { to: None },
            skip_damaged: false,
            keep_locks: false,
        };

        if let Err(failure) = plan::start_restore(cx, account, request).await {
            propose(cx, BackupCommand::RefuseDrill { reason: format!("account {account}: {}", failure.message()) })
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
            self.account_tracker.reset();
        }
        if scopes.is_empty() {
            return Ok(Vec::new());
        }

        let view = directory.local_view();
        let mut new_accounts = Vec::new();
        let mut is_any_stopping = false;
        self.account_tracker.visit_changes(directory, |change| {
            let TableChange::Row { key, value: Some(value) } = change else { return Ok(()) };
            let id = read::parse_account_key(key)?;
            let account: Account = format::decode(value)?;
            let is_in_scope =
                scopes.contains(&BackupScope::All) || scopes.contains(&BackupScope::Cell(account.cell.clone()));

            if is_in_scope && move_blocker(&account).is_none() {
                match backups::read::backup(&view, id)? {
                    None => new_accounts.push(id),
                    Some(record) => is_any_stopping |= record.is_stopped,
                }
            }

            Ok(())
        })?;

        if is_any_stopping {
            // Rescan all accounts next time. A stopped backup record is about to be deleted, and the account tracker
            // would not notice that.
            self.account_tracker.reset();
        }

        Ok(new_accounts)
    }

    /// Selects a random account if a drill is due.
    fn next_drill(&mut self, cx: &Context, plan: BackupPlan) -> Result<Option<AccountId>, StoreError> {
        let running_restores = read::backups::running_restores(&cx.directory.local_view())?;
        let is_drilling =
            running_restores.iter().any(|(_, record)| matches!(record.restore.kind, RestoreKind::Drill { .. }));
        let Some(target) = plan.target.filter(|target| target.drill_interval_days > 0 && !is_drilling) else {
            return Ok(None);
        };
        let pause = |failure: &Option<String>| {
            if failure.is_some() { DRILL_RETRY_PAUSE } else { days(target.drill_interval_days) }
        };
        let is_early = plan
            .last_drill
            .is_some_and(|(last_drill_at, failure)| cx.env.clock.wall_time() < last_drill_at.plus(pause(&failure)));
        if is_early || !self.backup_tracker.take_changed(&cx.directory) {
            return Ok(None);
        }

        let mut records =
            backups::read::all_backups(&cx.directory.local_view()).inspect_err(|_| self.backup_tracker.reset())?;
        records
            .retain(|(_, record)| record.backup.last_point.as_ref().is_some_and(|last| last.at >= plan.target_set_at));
        if records.is_empty() {
            return Ok(None);
        }

        // Reset the tracker so that the next due drill searches again. Only a search that found nothing waits for a
        // backup record to change.
        self.backup_tracker.reset();
        Ok(Some(records[usize::try_from(cx.env.rng.below(records.len() as u64)).unwrap_or(0)].0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ControlPlaneFixture;
    use http::Method;

    async fn create_account(world: &ControlPlaneFixture, name: &str) -> AccountId {
        let body =
            serde_json::from_str(&format!(r#"{{"name": "{name}", "email": "{name}@example.com"}}"#)).expect("JSON");
        let (_, response) = world.call_api(Method::POST, "/v1/accounts", Some(body)).await;
        response["account_id"].as_str().and_then(|id| id.parse().ok()).expect("an id")
    }

    #[tokio::test]
    async fn accounts_are_read_again_only_when_they_or_the_scopes_change() {
        let world = ControlPlaneFixture::start().await;
        let mut maintenance = Maintenance::default();
        let mut new_accounts = |scope| maintenance.new_accounts(&world.cx.directory, &[scope]).expect("readable");
        let first = create_account(&world, "ada").await;
        assert_eq!(new_accounts(BackupScope::Cell("c2".parse().expect("a label"))), []);
        assert_eq!(new_accounts(BackupScope::All), [first]);
        let second = create_account(&world, "bob").await;
        assert_eq!(new_accounts(BackupScope::All), [second]);
    }

    #[tokio::test]
    async fn due_backup_is_started_once_per_round() {
        let world = ControlPlaneFixture::start().await;
        let mut due = DueBackups::default();
        let account = create_account(&world, "ada").await;
        let now = world.cx.env.clock.wall_time().plus(DUE_CHECK_INTERVAL);
        let take = |due: &mut DueBackups, now| {
            due.update(&world.cx.directory, Timestamp(0)).expect("readable");
            due.take(now, 2, |_| false)
        };

        assert_eq!(take(&mut due, now), []);
        world.propose(BackupCommand::StartBackups { accounts: vec![account] }).await;
        assert_eq!([take(&mut due, now), take(&mut due, now)], [vec![account], vec![]]);
        due.start_round();
        assert_eq!(take(&mut due, now), [account]);

        let record = backups::read::backup(&world.cx.directory.local_view(), account).expect("readable");
        let expected_due = record.expect("started").backup.due_at;
        let next_due = now.plus(days(1));
        world.propose(BackupCommand::NoteBackup { account, expected_due, result: Err("why".into()), next_due }).await;
        due.start_round();
        assert_eq!([take(&mut due, now), take(&mut due, next_due)], [vec![], vec![account]]);
    }
}
