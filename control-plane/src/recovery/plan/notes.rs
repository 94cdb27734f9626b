//! Recovery notes: fleet configuration that the control plane stores in every cell, so that a recovery can read it back.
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
            gone::{Rescue, ReservedName},
            rollout::{BuildRollout, RolloutState},
        },
        rules::cell,
    },
    limits::{
        NOTED_ACCOUNTS_MAX, NOTED_CELLS_MAX, NOTED_NAMES_MAX, NOTED_PROCESSES_MAX, NOTED_WRITE_OFFS_MAX,
        backups::ACCOUNTS_PER_COMMAND,
    },
    recovery::{
        apply::configuration,
        command::{NotedSetting, NotedWriteOff, RestoreConfiguration},
        rules::residence::Report,
    },
    settings::{self, record::SettingRecord},
    transfers::backups::{self, command::BackupCommand},
};
use bulkhead_api::{BackupScope, BackupTarget, CellState, RestoreOutcome, Restored, Target};
use bulkhead_model::{
    AccountId, CellId, Timestamp,
    restrictions::Restrictions,
    settings::{SettingValue, UNDO_DAYS, Value},
};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Stored as JSON. Fields may be added. [`backups::plan::target::current`] reads the target too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    /// When the notes were sent. A cell that was down has older ones.
    pub at: Timestamp,
    /// The cells that are in service.
    cells: Vec<CellId>,
    backup_target: Option<BackupTarget>,
    /// When the target or one of its options was last set.
    backup_target_since: Timestamp,
    backups_stopped_at: Timestamp,
    backup_scopes: Vec<BackupScope>,
    /// The first accounts that are backed up. A cell knows that of its own accounts only after their first backup there.
    backed_up: Vec<AccountId>,
    /// Whether no other account is backed up.
    lists_all_backed_up: bool,
    /// The revoked tokens and sessions of operators.
    restrictions: Restrictions,
    settings: Vec<NotedSetting>,
    reserved_names: Vec<(String, AccountId)>,
    /// The last rollout that is no longer under way.
    rollout: Option<BuildRollout>,
    written_off: Vec<NotedWriteOff>,
}

impl Notes {
    /// The notes about the directory, without a time.
    pub fn of(view: &dyn Reader, cells: &BTreeMap<CellId, Cell>, previous: &Self) -> Result<Self, StoreError> {
        let in_service = cells.iter().filter(|(_, record)| cell::is_routed(&record.state));
        let plan = read::backups::plan(view)?;
        let noted = |(name, record): (String, SettingRecord)| NotedSetting {
            name,
            version: record.version,
            values: record.said,
        };
        let rollout = match read::rollout(view)? {
            Some(rollout) if rollout.state == RolloutState::Finished && rollout.before.len() > NOTED_PROCESSES_MAX => {
                Some(BuildRollout { before: BTreeMap::new(), reached: Vec::new(), ..rollout })
            }
            Some(rollout) if rollout.is_under_way() || rollout.before.len() > NOTED_PROCESSES_MAX => {
                previous.rollout.clone()
            }
            rollout => rollout,
        };
        let backs_up_all = plan.scopes.contains(&BackupScope::All);
        let scheduled = if backs_up_all { Vec::new() } else { backups::read::first(view, NOTED_ACCOUNTS_MAX)? };
        Ok(Self {
            reserved_names: reserved_names(view)?,
            written_off: write_offs(view, cells)?,
            at: Timestamp::default(),
            cells: in_service.map(|(id, _)| id.clone()).take(NOTED_CELLS_MAX).collect(),
            lists_all_backed_up: !backs_up_all && scheduled.len() < NOTED_ACCOUNTS_MAX,
            backed_up: scheduled.into_iter().filter(|(_, record)| !record.is_stopped).map(|(id, _)| id).collect(),
            backup_target: plan.target,
            backup_target_since: read::backups::target_changed(view)?,
            backups_stopped_at: read::backups::last_stop(view)?,
            backup_scopes: plan.scopes.into_iter().take(NOTED_CELLS_MAX).collect(),
            restrictions: read::restrictions(view, None)?,
            settings: settings::read::settings(view)?.into_iter().map(noted).collect(),
            rollout,
        })
    }

    /// The only part that a directory on hold may send, because the cells can have a newer configuration.
    pub fn of_restrictions(view: &dyn Reader) -> Result<Self, StoreError> {
        Ok(Self { restrictions: read::restrictions(view, None)?, ..Self::default() })
    }

    /// Adds the restrictions of these notes to the text that a cell has stored.
    pub fn add_restrictions_to(&self, stored: Option<&str>) -> serde_json::Result<String> {
        let mut notes: Self = stored.map(serde_json::from_str).transpose()?.unwrap_or_default();
        notes.restrictions = notes.restrictions.merge(&self.restrictions);
        Ok(notes.text(notes.at))
    }

    fn has_partial_backup_list(&self) -> bool {
        !self.lists_all_backed_up && !self.backed_up.is_empty()
    }

    /// The text that is stored in a cell at time `at`.
    pub fn text(&self, at: Timestamp) -> String {
        serde_json::to_string(&Self { at, ..self.clone() }).expect("plain data with string keys")
    }
}

/// The latest write-offs that have removed all of their accounts.
fn write_offs(view: &dyn Reader, cells: &BTreeMap<CellId, Cell>) -> Result<Vec<NotedWriteOff>, StoreError> {
    let mut all = Vec::new();
    for (id, mut record) in read::written_off_cells(view)? {
        // The progress changes too often to be sent to every cell.
        if record.rescue != Rescue::Ended {
            record.rescue = Rescue::Waiting;
        }
        let cell =
            cells.get(&id).filter(|cell| matches!(cell.state, CellState::Dismantling { .. } | CellState::Retired));
        all.extend(cell.map(|cell| NotedWriteOff { id, cell: cell.clone(), record }));
    }

    all.sort_by_key(|one| Reverse(one.cell.since));
    all.truncate(NOTED_WRITE_OFFS_MAX);
    Ok(all)
}

/// The first names of lost buckets that have not come back.
fn reserved_names(view: &dyn Reader) -> Result<Vec<(String, AccountId)>, StoreError> {
    let mut names = Vec::new();
    for (name, ReservedName(account)) in
        read::within(view, keys::RESERVED_NAMES, |name| read::text_id::<String>("a bucket", name))?
    {
        if names.len() < NOTED_NAMES_MAX && read::bucket(view, &name)?.is_none() {
            names.push((name, account));
        }
    }
    Ok(names)
}

fn all(reports: &BTreeMap<CellId, Report>) -> impl Iterator<Item = Notes> {
    let parse = |(cell, report): (&CellId, &Report)| {
        let parsed = serde_json::from_str::<Notes>(report.configuration.notes.as_ref()?);
        parsed.inspect_err(|error| tracing::warn!(%cell, %error, "cannot parse the cell's recovery notes")).ok()
    };
    reports.iter().filter_map(parse)
}

fn newest(reports: &BTreeMap<CellId, Report>) -> Notes {
    all(reports).max_by_key(|notes| notes.at).unwrap_or_default()
}

/// The revocations of tokens and sessions that only cells remember.
fn revocations(view: &dyn Reader, reports: &BTreeMap<CellId, Report>) -> Result<Restrictions, StoreError> {
    let noted = all(reports).fold(Restrictions::default(), |sum, notes| sum.merge(&notes.restrictions));
    Ok(noted.newer_than(&read::restrictions(view, None)?))
}

/// The commands that add the fleet's restrictions and configuration that only cells remember.
pub fn forgotten(view: &dyn Reader, reports: &BTreeMap<CellId, Report>) -> Result<Vec<Proposal>, StoreError> {
    let restrictions = revocations(view, reports)?;
    let merge =
        (!restrictions.is_empty()).then_some(MergeRestrictions { account: None, restrictions, needs_delivery: false });

    let Notes { at, settings, reserved_names, rollout, written_off, .. } = newest(reports);
    let restore = configuration::newer(
        view,
        RestoreConfiguration { noted_at: at, settings, reserved_names, rollout, written_off },
    )?;
    Ok(merge.map(Proposal::from).into_iter().chain(restore.map(Proposal::from)).collect())
}

/// The cells that were last in service.
pub fn cells(reports: &BTreeMap<CellId, Report>) -> Vec<CellId> {
    newest(reports).cells
}

/// Whether the backup target was set after the directory's data were written.
pub fn have_later_target(view: &dyn Reader, reports: &BTreeMap<CellId, Report>) -> Result<bool, StoreError> {
    let notes = newest(reports);
    let plan = read::backups::plan(view)?;
    let is_other = |noted: BackupTarget| plan.target.is_none_or(|known| known != noted);
    Ok(read::backups::target_changed(view)? < notes.backup_target_since && notes.backup_target.is_some_and(is_other))
}

/// The commands that end a recovery. They set the undo days and the backups again, and cancel restores that may have ended since the snapshot was taken.
pub fn reapply(view: &dyn Reader, reports: &BTreeMap<CellId, Report>) -> Result<Vec<Proposal>, StoreError> {
    let notes = newest(reports);
    let plan = read::backups::plan(view)?;
    let is_later = plan.target.is_none() || read::backups::target_changed(view)? < notes.backup_target_since;
    let mut backups = later_stops(view, &notes)?;
    let target = notes.backup_target.filter(|_| is_later);
    if target.is_some() || plan.target.is_some() {
        backups.extend(
            notes.backup_scopes.into_iter().map(|scope| BackupCommand::SetBackupScope { scope, is_wanted: true }),
        );
    }
    let mut accounts = Vec::new();
    let followed = reports.values().flat_map(|report| &report.configuration.backed_up);
    for id in BTreeSet::from_iter(followed.chain(&notes.backed_up)) {
        let is_lacking = read::account(view, *id)?.is_some() && backups::read::backup(view, *id)?.is_none();
        accounts.extend((is_lacking && (target.is_some() || plan.target.is_some())).then_some(*id));
    }
    backups.extend(
        accounts.chunks(ACCOUNTS_PER_COMMAND).map(|some| BackupCommand::StartBackups { accounts: some.to_vec() }),
    );
    // The target comes last, so that an interrupted recovery repeats the rest.
    backups.extend(target.map(BackupCommand::SetBackupTarget));
    for (account, RestoreRecord { restore, .. }) in read::backups::all_restoring(view)? {
        // Repeating it would overwrite newer objects, or bring back an account that was deleted afterwards.
        let is_harmful = matches!(restore.what, Restored::Objects { .. }) || read::account(view, account)?.is_none();
        if is_harmful && restore.outcome.failed.is_none() {
            let failed =
                Some("cancelled by a recovery of the directory; start the restore again if you still need it".into());
            let outcome = RestoreOutcome { failed, ..restore.outcome };
            backups.push(BackupCommand::NoteRestore { account, began: restore.began, outcome, ends: false });
        }
    }
    let undo_days = undo_days(&settings::read::setting(view, UNDO_DAYS.name)?.unwrap_or_default(), reports);
    Ok(backups.into_iter().map(Proposal::from).chain(undo_days.into_iter().map(Proposal::from)).collect())
}

/// Describes the operators' decisions that the directory has missed, and that the recovery cannot repeat.
pub fn conflicts(view: &dyn Reader, reports: &BTreeMap<CellId, Report>) -> Result<Vec<String>, StoreError> {
    let notes = newest(reports);
    let mut conflicts = Vec::new();
    for NotedWriteOff { id, .. } in &notes.written_off {
        if read::cell(view, id)?.is_some_and(|record| cell::is_routed(&record.state)) {
            conflicts.push(format!(
                "cell {id} was written off, but the recovered directory has it in service. If the cell is down, write \
                 it off again. Otherwise it serves the accounts that no other cell has; drain it if it is unreliable"
            ));
        }
    }

    if notes.has_partial_backup_list() {
        conflicts.push(format!(
            "the cells remember the backup schedules of only {NOTED_ACCOUNTS_MAX} accounts. Check `bulkhead backup \
             list`, and repeat any `backup start` or `backup stop` that is missing"
        ));
    }
    Ok(conflicts)
}

/// The commands that repeat the stops of backups which the directory has missed.
fn later_stops(view: &dyn Reader, notes: &Notes) -> Result<Vec<BackupCommand>, StoreError> {
    // A directory that went back unnoticed may have started backups again.
    if read::backups::last_stop(view)?.max(read::backups::last_start(view)?) >= notes.backups_stopped_at {
        return Ok(Vec::new());
    }

    let mut commands = Vec::new();
    for scope in read::backups::plan(view)?.scopes {
        if notes.backup_scopes.len() < NOTED_CELLS_MAX && !notes.backup_scopes.contains(&scope) {
            commands.push(BackupCommand::SetBackupScope { scope, is_wanted: false });
        }
    }

    if notes.lists_all_backed_up {
        let listed = BTreeSet::from_iter(&notes.backed_up);
        let all = backups::read::all(view)?.into_iter().map(|(account, _)| account);
        let stopped: Vec<_> = all.filter(|account| !listed.contains(account)).collect();
        let stop = |some: &[AccountId]| BackupCommand::StopBackups { accounts: some.to_vec() };
        commands.extend(stopped.chunks(ACCOUNTS_PER_COMMAND).map(stop));
    }
    Ok(commands)
}

/// Raises `cell.undo-days` so that no cell gets fewer days than it has now.
fn undo_days(record: &SettingRecord, reports: &BTreeMap<CellId, Report>) -> Vec<Command> {
    let said = &record.said;
    let mut raised = BTreeMap::<Option<&CellId>, u64>::new();
    for (cell, report) in reports {
        let days = u64::from(report.configuration.undo_days);
        let value = settings::rules::of_cell(said, None, cell);
        if days > 0 && !matches!(value, Some(SettingValue { value: Value::Number(known), .. }) if known >= days) {
            let has_own = said.cells.contains_key(cell) || said.waves.contains_key(cell);
            let most = raised.entry(has_own.then_some(cell)).or_default();
            *most = days.max(*most);
        }
    }
    let change = |(cell, days): (Option<&CellId>, u64)| {
        let target = cell.cloned().map_or(Target::Fleet, Target::Cell);
        let to = SettingValue::everyone(Value::Number(days));
        Command::SetSetting(SetSetting {
            setting: UNDO_DAYS.name.into(),
            target,
            to: Some(to),
            expected: None,
            bake_seconds: 0,
        })
    };
    // No other change is accepted during a rollout.
    let why = Some("raised during a directory recovery to match the cells' undo log retention".into());
    let stop = Command::RollBackSetting { setting: UNDO_DAYS.name.into(), expected: None, why };
    let stop = (record.rollout.is_some() && !raised.is_empty()).then_some(stop);
    stop.into_iter().chain(raised.into_iter().map(change)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::{Fleet, account};

    #[test]
    fn recovery_reports_that_the_notes_lack_some_backup_schedules() {
        for (count, expected) in [(1, 0), (NOTED_ACCOUNTS_MAX as u64 + 1, 1)] {
            let mut fleet = Fleet::with_cells(&["c1"], 10);
            fleet.ok(BackupCommand::StartBackups { accounts: (1..=count).map(account).collect() });
            let notes = Notes::of(&fleet.store, &BTreeMap::new(), &Notes::default()).expect("readable");
            let mut report = Report::default();
            report.configuration.notes = Some(notes.text(Timestamp(1)));
            let reports = BTreeMap::from([("c1".parse().expect("a label"), report)]);

            assert_eq!(conflicts(&fleet.store, &reports).expect("readable").len(), expected, "{count} accounts");
        }
    }

    #[test]
    fn stop_is_repeated_only_if_no_backups_were_started_after_it() {
        let notes = Notes { backups_stopped_at: Timestamp(20), lists_all_backed_up: true, ..Notes::default() };
        for (started_at, is_repeated) in [(10, true), (30, false)] {
            let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1);
            fleet.time = Timestamp(started_at);
            fleet.ok(BackupCommand::StartBackups { accounts: vec![account(1)] });

            let commands = later_stops(&fleet.store, &notes).expect("readable");

            assert_eq!(commands.len(), usize::from(is_repeated), "started at {started_at}");
        }
    }
}
