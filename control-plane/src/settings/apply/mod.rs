//! Dynamic settings of routers and cells. A value is validated before it is proposed, not here: replicas of different builds know different settings,
//! but must apply a command alike.

#[cfg(test)]
mod tests;

use super::{record::SettingRecord, rules};
use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal, SetSetting},
        keys, read,
        record::Cell,
        rules::cell,
    },
    limits::{SETTING_HISTORY_KEPT, SETTING_TARGETS_MAX},
};
use bulkhead_api::{PastValues, Rollout, Target, UpdatedCell};
use bulkhead_model::{CellId, settings::SettingValue, text};
use bulkhead_replica::StoreError;

/// Starts a rollout, or applies the change at once if the bake time is 0.
pub fn set(set: &mut ChangeSet<'_>, change: SetSetting) -> Decision {
    let SetSetting { setting, target, to, expected, bake_seconds } = change;
    let mut record = at_version(set, &setting, expected)?;
    if let Some(Rollout { reached, left, .. }) = &record.rollout {
        let (reached, cells) = (reached.len() as u64, (reached.len() + left.len()) as u64);
        return Err(Refusal::SettingUnderWay { setting, reached, cells }.into());
    }
    let targets = rules::said_after(record.said.clone(), &target, to.as_ref());
    let targets = (targets.waves.len() + targets.cells.len()) as u64;
    if targets > SETTING_TARGETS_MAX {
        return Err(Refusal::TooManyTargets { targets, max: SETTING_TARGETS_MAX }.into());
    }
    let left = cells_of(set, &target, to.is_some())?;
    let since = set.time();
    let by = set.who();
    if bake_seconds == 0 {
        record.note = format!("changed immediately by {by}");
        settle(set, &mut record, &target, to.as_ref(), by);
    } else {
        record.note = format!("started by {by}");
        record.rollout = Some(Rollout { target, to, reached: Vec::new(), left, bake_seconds, since, by });
    }
    put(set, &setting, record)
}

/// The cells of a rollout, in order. Cells that do not run are left out: nothing there reads settings.
fn cells_of(set: &ChangeSet<'_>, target: &Target, must_exist: bool) -> Decision<Vec<CellId>> {
    let runs = |record: &Cell| cell::runs(&record.state) && !cell::is_being_stamped(&record.state);
    let named = match target {
        Target::Fleet => {
            let all = read::cells(set.view)?.into_iter();
            return Ok(all.filter(|(_, record)| runs(record)).map(|(id, _)| id).collect());
        }
        Target::Wave(wave) => wave.as_slice(),
        Target::Cell(cell) => std::slice::from_ref(cell),
    };
    let mut cells = Vec::new();
    for id in named {
        match read::cell(set.view, id)? {
            None if must_exist => return Err(Refusal::NoSuchCell(id.clone()).into()),
            Some(record) if runs(&record) && !cells.contains(id) => cells.push(id.clone()),
            // The value of a cell that no longer exists can still be removed.
            None | Some(_) => {}
        }
    }
    Ok(cells)
}

/// Marks the next cell as reached. `ready: None` skips a cell that no longer exists.
pub fn step(set: &mut ChangeSet<'_>, setting: String, seen: u64, ready: Option<u64>) -> Decision {
    let mut record = at_version(set, &setting, Some(seen))?;
    let Some(rollout) = record.rollout.as_mut().filter(|rollout| !rollout.left.is_empty()) else {
        return Err(Refusal::NoRollout(setting).into());
    };
    let cell = rollout.left.remove(0);
    if let Some(ready) = ready {
        record.note = format!("applied to cell {cell}");
        rollout.reached.push(UpdatedCell { cell, ready });
        rollout.since = set.time();
    }
    put(set, &setting, record)
}

/// Ends a rollout that has reached every cell: its value becomes the configured value of the target.
pub fn finish(set: &mut ChangeSet<'_>, setting: String, seen: u64) -> Decision {
    let mut record = at_version(set, &setting, Some(seen))?;
    let Some(Rollout { target, to, reached, by, .. }) = record.rollout.take_if(|rollout| rollout.left.is_empty())
    else {
        return Err(Refusal::NoRollout(setting).into());
    };
    record.note = format!("changed by {by}, rolled out to {}", text::count(reached.len(), "cell"));
    settle(set, &mut record, &target, to.as_ref(), by);
    put(set, &setting, record)
}

/// Rolls back the current rollout, or else the last change.
pub fn roll_back(set: &mut ChangeSet<'_>, setting: String, expected: Option<u64>, why: Option<String>) -> Decision {
    let mut record = at_version(set, &setting, expected)?;
    if record.rollout.take().is_none() {
        let Some(was) = record.history.pop() else { return Err(Refusal::NothingToRollBack(setting).into()) };
        record.said = was.said;
    }
    let why = why.map_or_else(|| format!("by {}", set.who()), |why| format!("automatically: {why}"));
    record.note = format!("rolled back {why}");
    put(set, &setting, record)
}

fn settle(set: &ChangeSet<'_>, record: &mut SettingRecord, target: &Target, to: Option<&SettingValue>, by: String) {
    let after = rules::said_after(record.said.clone(), target, to);
    let said = std::mem::replace(&mut record.said, after);
    record.history.push(PastValues { said, until: set.time(), by });
    let forgotten = record.history.len().saturating_sub(SETTING_HISTORY_KEPT);
    record.history.drain(..forgotten);
}

fn put(set: &mut ChangeSet<'_>, setting: &str, mut record: SettingRecord) -> Decision {
    record.version = set.next_settings_version()?;
    set.put_setting(setting, &record)?;
    Ok(Done::Setting { version: record.version })
}

/// Reads a setting, and refuses if its version is not the expected one.
fn at_version(set: &ChangeSet<'_>, setting: &str, expected: Option<u64>) -> Decision<SettingRecord> {
    let record = super::read::setting(set.view, setting)?.unwrap_or_default();
    if let Some(expected) = expected.filter(|&expected| expected != record.version) {
        return Err(Refusal::SettingStale { setting: setting.to_owned(), expected, version: record.version }.into());
    }
    Ok(record)
}

impl ChangeSet<'_> {
    /// The audit entry omits the history: earlier entries have it already.
    pub(crate) fn put_setting(&mut self, name: &str, record: &SettingRecord) -> Result<(), StoreError> {
        let shown = |record: SettingRecord| SettingRecord { history: Vec::new(), ..record };
        let before = super::read::setting(self.view, name)?.map(shown);
        self.audit(format!("setting {name}"), before.as_ref(), Some(&shown(record.clone())));
        self.put(keys::SETTINGS, name.into(), record);
        Ok(())
    }
}
