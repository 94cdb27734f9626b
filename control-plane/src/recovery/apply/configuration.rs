//! Restores the settings, the build, the write-offs and the reserved bucket names that are missing from a recovered
//! directory. They come from the *recovery notes*, a copy of the fleet's configuration that every cell stores.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::CommandResult,
        keys, read,
        record::{Cell, deleted_or_lost::ReservedBucketName, rollout::BuildRollout, setting::SettingsVersion},
    },
    recovery::command::{RestoreConfiguration, SavedWriteOff},
    settings::{self, record::SettingRecord},
};
use bulkhead_api::{CellState, OperationState, PastValues};
use bulkhead_raft_store::{StateReader, StoreError};

const RECOVERED_NOTE: &str = "recovered from the cells";

/// Removes the records that the directory already has in the same or a newer version. Returns the rest of the command,
/// or `None` if nothing remains.
pub fn without_outdated(
    view: &dyn StateReader,
    mut command: RestoreConfiguration,
) -> Result<Option<RestoreConfiguration>, StoreError> {
    for setting in std::mem::take(&mut command.settings) {
        let existing = settings::read::setting(view, &setting.name)?.unwrap_or_default();
        // Compare the times as well as the versions, because a setting that was changed after the recovery started is
        // newer but has a low version.
        let changed_at = existing
            .history
            .last()
            .map(|past| past.replaced_at)
            .max(existing.rollout.map(|rollout| rollout.last_step_at));
        if existing.version < setting.version && changed_at < Some(command.saved_at) {
            command.settings.push(setting);
        }
    }

    for (name, account) in std::mem::take(&mut command.reserved_names) {
        if view.get(keys::META, &keys::reserved_bucket_name(&name))?.is_none() {
            command.reserved_names.push((name, account));
        }
    }

    for write_off in std::mem::take(&mut command.written_off_cells) {
        if read::cell(view, &write_off.id)?.is_none() {
            command.written_off_cells.push(write_off);
        }
    }

    let existing = read::last_rollout(view)?;
    let operation = existing.as_ref().map(|existing| read::operation(view, existing.operation)).transpose()?.flatten();
    let is_started_after_notes = operation.is_some_and(|operation| operation.started_at > command.saved_at);
    command.rollout.take_if(|rollout| {
        is_started_after_notes || existing.is_some_and(|existing| existing.version >= rollout.version)
    });

    let is_empty = command.rollout.is_none()
        && command.settings.is_empty()
        && command.reserved_names.is_empty()
        && command.written_off_cells.is_empty();
    Ok((!is_empty).then_some(command))
}

pub fn restore(changes: &mut ChangeSet<'_>, command: RestoreConfiguration) -> ApplyResult {
    let Some(RestoreConfiguration {
        saved_at: noted_at,
        settings,
        reserved_names,
        rollout,
        written_off_cells: written_off,
    }) = without_outdated(changes.view, command)?
    else {
        return Ok(CommandResult::Ok);
    };

    for (name, account) in reserved_names {
        changes.put(keys::META, keys::reserved_bucket_name(&name), &ReservedBucketName(account));
    }

    for SavedWriteOff { id, cell, record } in written_off {
        changes
            .put_cell(&id, &Cell { state: CellState::Retired, nodes: Vec::new(), last_operation_id: None, ..cell })?;
        changes.put(keys::META, keys::written_off_cell(&id), &record);
        changes.meta.cell_count += 1;
    }

    let mut version = read::settings_version(changes.view)?.0;
    for setting in settings {
        let existing = settings::read::setting(changes.view, &setting.name)?.unwrap_or_default();
        let history = vec![PastValues { values: existing.configured, replaced_at: noted_at, author: changes.caller() }];
        let record = SettingRecord {
            version: setting.version,
            configured: setting.values,
            rollout: None,
            history,
            note: RECOVERED_NOTE.into(),
        };

        changes.put_setting(&setting.name, &record)?;
        version = version.max(setting.version);
    }

    changes.put(keys::META, keys::SETTINGS_KEY.into(), &SettingsVersion(version + 1));

    if let Some(rollout) = rollout {
        let interrupted_operation =
            read::last_rollout(changes.view)?.filter(BuildRollout::is_in_progress).map(|existing| existing.operation);
        changes.update_operation(
            interrupted_operation,
            None,
            OperationState::Failed { why: format!("a later state was {RECOVERED_NOTE}") },
        )?;

        // Clear the rollout's operation id, because that operation's record was lost with the old directory.
        changes.put_rollout(&BuildRollout { operation: 0, ..rollout });
    }

    Ok(CommandResult::Ok)
}
