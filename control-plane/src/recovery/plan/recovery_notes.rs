//! Recovery notes: a copy of the fleet's configuration that the control plane stores in every cell, so that a recovery
//! of the directory can read it back.
//!
//! The notes contain no secrets. For the backup target (the storage to which backups are written), they hold only the
//! paths of its key and credentials files.

use crate::{
    accounts::command::MergeRestrictions,
    directory::{
        command::{Command, Proposal, SetSetting},
        keys, read,
        record::{
            Cell,
            backups::RestoreRecord,
            disaster_recovery::{ReservedBucketName, UnsentWritesState},
            rollout::{BuildRollout, RolloutState},
        },
        rules::cell,
    },
    limits::{
        RECOVERY_NOTES_ACCOUNTS_MAX, RECOVERY_NOTES_BUCKET_NAMES_MAX, RECOVERY_NOTES_CELLS_MAX,
        RECOVERY_NOTES_PROCESSES_MAX, RECOVERY_NOTES_WRITE_OFFS_MAX, backups::BACKUP_ACCOUNTS_PER_COMMAND,
    },
    recovery::{
        apply::configuration,
        command::{RestoreConfiguration, SavedSetting, SavedWriteOff},
        rules::ownership::OwnershipReport,
    },
    settings::{self, record::SettingRecord},
    transfers::backups::{self, command::BackupCommand},
};
use bulkhead_api::{BackupScope, BackupTarget, CellState, RestoreKind, RestoreOutcome, SettingTarget};
use bulkhead_model::{
    AccountId, CellId, Timestamp,
    restrictions::Restrictions,
    settings::{SettingValue, UNDO_DAYS, Value},
};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The recovery notes, stored as JSON. Later builds may add fields. Besides recoveries,
/// `transfers::backups::plan::target::current_target` reads the backup target from them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryNotes {
    /// When the notes were sent. A cell that was down has older notes.
    #[serde(rename = "at")]
    pub sent_at: Timestamp,
    /// The cells that are in service.
    #[serde(rename = "cells")]
    cells_in_service: Vec<CellId>,
    backup_target: Option<BackupTarget>,
    /// When the backup target or one of its options was last set.
    #[serde(rename = "backup_target_since")]
    backup_target_changed_at: Timestamp,
    backups_stopped_at: Timestamp,
    backup_scopes: Vec<BackupScope>,
    /// The accounts that are backed up, at most [`RECOVERY_NOTES_ACCOUNTS_MAX`]. They are listed here because a cell
    /// itself knows that an account is backed up only after the account's first backup in that cell.
    #[serde(rename = "backed_up")]
    backed_up_accounts: Vec<AccountId>,
    /// Whether `backed_up_accounts` is the complete list.
    #[serde(rename = "lists_all_backed_up")]
    is_backup_list_complete: bool,
    /// The revoked tokens and sessions of operators.
    restrictions: Restrictions,
    settings: Vec<SavedSetting>,
    #[serde(rename = "reserved_names")]
    reserved_bucket_names: Vec<(String, AccountId)>,
    /// The last rollout that has finished or been rolled back.
    rollout: Option<BuildRollout>,
    #[serde(rename = "written_off")]
    written_off_cells: Vec<SavedWriteOff>,
}

impl RecoveryNotes {
    /// Builds the notes from the directory, leaving `sent_at` unset. The rollout is taken from `previous` if the last
    /// one is still in progress or is too large to store.
    pub fn from_directory(
        view: &dyn StateReader,
        cells: &BTreeMap<CellId, Cell>,
        previous: &Self,
    ) -> Result<Self, StoreError> {
        let in_service = cells.iter().filter(|(_, record)| cell::is_routed(&record.state));
        let backup_config = read::backups::backup_config(view)?;
        let to_saved_setting = |(name, record): (String, SettingRecord)| SavedSetting {
            name,
            version: record.version,
            values: record.configured,
        };

        let rollout = match read::last_rollout(view)? {
            Some(rollout)
                if rollout.state == RolloutState::Finished
                    && rollout.initial_builds.len() > RECOVERY_NOTES_PROCESSES_MAX =>
            {
                Some(BuildRollout { initial_builds: BTreeMap::new(), updated_processes: Vec::new(), ..rollout })
            }
            Some(rollout)
                if rollout.is_in_progress() || rollout.initial_builds.len() > RECOVERY_NOTES_PROCESSES_MAX =>
            {
                previous.rollout.clone()
            }
            rollout => rollout,
        };

        let backs_up_all = backup_config.scopes.contains(&BackupScope::All);
        let backup_records =
            if backs_up_all { Vec::new() } else { backups::read::backups_up_to(view, RECOVERY_NOTES_ACCOUNTS_MAX)? };
        Ok(Self {
            reserved_bucket_names: reserved_bucket_names(view)?,
            written_off_cells: write_offs(view, cells)?,
            sent_at: Timestamp::default(),
            cells_in_service: in_service.map(|(id, _)| id.clone()).take(RECOVERY_NOTES_CELLS_MAX).collect(),
            is_backup_list_complete: !backs_up_all && backup_records.len() < RECOVERY_NOTES_ACCOUNTS_MAX,
            backed_up_accounts: backup_records
                .into_iter()
                .filter(|(_, record)| !record.is_stopped)
                .map(|(id, _)| id)
                .collect(),
            backup_target: backup_config.target,
            backup_target_changed_at: read::backups::target_changed_at(view)?,
            backups_stopped_at: read::backups::backups_last_disabled_at(view)?,
            backup_scopes: backup_config.scopes.into_iter().take(RECOVERY_NOTES_CELLS_MAX).collect(),
            restrictions: read::restrictions(view, None)?,
            settings: settings::read::settings(view)?.into_iter().map(to_saved_setting).collect(),
            rollout,
        })
    }

    /// Builds notes that contain only the restrictions. A directory on hold must not send anything else, because the
    /// cells can have a newer configuration.
    pub fn restrictions_only(view: &dyn StateReader) -> Result<Self, StoreError> {
        Ok(Self { restrictions: read::restrictions(view, None)?, ..Self::default() })
    }

    /// Adds the restrictions of these notes to the notes that a cell has stored, and returns the result. Both `stored`
    /// and the result are JSON.
    pub fn add_restrictions_to(&self, stored: Option<&str>) -> serde_json::Result<String> {
        let mut notes: Self = stored.map(serde_json::from_str).transpose()?.unwrap_or_default();
        notes.restrictions = notes.restrictions.merge(&self.restrictions);
        Ok(notes.to_json(notes.sent_at))
    }

    fn has_truncated_backup_list(&self) -> bool {
        !self.is_backup_list_complete && !self.backed_up_accounts.is_empty()
    }

    /// Returns the text to store in a cell, with the timestamp `sent_at`.
    pub fn to_json(&self, sent_at: Timestamp) -> String {
        serde_json::to_string(&Self { sent_at, ..self.clone() }).expect("the notes are serializable as JSON")
    }
}

/// The latest write-offs that have removed all of their accounts.
fn write_offs(view: &dyn StateReader, cells: &BTreeMap<CellId, Cell>) -> Result<Vec<SavedWriteOff>, StoreError> {
    let mut write_offs = Vec::new();
    for (id, mut record) in read::written_off_cells(view)? {
        // Record only whether the cell's unsent writes were discarded. The progress of saving them changes too often to
        // be sent to every cell.
        if record.unsent_writes_state != UnsentWritesState::Discarded {
            record.unsent_writes_state = UnsentWritesState::Waiting;
        }
        let cell =
            cells.get(&id).filter(|cell| matches!(cell.state, CellState::Dismantling { .. } | CellState::Retired));
        write_offs.extend(cell.map(|cell| SavedWriteOff { id, cell: cell.clone(), record }));
    }

    write_offs.sort_by_key(|write_off| Reverse(write_off.cell.state_entered_at));
    write_offs.truncate(RECOVERY_NOTES_WRITE_OFFS_MAX);
    Ok(write_offs)
}

/// Returns the reserved names of buckets that were lost in a write-off and have not been restored, at most
/// [`RECOVERY_NOTES_BUCKET_NAMES_MAX`].
fn reserved_bucket_names(view: &dyn StateReader) -> Result<Vec<(String, AccountId)>, StoreError> {
    let mut names = Vec::new();
    for (name, ReservedBucketName(account)) in
        read::scan_prefix(view, keys::RESERVED_NAME_PREFIX, |name| read::parse_text_id::<String>("a bucket", name))?
    {
        if names.len() < RECOVERY_NOTES_BUCKET_NAMES_MAX && read::bucket(view, &name)?.is_none() {
            names.push((name, account));
        }
    }

    Ok(names)
}

fn parse_notes(reports: &BTreeMap<CellId, OwnershipReport>) -> impl Iterator<Item = RecoveryNotes> {
    let parse = |(cell, report): (&CellId, &OwnershipReport)| {
        let parsed = serde_json::from_str::<RecoveryNotes>(report.configuration.recovery_notes_text.as_ref()?);
        parsed.inspect_err(|error| tracing::warn!(%cell, %error, "cannot parse the cell's recovery notes")).ok()
    };
    reports.iter().filter_map(parse)
}

fn newest_notes(reports: &BTreeMap<CellId, OwnershipReport>) -> RecoveryNotes {
    parse_notes(reports).max_by_key(|notes| notes.sent_at).unwrap_or_default()
}

/// Returns the revocations of tokens and sessions that are in the cells' notes but not in the directory.
fn missing_revocations(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
    expiry_time: Timestamp,
) -> Result<Restrictions, StoreError> {
    let saved_restrictions =
        parse_notes(reports).fold(Restrictions::default(), |merged, notes| merged.merge(&notes.restrictions));
    Ok(saved_restrictions.newer_than_at(&read::restrictions(view, None)?, Some(expiry_time)))
}

/// Returns the commands that add the restrictions and configuration that are in the cells' notes but not in the
/// directory.
pub fn commands_to_restore_configuration(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
    expiry_time: Timestamp,
) -> Result<Vec<Proposal>, StoreError> {
    let restrictions = missing_revocations(view, reports, expiry_time)?;
    let merge = (!restrictions.is_empty()).then_some(MergeRestrictions {
        account: None,
        restrictions,
        must_send_to_cell: false,
    });

    let RecoveryNotes { sent_at, settings, reserved_bucket_names, rollout, written_off_cells, .. } =
        newest_notes(reports);
    let restore = configuration::without_outdated_records(
        view,
        RestoreConfiguration { saved_at: sent_at, settings, reserved_bucket_names, rollout, written_off_cells },
    )?;
    Ok(merge.map(Proposal::from).into_iter().chain(restore.map(Proposal::from)).collect())
}

/// Returns the cells that were in service according to the newest notes.
pub fn cells_in_service(reports: &BTreeMap<CellId, OwnershipReport>) -> Vec<CellId> {
    newest_notes(reports).cells_in_service
}

/// Whether the cells know a backup target that was set later than the directory's.
pub fn has_newer_backup_target(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<bool, StoreError> {
    let notes = newest_notes(reports);
    let backup_config = read::backups::backup_config(view)?;
    let differs = |saved_target: BackupTarget| backup_config.target.is_none_or(|current| current != saved_target);
    Ok(read::backups::target_changed_at(view)? < notes.backup_target_changed_at
        && notes.backup_target.is_some_and(differs))
}

/// Returns the commands that finish a recovery. They bring back the undo log retention and the backup configuration.
/// They also cancel restores from backups that the directory shows as running, because those may have finished since
/// its snapshot was taken.
pub fn commands_to_finish_recovery(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<Vec<Proposal>, StoreError> {
    let notes = newest_notes(reports);
    let backup_config = read::backups::backup_config(view)?;
    let is_newer_target =
        backup_config.target.is_none() || read::backups::target_changed_at(view)? < notes.backup_target_changed_at;
    let mut backup_commands = missed_backup_stops(view, &notes)?;
    let target = notes.backup_target.filter(|_| is_newer_target);

    if target.is_some() || backup_config.target.is_some() {
        backup_commands.extend(
            notes.backup_scopes.into_iter().map(|scope| BackupCommand::SetBackupScope { scope, is_enabled: true }),
        );
    }

    let mut accounts = Vec::new();
    let backed_up_in_cells = reports.values().flat_map(|report| &report.configuration.backed_up_accounts);
    for id in BTreeSet::from_iter(backed_up_in_cells.chain(&notes.backed_up_accounts)) {
        let is_missing = read::account(view, *id)?.is_some() && backups::read::backup(view, *id)?.is_none();
        accounts.extend((is_missing && (target.is_some() || backup_config.target.is_some())).then_some(*id));
    }

    backup_commands.extend(
        accounts
            .chunks(BACKUP_ACCOUNTS_PER_COMMAND)
            .map(|batch| BackupCommand::StartBackups { accounts: batch.to_vec() }),
    );

    // The target is set last, so that an interrupted recovery repeats the other commands.
    backup_commands.extend(target.map(BackupCommand::SetBackupTarget));
    for (account, RestoreRecord { restore, .. }) in read::backups::running_restores(view)? {
        // Repeating the restore would overwrite newer objects, or bring back an account that was deleted afterwards.
        let is_unsafe_to_repeat =
            matches!(restore.kind, RestoreKind::Objects { .. }) || read::account(view, account)?.is_none();
        if is_unsafe_to_repeat && restore.outcome.failure_reason.is_none() {
            let failure_reason =
                Some("cancelled by a recovery of the directory; start the restore again if you still need it".into());
            let outcome = RestoreOutcome { failure_reason, ..restore.outcome };
            backup_commands.push(BackupCommand::RecordRestoreProgress {
                account,
                started_at: restore.started_at,
                outcome,
                is_final: false,
            });
        }
    }

    let setting_commands =
        undo_days_commands(&settings::read::setting(view, UNDO_DAYS.name)?.unwrap_or_default(), reports);
    Ok(backup_commands
        .into_iter()
        .map(Proposal::from)
        .chain(setting_commands.into_iter().map(Proposal::from))
        .collect())
}

/// Describes the operator actions that are missing from the directory and that the recovery cannot reapply
/// automatically.
pub fn describe_conflicts(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<Vec<String>, StoreError> {
    let notes = newest_notes(reports);
    let mut conflicts = Vec::new();
    for SavedWriteOff { id, .. } in &notes.written_off_cells {
        if read::cell(view, id)?.is_some_and(|record| cell::is_routed(&record.state)) {
            conflicts.push(format!(
                "cell {id} was written off, but the recovered directory has it in service. If the cell is down, write \
                 it off again. Otherwise it serves the accounts that no other cell has; drain it if it is unreliable"
            ));
        }
    }

    if notes.has_truncated_backup_list() {
        conflicts.push(format!(
            "the cells remember the backup schedules of only {RECOVERY_NOTES_ACCOUNTS_MAX} accounts. Check `bulkhead \
             backup list`, and repeat any `backup start` or `backup stop` that is missing"
        ));
    }
    Ok(conflicts)
}

/// Returns the commands that reapply each `backup stop` that happened after the directory's state was saved.
fn missed_backup_stops(view: &dyn StateReader, notes: &RecoveryNotes) -> Result<Vec<BackupCommand>, StoreError> {
    // Do nothing if the directory already records that `backup stop`, or a later `backup start`. An operator may have
    // started backups again before the rollback of the directory was detected.
    if read::backups::backups_last_disabled_at(view)?.max(read::backups::backups_last_enabled_at(view)?)
        >= notes.backups_stopped_at
    {
        return Ok(Vec::new());
    }

    let mut commands = Vec::new();
    for scope in read::backups::backup_config(view)?.scopes {
        if notes.backup_scopes.len() < RECOVERY_NOTES_CELLS_MAX && !notes.backup_scopes.contains(&scope) {
            commands.push(BackupCommand::SetBackupScope { scope, is_enabled: false });
        }
    }

    if notes.is_backup_list_complete {
        let backed_up_accounts = BTreeSet::from_iter(&notes.backed_up_accounts);
        let accounts_with_backup_record = backups::read::all_backups(view)?.into_iter().map(|(account, _)| account);
        let stopped_accounts: Vec<_> =
            accounts_with_backup_record.filter(|account| !backed_up_accounts.contains(account)).collect();
        let stop_command = |batch: &[AccountId]| BackupCommand::StopBackups { accounts: batch.to_vec() };
        commands.extend(stopped_accounts.chunks(BACKUP_ACCOUNTS_PER_COMMAND).map(stop_command));
    }
    Ok(commands)
}

/// Returns the commands that raise the setting `cell.undo-days`, so that no cell's undo log retention becomes shorter
/// than the one that the cell reports.
fn undo_days_commands(record: &SettingRecord, reports: &BTreeMap<CellId, OwnershipReport>) -> Vec<Command> {
    let values = &record.configured;
    let mut raised_days = BTreeMap::<Option<&CellId>, u64>::new();
    for (cell, report) in reports {
        let days = u64::from(report.configuration.undo_days);
        let value = settings::rules::value_for_cell(values, None, cell);
        if days > 0 && !matches!(value, Some(SettingValue { value: Value::Number(current), .. }) if current >= days) {
            let has_override = values.cell_overrides.contains_key(cell) || values.wave_overrides.contains_key(cell);
            let max_days = raised_days.entry(has_override.then_some(cell)).or_default();
            *max_days = days.max(*max_days);
        }
    }

    let set_command = |(cell, days): (Option<&CellId>, u64)| {
        let target = cell.cloned().map_or(SettingTarget::Fleet, SettingTarget::Cell);
        let to = SettingValue::for_all_accounts(Value::Number(days));
        Command::SetSetting(SetSetting {
            setting: UNDO_DAYS.name.into(),
            target,
            to: Some(to),
            expected_version: None,
            bake_seconds: 0,
        })
    };

    // Roll back any rollout of this setting first, because the setting cannot be changed while one is in progress.
    let reason = Some("raised during a directory recovery to match the cells' undo log retention".into());
    let roll_back = Command::RollBackSetting { setting: UNDO_DAYS.name.into(), expected_version: None, reason };
    let roll_back = (record.rollout.is_some() && !raised_days.is_empty()).then_some(roll_back);
    roll_back.into_iter().chain(raised_days.into_iter().map(set_command)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::{DirectoryFixture, account_id};

    #[test]
    fn recovery_reports_incomplete_backup_schedules_in_notes() {
        for (count, expected) in [(1, 0), (RECOVERY_NOTES_ACCOUNTS_MAX as u64 + 1, 1)] {
            let mut fixture = DirectoryFixture::with_cells(&["c1"], 10);
            fixture.apply_ok(BackupCommand::StartBackups { accounts: (1..=count).map(account_id).collect() });
            let notes = RecoveryNotes::from_directory(&fixture.store, &BTreeMap::new(), &RecoveryNotes::default())
                .expect("readable");
            let mut report = OwnershipReport::default();
            report.configuration.recovery_notes_text = Some(notes.to_json(Timestamp(1)));
            let reports = BTreeMap::from([("c1".parse().expect("a valid name"), report)]);

            assert_eq!(
                describe_conflicts(&fixture.store, &reports).expect("readable").len(),
                expected,
                "{count} accounts"
            );
        }
    }

    #[test]
    fn backup_stop_is_reapplied_only_if_no_backups_were_started_after_it() {
        let notes = RecoveryNotes {
            backups_stopped_at: Timestamp(20),
            is_backup_list_complete: true,
            ..RecoveryNotes::default()
        };
        for (started_at, is_reapplied) in [(10, true), (30, false)] {
            let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
            fixture.time = Timestamp(started_at);
            fixture.apply_ok(BackupCommand::StartBackups { accounts: vec![account_id(1)] });

            let commands = missed_backup_stops(&fixture.store, &notes).expect("readable");

            assert_eq!(commands.len(), usize::from(is_reapplied), "started at {started_at}");
        }
    }
}
