//! Applies commands that change the dynamic settings of routers and cells. A value is validated before it is proposed,
//! not here, because control plane nodes that run different builds know different settings but must apply a command
//! identically.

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
    let SetSetting { setting, target, to: new_value, expected_version, bake_seconds } = change;
    let mut record = read_and_check_version(changes, &setting, expected_version)?;
    if let Some(SettingRollout { updated_cells, remaining_cells, .. }) = &record.rollout {
        let updated_count = updated_cells.len() as u64;
        let total_count = (updated_cells.len() + remaining_cells.len()) as u64;
        return Err(Rejection::SettingRolloutInProgress {
            setting,
            updated_cells: updated_count,
            total_cells: total_count,
        }
        .into());
    }

    let new_values = rules::values_after_change(record.configured.clone(), &target, new_value.as_ref());
    let override_count = (new_values.wave_overrides.len() + new_values.cell_overrides.len()) as u64;
    if override_count > SETTING_OVERRIDES_MAX {
        return Err(Rejection::TooManySettingOverrides { overrides: override_count, max: SETTING_OVERRIDES_MAX }.into());
    }

    let remaining_cells = rollout_cells(changes, &target, new_value.is_some())?;
    let now = changes.command_time();
    let author = changes.caller();
    if bake_seconds == 0 {
        record.last_change_description = format!("changed immediately by {author}");
        set_configured_value(changes, &mut record, &target, new_value.as_ref(), author);
    } else {
        record.last_change_description = format!("started by {author}");
        record.rollout = Some(SettingRollout {
            target,
            new_value,
            updated_cells: Vec::new(),
            remaining_cells,
            bake_seconds,
            last_step_at: now,
            author,
        });
    }

    store_record(changes, &setting, record)
}

/// Returns the cells of a rollout, in order. Cells that are not running are omitted, because they do not read settings.
fn rollout_cells(
    changes: &ChangeSet<'_>,
    target: &SettingTarget,
    reject_unknown_cells: bool,
) -> ApplyResult<Vec<CellId>> {
    let is_running = |record: &Cell| cell::should_run(&record.state) && !cell::is_being_stamped(&record.state);
    let listed_cells = match target {
        SettingTarget::Fleet => {
            let all_cells = read::cells(changes.view)?.into_iter();
            return Ok(all_cells.filter(|(_, record)| is_running(record)).map(|(id, _)| id).collect());
        }
        SettingTarget::OrderedCells(wave) => wave.as_slice(),
        SettingTarget::Cell(cell) => std::slice::from_ref(cell),
    };

    let mut cells = Vec::new();
    for id in listed_cells {
        match read::cell(changes.view, id)? {
            None if reject_unknown_cells => return Err(Rejection::NoSuchCell(id.clone()).into()),
            Some(record) if is_running(&record) && !cells.contains(id) => cells.push(id.clone()),
            // An unknown cell is accepted when a value is being removed, so that the value of a deleted cell can be
            // cleaned up.
            None | Some(_) => {}
        }
    }

    Ok(cells)
}

/// Advances a rollout past its next cell. If `ready_nodes` is set, that cell has this many ready nodes and now gets the
/// new value. If it is `None`, the cell no longer runs and is skipped.
pub fn advance_rollout(
    changes: &mut ChangeSet<'_>,
    setting: String,
    expected_version: u64,
    ready_nodes: Option<u64>,
) -> ApplyResult {
    let mut record = read_and_check_version(changes, &setting, Some(expected_version))?;
    let Some(rollout) = record.rollout.as_mut().filter(|rollout| !rollout.remaining_cells.is_empty()) else {
        return Err(Rejection::NoRollout(setting).into());
    };
    let cell = rollout.remaining_cells.remove(0);

    if let Some(ready_nodes) = ready_nodes {
        record.last_change_description = format!("applied to cell {cell}");
        rollout.updated_cells.push(UpdatedCell { cell, ready_nodes });
        rollout.last_step_at = changes.command_time();
    }

    store_record(changes, &setting, record)
}

/// Finishes a rollout that has reached every cell. Its value becomes the configured value for its target (the fleet, a
/// wave or one cell).
pub fn finish_rollout(changes: &mut ChangeSet<'_>, setting: String, expected_version: u64) -> ApplyResult {
    let mut record = read_and_check_version(changes, &setting, Some(expected_version))?;
    let Some(SettingRollout { target, new_value, updated_cells, author, .. }) =
        record.rollout.take_if(|rollout| rollout.remaining_cells.is_empty())
    else {
        return Err(Rejection::NoRollout(setting).into());
    };

    record.last_change_description =
        format!("changed by {author}, rolled out to {}", text::format_count(updated_cells.len(), "cell"));
    set_configured_value(changes, &mut record, &target, new_value.as_ref(), author);
    store_record(changes, &setting, record)
}

/// Rolls back the current rollout, or else the last change.
pub fn roll_back(
    changes: &mut ChangeSet<'_>,
    setting: String,
    expected_version: Option<u64>,
    reason: Option<String>,
) -> ApplyResult {
    let mut record = read_and_check_version(changes, &setting, expected_version)?;
    if record.rollout.take().is_none() {
        let Some(previous) = record.history.pop() else { return Err(Rejection::NothingToRollBack(setting).into()) };
        record.configured = previous.values;
    }
    let reason = reason.map_or_else(|| format!("by {}", changes.caller()), |reason| format!("automatically: {reason}"));
    record.last_change_description = format!("rolled back {reason}");
    store_record(changes, &setting, record)
}

fn set_configured_value(
    changes: &ChangeSet<'_>,
    record: &mut SettingRecord,
    target: &SettingTarget,
    new_value: Option<&SettingValue>,
    author: String,
) {
    let new_values = rules::values_after_change(record.configured.clone(), target, new_value);
    let previous_values = std::mem::replace(&mut record.configured, new_values);
    record.history.push(PastValues { values: previous_values, replaced_at: changes.command_time(), author });
    let excess = record.history.len().saturating_sub(SETTING_HISTORY_KEPT);
    record.history.drain(..excess);
}

fn store_record(changes: &mut ChangeSet<'_>, setting: &str, mut record: SettingRecord) -> ApplyResult {
    record.version = changes.increment_settings_version()?;
    changes.put_setting(setting, &record)?;
    Ok(CommandResult::SettingChanged { version: record.version })
}

/// Reads a setting, and rejects the command if the setting's version is not the expected one.
fn read_and_check_version(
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
    /// Stores a setting and writes an audit entry. The entry omits the setting's previous values, which earlier audit
    /// entries already contain.
    pub(crate) fn put_setting(&mut self, name: &str, record: &SettingRecord) -> Result<(), StoreError> {
        let without_history = |record: SettingRecord| SettingRecord { history: Vec::new(), ..record };
        let before = super::read::setting(self.view, name)?.map(without_history);
        self.audit_change(format!("setting {name}"), before.as_ref(), Some(&without_history(record.clone())));
        self.put(keys::SETTINGS, name.into(), record);
        Ok(())
    }
}
