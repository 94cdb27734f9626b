//! Finds the backups and drills (test restores) that are due. Reads only the directory records that have changed.

use crate::{
    context::Context,
    directory::{
        Directory,
        change_tracking::{ChangeTracker, TableChange, TimeOrderedMap},
        format, keys, read,
        record::{Account, backups::BackupConfig},
    },
    limits::backups::{DRILL_CANDIDATES, DRILL_RETRY_PAUSE},
    transfers::{
        backups::{self, command::BackupCommand, plan, record::BackupRecord},
        moves::rules::transfer_rejection_reason,
    },
};
use bulkhead_api::{BackupPoint, BackupRestoreRequest, BackupScope, RestoreKind};
use bulkhead_model::{AccountId, Timestamp, clock::is_far_ahead};
use bulkhead_raft_store::StoreError;
use bulkhead_worker::{
    backups::repository::{BackupError, days},
    limits::backups::DUE_CHECK_INTERVAL,
};
use std::{collections::BTreeSet, time::Duration};

/// Returns when the account's next backup is due. An account whose backups are stopped is due at once, so that the
/// controller deletes its backup record. So is one that was last backed up or scheduled by a clock that was ahead,
/// and one whose backup was requested.
pub(super) fn due_at(config: &BackupConfig, record: &BackupRecord, now: Timestamp) -> Timestamp {
    let BackupRecord { backup, is_stopped, .. } = record;
    let is_in_old_target =
        |last: &BackupPoint| last.at < config.target_set_at && !is_far_ahead(config.target_set_at, now);
    let must_repeat = backup.last_error.is_none()
        && backup.last_backup.as_ref().is_some_and(|last| is_in_old_target(last) || is_far_ahead(last.at, now));
    let is_beyond_interval = config.target.as_ref().is_some_and(|target| {
        is_far_ahead(backup.due_at, now.plus(Duration::from_hours(target.interval_hours.into())))
    });
    if *is_stopped || record.is_requested() || must_repeat || is_beyond_interval { Timestamp(0) } else { backup.due_at }
}

/// The backups of all accounts, by due time.
pub(super) struct DueBackups {
    backup_tracker: ChangeTracker,
    schedule: TimeOrderedMap<AccountId, Timestamp>,
    target_set_at: Timestamp,
    updated_at: Timestamp,
    /// The accounts whose backups have already been started in this scheduling round. They are skipped, so that an
    /// account that stays due does not keep the others waiting.
    started_this_round: BTreeSet<AccountId>,
}

impl Default for DueBackups {
    fn default() -> Self {
        let backup_tracker = ChangeTracker::new(keys::META, keys::BACKUP_PREFIX);
        Self {
            backup_tracker,
            schedule: TimeOrderedMap::default(),
            target_set_at: Timestamp(0),
            updated_at: Timestamp(0),
            started_this_round: BTreeSet::new(),
        }
    }
}

impl DueBackups {
    pub(super) fn update(
        &mut self,
        directory: &Directory,
        config: &BackupConfig,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let has_clock_gone_back = is_far_ahead(std::mem::replace(&mut self.updated_at, now), now);
        if std::mem::replace(&mut self.target_set_at, config.target_set_at) != config.target_set_at
            || has_clock_gone_back
        {
            self.backup_tracker.reset();
            self.start_round();
        }

        self.backup_tracker.visit_changes(directory, |change| {
            match change {
                TableChange::Reset => self.schedule = TimeOrderedMap::default(),
                TableChange::Row { key, value } => {
                    let record: Option<BackupRecord> = value.map(format::decode).transpose()?;
                    self.schedule
                        .set(read::parse_text_id("a backup", key)?, record.map(|record| due_at(config, &record, now)));
                }
            }

            Ok(())
        })
    }

    pub(super) fn start_round(&mut self) {
        self.started_this_round.clear();
    }

    /// Takes up to `limit` due accounts. An account stays due while its previous backup is running.
    pub(super) fn take_due(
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
            // Move the account behind the other due accounts, in case its backup fails without changing its backup
            // record.
            self.schedule.set(account, Some(now));
            self.started_this_round.insert(account);
        }

        accounts
    }
}

/// Enables backups for new accounts, and starts drills when they are due.
pub(super) struct BackupMaintenance {
    account_tracker: ChangeTracker,
    scopes: Vec<BackupScope>,
    backup_tracker: ChangeTracker,
}

impl Default for BackupMaintenance {
    fn default() -> Self {
        Self {
            account_tracker: ChangeTracker::new(keys::ACCOUNTS, ""),
            scopes: Vec::new(),
            backup_tracker: ChangeTracker::new(keys::META, keys::BACKUP_PREFIX),
        }
    }
}

impl BackupMaintenance {
    pub(super) async fn run(&mut self, cx: &Context) -> Result<(), BackupError> {
        tokio::time::sleep(DUE_CHECK_INTERVAL).await;
        let config = read::backups::backup_config(&cx.directory.local_view())?;
        let accounts_without_backup_record = self.accounts_without_backup_record(&cx.directory, &config.scopes)?;
        plan::start_backups(cx, &accounts_without_backup_record).await.inspect_err(|_| self.account_tracker.reset())?;

        let drill_cell = config.target.as_ref().and_then(|target| target.drill_cell.clone());
        let candidates = self.select_drill_candidates(cx, config)?;
        let Some(mut account) = candidates.first().map(|(account, _)| *account) else { return Ok(()) };
        for (candidate, backup_point) in &candidates {
            if plan::has_room_for_drill(cx, *candidate, backup_point, drill_cell.clone()).await {
                account = *candidate;
                break;
            }
        }

        let request = BackupRestoreRequest {
            at: None,
            kind: RestoreKind::Drill { to: None },
            skip_damaged: false,
            keep_locks: None,
        };

        if let Err(failure) = plan::start_restore(cx, account, request).await {
            cx.propose(BackupCommand::RecordDrillStartFailure {
                reason: format!("account {account}: {}", failure.message()),
            })
            .await?;
        }
        Ok(())
    }

    /// Returns the accounts that are now in one of `scopes` (the cells, or the whole fleet, for which backups are
    /// enabled), but have no backup record yet.
    pub(super) fn accounts_without_backup_record(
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
        let mut accounts_without_backup_record = Vec::new();
        let mut has_stopped_record = false;
        self.account_tracker.visit_changes(directory, |change| {
            let TableChange::Row { key, value: Some(value) } = change else { return Ok(()) };
            let id = read::decode_account_id(key)?;
            let account: Account = format::decode(value)?;
            let is_in_scope =
                scopes.contains(&BackupScope::All) || scopes.contains(&BackupScope::Cell(account.cell.clone()));

            if is_in_scope && transfer_rejection_reason(&account).is_none() {
                match backups::read::backup(&view, id)? {
                    None => accounts_without_backup_record.push(id),
                    Some(record) => has_stopped_record |= record.is_stopped,
                }
            }

            Ok(())
        })?;

        if has_stopped_record {
            // Rescan all accounts next time. The backup record of an account whose backups were stopped is about to be
            // deleted, and `account_tracker` would not notice that.
            self.account_tracker.reset();
        }

        Ok(accounts_without_backup_record)
    }

    /// If a drill is due, returns the latest backups of a few random accounts, followed by the smallest one.
    fn select_drill_candidates(
        &mut self,
        cx: &Context,
        config: BackupConfig,
    ) -> Result<Vec<(AccountId, BackupPoint)>, StoreError> {
        let running_restores = read::backups::running_restores(&cx.directory.local_view())?;
        let is_drill_running =
            running_restores.iter().any(|(_, record)| matches!(record.restore.kind, RestoreKind::Drill { .. }));
        let Some(target) = config.target.filter(|target| target.drill_interval_days > 0 && !is_drill_running) else {
            return Ok(Vec::new());
        };
        let drill_interval = |failure: &Option<String>| {
            if failure.is_some() { DRILL_RETRY_PAUSE } else { days(target.drill_interval_days) }
        };
        let is_before_next_drill = config.last_drill.is_some_and(|(last_drill_at, failure)| {
            let now = cx.env.clock.wall_time();
            now < last_drill_at.plus(drill_interval(&failure)) && !is_far_ahead(last_drill_at, now)
        });
        if is_before_next_drill || !self.backup_tracker.take_has_changed(&cx.directory) {
            return Ok(Vec::new());
        }

        let records =
            backups::read::all_backups(&cx.directory.local_view()).inspect_err(|_| self.backup_tracker.reset())?;
        let mut latest_backups: Vec<_> = records
            .into_iter()
            .filter_map(|(account, record)| Some((account, record.backup.last_backup?)))
            .filter(|(_, last)| last.at >= config.target_set_at)
            .collect();
        if latest_backups.is_empty() {
            return Ok(Vec::new());
        }

        // Reset the tracker, so that the backup records are read again when the next drill is due. The early return
        // above does not reset it, so that when no account has a backup, the records are not read again until one of
        // them changes.
        self.backup_tracker.reset();

        let mut candidates = Vec::new();
        while candidates.len() + 1 < DRILL_CANDIDATES && !latest_backups.is_empty() {
            let position = usize::try_from(cx.env.rng.below(latest_backups.len() as u64)).unwrap_or(0);
            candidates.push(latest_backups.swap_remove(position));
        }
        candidates.extend(latest_backups.into_iter().min_by_key(|(_, last)| last.bytes));
        Ok(candidates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ControlPlaneFixture;

    #[tokio::test]
    async fn accounts_are_read_again_only_when_they_or_the_scopes_change() {
        let fixture = ControlPlaneFixture::start().await;
        let mut maintenance = BackupMaintenance::default();
        let mut accounts_without_backup_record =
            |scope| maintenance.accounts_without_backup_record(&fixture.cx.directory, &[scope]).expect("readable");
        let first = fixture.create_account("ada").await;
        assert_eq!(accounts_without_backup_record(BackupScope::Cell("c2".parse().expect("a valid name"))), []);
        assert_eq!(accounts_without_backup_record(BackupScope::All), [first]);
        let second = fixture.create_account("bob").await;
        assert_eq!(accounts_without_backup_record(BackupScope::All), [second]);
    }

    #[tokio::test]
    async fn request_is_due_and_needs_its_own_backup_while_the_directory_is_ahead() {
        let fixture = ControlPlaneFixture::start().await;
        assert!(fixture.cx.directory.wait_for_gate(crate::upgrade::TIME_CORRECTION).await);
        let now = fixture.cx.env.clock.wall_time();
        fixture.advance_clock(Duration::from_hours(3));
        let account = fixture.create_account("ada").await;
        fixture.cx.env.clock.set_manual_time(now);

        let record =
            || backups::read::backup(&fixture.cx.directory.local_view(), account).expect("readable").expect("started");
        let mut due_times = Vec::new();
        for _ in 0..3 {
            fixture.propose(BackupCommand::StartBackups { accounts: vec![account] }).await;
            due_times.push(record().backup.due_at);
        }

        let cell = "c1".parse().expect("a valid name");
        let point = BackupPoint {
            at: now,
            chain: "1".into(),
            last_index_number: 0,
            cell,
            objects: 0,
            bytes: 0,
            written_bytes: 0,
        };
        let next_due_at = now.plus(days(1));
        for expected_due_at in due_times {
            assert_eq!(record().requests.completed, 0);
            assert!(due_at(&BackupConfig::default(), &record(), now) <= now);
            let result = Ok(point.clone());
            fixture.propose(BackupCommand::RecordBackupResult { account, expected_due_at, result, next_due_at }).await;
        }

        assert_eq!(record().requests.completed, 3);
        assert_eq!(due_at(&BackupConfig::default(), &record(), now), next_due_at);
    }

    #[tokio::test]
    async fn due_backup_is_started_once_per_round() {
        let fixture = ControlPlaneFixture::start().await;
        let mut due = DueBackups::default();
        let account = fixture.create_account("ada").await;
        let now = fixture.cx.env.clock.wall_time().plus(DUE_CHECK_INTERVAL);
        let take = |due: &mut DueBackups, now| {
            due.update(&fixture.cx.directory, &BackupConfig::default(), now).expect("readable");
            due.take_due(now, 2, |_| false)
        };

        assert_eq!(take(&mut due, now), []);
        fixture.propose(BackupCommand::StartBackups { accounts: vec![account] }).await;
        assert_eq!([take(&mut due, now), take(&mut due, now)], [vec![account], vec![]]);
        due.start_round();
        assert_eq!(take(&mut due, now), [account]);
        assert_eq!([take(&mut due, now.plus(days(1))), take(&mut due, now)], [vec![], vec![account]], "clock returned");

        let record = backups::read::backup(&fixture.cx.directory.local_view(), account).expect("readable");
        let expected_due_at = record.expect("started").backup.due_at;
        let next_due_at = now.plus(days(1));
        fixture
            .propose(BackupCommand::RecordBackupResult {
                account,
                expected_due_at,
                result: Err("why".into()),
                next_due_at,
            })
            .await;
        due.start_round();
        assert_eq!([take(&mut due, now), take(&mut due, next_due_at)], [vec![], vec![account]]);
    }
}
