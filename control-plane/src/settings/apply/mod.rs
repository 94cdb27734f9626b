//! Applies commands that change the dynamic settings of routers and cells. A value is validated before it is proposed,
//! not here, because replicas of different builds know different settings but must apply a command identically.

#[cfg(test)]
mod tests;

use super::{record::SettingRecord, rules};
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection, SetSetting},
        keys, read,
        record::Cell,
        rules::cell,
    },
    limits::{SETTING_HISTORY_KEPT, SETTING_OVERRIDES_MAX},
};
use bulkhead_api::{PastValues, SettingRollout, SettingTarget, UpdatedCell};
use bulkhead_model::{CellId, settings::SettingValue, text};
use bulkhead_raft_store::StoreError;

/// Starts a rollout of a setting, or applies the change at once if the bake time (the observation period after each
/// wave) is 0.
pub fn set_setting(changes: &mut ChangeSet<'_>, change: SetSetting) -> ApplyResult {
    let SetSetting { setting, target, to, expected_version, bake_seconds } = change;
    let mut record = read_at_version(changes, &setting, expected_version)?;
    if let Some(SettingRollout { updated_cells, remaining, .. }) = &record.rollout {
        let updated_count = updated_cells.len() as u64;
        let total_count = (updated_cells.len() + remaining.len()) as u64;
        return Err(Rejection::SettingRolloutInProgress { setting, reached: updated_count, cells: total_count }.into());
    }

    let new_values = rules::values_after_change(record.configured.clone(), &target, to.as_ref());
    let target_count = (new_values.waves.len() + new_values.cells.len()) as u64;
    if target_count > SETTING_OVERRIDES_MAX {
        return Err(Rejection::TooManySettingOverrides { targets: target_count, max: SETTING_OVERRIDES_MAX }.into());
    }

    let remaining = rollout_cells(changes, &target, to.is_some())?;
    let since = changes.command_time();
    let author = changes.caller();
    if bake_seconds == 0 {
        record.note = format!("changed immediately by {author}");
        commit_value(changes, &mut record, &target, to.as_ref(), author);
    } else {
        record.note = format!("started by {author}");
        record.rollout = Some(SettingRollout {
            target,
            new_value: to,
            updated_cells: Vec::new(),
            remaining,
            bake_seconds,
            last_step_at: since,
            author,
        });
    }

    store_record(changes, &setting, record)
}

/// Returns the cells of a rollout, in order. Cells that are not running are omitted, because they do not read settings.
fn rollout_cells(changes: &ChangeSet<'_>, target: &SettingTarget, must_exist: bool) -> ApplyResult<Vec<CellId>> {
    let is_running = |record: &Cell| cell::should_run(&record.state) && !cell::is_being_stamped(&record.state);
    let listed_cells = match target {
        SettingTarget::Fleet => {
            let all_cells = read::cells(changes.view)?.into_iter();
            return Ok(all_cells.filter(|(_, record)| is_running(record)).map(|(id, _)| id).collect());
        }
        SettingTarget::Wave(wave) => wave.as_slice(),
        SettingTarget::Cell(cell) => std::slice::from_ref(cell),
    };

    let mut cells = Vec::new();
    for id in listed_cells {
        match read::cell(changes.view, id)? {
            None if must_exist => return Err(Rejection::NoSuchCell(id.clone()).into()),
            Some(record) if is_running(&record) && !cells.contains(id) => cells.push(id.clone()),
            // An unknown cell is accepted when a value is being removed, so that the value of a deleted cell can be
            // cleaned up.
            None | Some(_) => {}
        }
    }

    Ok(cells)
}

/// Records that the next cell has the new value. `ready_nodes: None` skips a cell that no longer exists.
pub fn apply_step(
    changes: &mut ChangeSet<'_>,
    setting: String,
    expected_version: u64,
    ready_nodes: Option<u64>,
) -> ApplyResult {
    let mut record = read_at_version(changes, &setting, Some(expected_version))?;
    let Some(rollout) = record.rollout.as_mut().filter(|rollout| !rollout.remaining.is_empty()) else {
        return Err(Rejection::NoRollout(setting).into());
    };
    let cell = rollout.remaining.remove(0);

    if let Some(ready_nodes) = ready_nodes {
        record.note = format!("applied to cell {cell}");
        rollout.updated_cells.push(UpdatedCell { cell, ready_nodes });
        rollout.last_step_at = changes.command_time();
    }

    store_record(changes, &setting, record)
}

/// Finishes a rollout that has reached every cell. Its value becomes the configured value of the target.
pub fn finish(changes: &mut ChangeSet<'_>, setting: String, expected_version: u64) -> ApplyResult {
    let mut record = read_at_version(changes, &setting, Some(expected_version))?;
    let Some(SettingRollout { target, new_value: to, updated_cells, author, .. }) =
        record.rollout.take_if(|rollout| rollout.remaining.is_empty())
    else {
        return Err(Rejection::NoRollout(setting).into());
    };

    record.note = format!("changed by {author}, rolled out to {}", text::format_count(updated_cells.len(), "cell"));
    commit_value(changes, &mut record, &target, to.as_ref(), author);
    store_record(changes, &setting, record)
}

/// Rolls back the current rollout, or else the last change.
pub fn roll_back(
    changes: &mut ChangeSet<'_>,
    setting: String,
    expected_version: Option<u64>,
    reason: Option<String>,
) -> ApplyResult {
    let mut record = read_at_version(changes, &setting, expected_version)?;
    if record.rollout.take().is_none() {
        let Some(previous) = record.history.pop() else { return Err(Rejection::NothingToRollBack(setting).into()) };
        record.configured = previous.values;
    }
    let reason = reason.map_or_else(|| format!("by {}", changes.caller()), |reason| format!("automatically: {reason}"));
    record.note = format!("rolled back {reason}");
    store_record(changes, &setting, record)
}

fn commit_value(
    changes: &ChangeSet<'_>,
    record: &mut SettingRecord,
    target: &SettingTarget,
    to: Option<&SettingValue>,
    author: String,
) {
    let new_values = rules::values_after_change(record.configured.clone(), target, to);
    let previous_values = std::mem::replace(&mut record.configured, new_values);
    record.history.push(PastValues { values: previous_values, replaced_at: changes.command_time(), author });
    let excess = record.history.len().saturating_sub(SETTING_HISTORY_KEPT);
    record.history.drain(..excess);
}

fn store_record(changes: &mut ChangeSet<'_>, setting: &str, mut record: SettingRecord) -> ApplyResult {
    record.version = changes.next_settings_version()?;
    changes.put_setting(setting, &record)?;
    Ok(CommandResult::SettingChanged { version: record.version })
}

/// Reads a setting, and rejects the command if the setting's version is not the expected one.
fn read_at_version(
    changes: &ChangeSet<'_>,
    setting: &str,
    expected_version: Option<u64>,
) -> ApplyResult<SettingRecord> {
    let record = super::read::setting(changes.view, setting)?.unwrap_or_default();
    if let Some(expected_version) = expected_version.filter(|&expected_version| expected_version != record.version) {
        return Err(Rejection::SettingVersionMismatch {
            setting: setting.to_owned(),
            expected: expected_version,
            version: record.version,
        }
        .into());
    }

    Ok(record)
}

impl ChangeSet<'_> {
    /// Stores a setting and writes an audit entry. The entry omits the history, which earlier entries already contain.
    pub(crate) fn put_setting(&mut self, name: &str, record: &SettingRecord) -> Result<(), StoreError> {
        let without_history = |record: SettingRecord| SettingRecord { history: Vec::new(), ..record };
        let before = super::read::setting(self.view, name)?.map(without_history);
        self.audit_change(format!("setting {name}"), before.as_ref(), Some(&without_history(record.clone())));
        self.put(keys::SETTINGS, name.into(), record);
        Ok(())
    }
}
