//! Recovery notes: fleet configuration that the control plane stores in every cell, so that a recovery can read it
//! back.
//!
//! The notes contain no secrets. For the backup target they hold only the paths of the key and credentials files.

use crate::{
    accounts::command::MergeRestrictions,
    directory::{
        command::{Command, Proposal, SetSetting},
        keys, read,
        record::{
            Cell,
            backups::RestoreRecord,
            deleted_or_lost::{ReservedBucketName, WriteRecoveryState},
            rollout::{BuildRollout, RolloutState},
        },
        rules::cell,
    },
    limits::{
        RECOVERY_NOTES_ACCOUNTS_MAX, RECOVERY_NOTES_CELLS_MAX, RECOVERY_NOTES_NAMES_MAX, RECOVERY_NOTES_PROCESSES_MAX,
        RECOVERY_NOTES_WRITE_OFFS_MAX, backups::ACCOUNTS_PER_COMMAND,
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

/// The recovery notes, stored as JSON. Fields may be added. [`backups::backup_plan::target::current_target`] also reads
/// the backup target from them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoveryNotes {
    /// When the notes were sent. A cell that was down has older notes.
    #[serde(rename = "at")]
    pub sent_at: Timestamp,
    /// The cells that are in service.
    cells: Vec<CellId>,
    backup_target: Option<BackupTarget>,
    /// When the target or one of its options was last set.
    backup_target_since: Timestamp,
    backups_stopped_at: Timestamp,
    backup_scopes: Vec<BackupScope>,
    /// The accounts that are backed up, up to a limit. They are listed here because a cell itself knows that an account
    /// is backed up only after the account's first backup in that cell.
    backed_up: Vec<AccountId>,
    /// Whether `backed_up` is the complete list.
    lists_all_backed_up: bool,
    /// The revoked tokens and sessions of operators.
    restrictions: Restrictions,
    settings: Vec<SavedSetting>,
    reserved_names: Vec<(String, AccountId)>,
    /// The last rollout that has finished or been rolled back.
    rollout: Option<BuildRollout>,
    written_off: Vec<SavedWriteOff>,
}

impl RecoveryNotes {
    /// Builds the notes from the directory, without a timestamp.
    pub fn from_directory(
        view: &dyn StateReader,
        cells: &BTreeMap<CellId, Cell>,
        previous: &Self,
    ) -> Result<Self, StoreError> {
        let in_service = cells.iter().filter(|(_, record)| cell::is_routed(&record.state));
        let plan = read::backups::backup_plan(view)?;
        let to_saved_setting = |(name, record): (String, SettingRecord)| SavedSetting {
            name,
            version: record.version,
            values: record.configured,
        };

        let rollout = match read::last_rollout(view)? {
            Some(rollout)
                if rollout.state == RolloutState::Finished
                    && rollout.builds_before.len() > RECOVERY_NOTES_PROCESSES_MAX =>
            {
                Some(BuildRollout { builds_before: BTreeMap::new(), updated_processes: Vec::new(), ..rollout })
            }
            Some(rollout) if rollout.is_in_progress() || rollout.builds_before.len() > RECOVERY_NOTES_PROCESSES_MAX => {
                previous.rollout.clone()
            }
            rollout => rollout,
        };

        let backs_up_all = plan.scopes.contains(&BackupScope::All);
        let scheduled =
            if backs_up_all { Vec::new() } else { backups::read::first_backups(view, RECOVERY_NOTES_ACCOUNTS_MAX)? };
        Ok(Self {
            reserved_names: reserved_names(view)?,
            written_off: write_offs(view, cells)?,
            sent_at: Timestamp::default(),
            cells: in_service.map(|(id, _)| id.clone()).take(RECOVERY_NOTES_CELLS_MAX).collect(),
            lists_all_backed_up: !backs_up_all && scheduled.len() < RECOVERY_NOTES_ACCOUNTS_MAX,
            backed_up: scheduled.into_iter().filter(|(_, record)| !record.is_stopped).map(|(id, _)| id).collect(),
            backup_target: plan.target,
            backup_target_since: read::backups::target_changed_at(view)?,
            backups_stopped_at: read::backups::last_stopped_at(view)?,
            backup_scopes: plan.scopes.into_iter().take(RECOVERY_NOTES_CELLS_MAX).collect(),
            restrictions: read::restrictions(view, None)?,
            settings: settings::read::settings(view)?.into_iter().map(to_saved_setting).collect(),
            rollout,
        })
    }

    /// Builds notes that contain only the restrictions. A directory on hold may send nothing else, because the cells
    /// can have a newer configuration.
    pub fn restrictions_only(view: &dyn StateReader) -> Result<Self, StoreError> {
        Ok(Self { restrictions: read::restrictions(view, None)?, ..Self::default() })
    }

    /// Adds the restrictions of these notes to the text that a cell has stored.
    pub fn add_restrictions_to(&self, stored: Option<&str>) -> serde_json::Result<String> {
        let mut notes: Self = stored.map(serde_json::from_str).transpose()?.unwrap_or_default();
        notes.restrictions = notes.restrictions.merge(&self.restrictions);
        Ok(notes.to_json(notes.sent_at))
    }

    fn has_partial_backup_list(&self) -> bool {
        !self.lists_all_backed_up && !self.backed_up.is_empty()
    }

    /// Returns the text to store in a cell, with the timestamp `sent_at`.
    pub fn to_json(&self, sent_at: Timestamp) -> String {
        serde_json::to_string(&Self { sent_at, ..self.clone() }).expect("plain data with string keys")
    }
}

/// The latest write-offs that have removed all of their accounts.
fn write_offs(view: &dyn StateReader, cells: &BTreeMap<CellId, Cell>) -> Result<Vec<SavedWriteOff>, StoreError> {
    let mut write_offs = Vec::new();
    for (id, mut record) in read::written_off_cells(view)? {
        // Record only whether the recovery of unsent writes has finished. Its progress changes too often to be sent to
        // every cell.
        if record.write_recovery != WriteRecoveryState::Discarded {
            record.write_recovery = WriteRecoveryState::Waiting;
        }
        let cell =
            cells.get(&id).filter(|cell| matches!(cell.state, CellState::Dismantling { .. } | CellState::Retired));
        write_offs.extend(cell.map(|cell| SavedWriteOff { id, cell: cell.clone(), record }));
    }

    write_offs.sort_by_key(|write_off| Reverse(write_off.cell.state_entered_at));
    write_offs.truncate(RECOVERY_NOTES_WRITE_OFFS_MAX);
    Ok(write_offs)
}

/// Returns the names of lost buckets that have not been restored, up to a limit.
fn reserved_names(view: &dyn StateReader) -> Result<Vec<(String, AccountId)>, StoreError> {
    let mut names = Vec::new();
    for (name, ReservedBucketName(account)) in
        read::scan_prefix(view, keys::RESERVED_NAMES, |name| read::parse_text_id::<String>("a bucket", name))?
    {
        if names.len() < RECOVERY_NOTES_NAMES_MAX && read::bucket(view, &name)?.is_none() {
            names.push((name, account));
        }
    }

    Ok(names)
}

fn parse_all(reports: &BTreeMap<CellId, OwnershipReport>) -> impl Iterator<Item = RecoveryNotes> {
    let parse = |(cell, report): (&CellId, &OwnershipReport)| {
        let parsed = serde_json::from_str::<RecoveryNotes>(report.configuration.fleet_config_text.as_ref()?);
        parsed.inspect_err(|error| tracing::warn!(%cell, %error, "cannot parse the cell's recovery notes")).ok()
    };
    reports.iter().filter_map(parse)
}

fn newest_notes(reports: &BTreeMap<CellId, OwnershipReport>) -> RecoveryNotes {
    parse_all(reports).max_by_key(|notes| notes.sent_at).unwrap_or_default()
}

/// Returns the revocations of tokens and sessions that are in the cells' notes but not in the directory.
fn revocations(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<Restrictions, StoreError> {
    let saved_restrictions =
        parse_all(reports).fold(Restrictions::default(), |merged, notes| merged.merge(&notes.restrictions));
    Ok(saved_restrictions.newer_than(&read::restrictions(view, None)?))
}

/// Returns the commands that add the restrictions and configuration that are in the cells' notes but not in the
/// directory.
pub fn restore_commands(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<Vec<Proposal>, StoreError> {
    let restrictions = revocations(view, reports)?;
    let merge =
        (!restrictions.is_empty()).then_some(MergeRestrictions { account: None, restrictions, needs_delivery: false });

    let RecoveryNotes { sent_at, settings, reserved_names, rollout, written_off, .. } = newest_notes(reports);
    let restore = configuration::without_outdated(
        view,
        RestoreConfiguration { saved_at: sent_at, settings, reserved_names, rollout, written_off_cells: written_off },
    )?;
    Ok(merge.map(Proposal::from).into_iter().chain(restore.map(Proposal::from)).collect())
}

/// The cells that were last in service.
pub fn cells_in_service(reports: &BTreeMap<CellId, OwnershipReport>) -> Vec<CellId> {
    newest_notes(reports).cells
}

/// Whether the cells know a backup target that was set later than the directory's.
pub fn has_newer_backup_target(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<bool, StoreError> {
    let notes = newest_notes(reports);
    let plan = read::backups::backup_plan(view)?;
    let differs = |saved_target: BackupTarget| plan.target.is_none_or(|current| current != saved_target);
    Ok(read::backups::target_changed_at(view)? < notes.backup_target_since && notes.backup_target.is_some_and(differs))
}

/// Returns the commands that finish a recovery. They restore the undo log retention and the backup configuration, and
/// cancel restores that may have finished since the snapshot was taken.
pub fn finishing_commands(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<Vec<Proposal>, StoreError> {
    let notes = newest_notes(reports);
    let plan = read::backups::backup_plan(view)?;
    let is_newer_target = plan.target.is_none() || read::backups::target_changed_at(view)? < notes.backup_target_since;
    let mut backup_commands = missed_backup_stops(view, &notes)?;
    let target = notes.backup_target.filter(|_| is_newer_target);

    if target.is_some() || plan.target.is_some() {
        backup_commands.extend(
            notes.backup_scopes.into_iter().map(|scope| BackupCommand::SetBackupScope { scope, is_enabled: true }),
        );
    }

    let mut accounts = Vec::new();
    let backed_up_in_cells = reports.values().flat_map(|report| &report.configuration.backed_up_accounts);
    for id in BTreeSet::from_iter(backed_up_in_cells.chain(&notes.backed_up)) {
        let is_missing = read::account(view, *id)?.is_some() && backups::read::backup(view, *id)?.is_none();
        accounts.extend((is_missing && (target.is_some() || plan.target.is_some())).then_some(*id));
    }

    backup_commands.extend(
        accounts.chunks(ACCOUNTS_PER_COMMAND).map(|batch| BackupCommand::StartBackups { accounts: batch.to_vec() }),
    );

    // The target is set last, so that an interrupted recovery repeats the other commands.
    backup_commands.extend(target.map(BackupCommand::SetBackupTarget));
    for (account, RestoreRecord { restore, .. }) in read::backups::running_restores(view)? {
        // Repeating the restore would overwrite newer objects, or bring back an account that was deleted afterwards.
        let is_harmful = matches!(restore.kind, RestoreKind::Objects { .. }) || read::account(view, account)?.is_none();
        if is_harmful && restore.outcome.failure_reason.is_none() {
            let failure_reason =
                Some("cancelled by a recovery of the directory; start the restore again if you still need it".into());
            let outcome = RestoreOutcome { failure_reason, ..restore.outcome };
            backup_commands.push(BackupCommand::NoteRestore {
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
pub fn conflicts(
    view: &dyn StateReader,
    reports: &BTreeMap<CellId, OwnershipReport>,
) -> Result<Vec<String>, StoreError> {
    let notes = newest_notes(reports);
    let mut conflicts = Vec::new();
    for SavedWriteOff { id, .. } in &notes.written_off {
        if read::cell(view, id)?.is_some_and(|record| cell::is_routed(&record.state)) {
            conflicts.push(format!(
                "cell {id} was written off, but the recovered directory has it in service. If the cell is down, write \
                 it off again. Otherwise it serves the accounts that no other cell has; drain it if it is unreliable"
            ));
        }
    }

    if notes.has_partial_backup_list() {
        conflicts.push(format!(
            "the cells remember the backup schedules of only {RECOVERY_NOTES_ACCOUNTS_MAX} accounts. Check `bulkhead \
             backup list`, and repeat any `backup start` or `backup stop` that is missing"
        ));
    }
    Ok(conflicts)
}

/// Returns the commands that reapply each `backup stop` that happened after the directory's state was saved.
fn missed_backup_stops(view: &dyn StateReader, notes: &RecoveryNotes) -> Result<Vec<BackupCommand>, StoreError> {
    // Do nothing if the directory already has the stop, or a later start. An operator may have started backups again
    // before the rollback of the directory was detected.
    if read::backups::last_stopped_at(view)?.max(read::backups::last_started_at(view)?) >= notes.backups_stopped_at {
        return Ok(Vec::new());
    }

    let mut commands = Vec::new();
    for scope in read::backups::backup_plan(view)?.scopes {
        if notes.backup_scopes.len() < RECOVERY_NOTES_CELLS_MAX && !notes.backup_scopes.contains(&scope) {
            commands.push(BackupCommand::SetBackupScope { scope, is_enabled: false });
        }
    }

    if notes.lists_all_backed_up {
        let backed_up_accounts = BTreeSet::from_iter(&notes.backed_up);
        let scheduled = backups::read::all_backups(view)?.into_iter().map(|(account, _)| account);
        let stopped_accounts: Vec<_> = scheduled.filter(|account| !backed_up_accounts.contains(account)).collect();
        let stop_command = |batch: &[AccountId]| BackupCommand::StopBackups { accounts: batch.to_vec() };
        commands.extend(stopped_accounts.chunks(ACCOUNTS_PER_COMMAND).map(stop_command));
    }
    Ok(commands)
}

/// Returns the commands that raise `cell.undo-days` so that no cell gets fewer days than it has now.
fn undo_days_commands(record: &SettingRecord, reports: &BTreeMap<CellId, OwnershipReport>) -> Vec<Command> {
    let values = &record.configured;
    let mut raised_days = BTreeMap::<Option<&CellId>, u64>::new();
    for (cell, report) in reports {
        let days = u64::from(report.configuration.undo_days);
        let value = settings::rules::value_for_cell(values, None, cell);
        if days > 0 && !matches!(value, Some(SettingValue { value: Value::Number(current), .. }) if current >= days) {
            let has_override = values.cells.contains_key(cell) || values.waves.contains_key(cell);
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
            let mut fleet = DirectoryFixture::with_cells(&["c1"], 10);
            fleet.apply_ok(BackupCommand::StartBackups { accounts: (1..=count).map(account_id).collect() });
            let notes = RecoveryNotes::from_directory(&fleet.store, &BTreeMap::new(), &RecoveryNotes::default())
                .expect("readable");
            let mut report = OwnershipReport::default();
            report.configuration.fleet_config_text = Some(notes.to_json(Timestamp(1)));
            let reports = BTreeMap::from([("c1".parse().expect("a label"), report)]);

            assert_eq!(conflicts(&fleet.store, &reports).expect("readable").len(), expected, "{count} accounts");
        }
    }

    #[test]
    fn stop_is_repeated_only_if_no_backups_were_started_after_it() {
        let notes =
            RecoveryNotes { backups_stopped_at: Timestamp(20), lists_all_backed_up: true, ..RecoveryNotes::default() };
        for (started_at, is_repeated) in [(10, true), (30, false)] {
            let mut fleet = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
            fleet.time = Timestamp(started_at);
            fleet.apply_ok(BackupCommand::StartBackups { accounts: vec![account_id(1)] });

            let commands = missed_backup_stops(&fleet.store, &notes).expect("readable");

            assert_eq!(commands.len(), usize::from(is_repeated), "started at {started_at}");
        }
    }
}
