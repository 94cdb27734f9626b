//! Restores the settings, the last rollout, the write-offs and the reserved bucket names that are missing from a
//! recovered directory. They come from the *recovery notes*, a copy of the fleet's configuration that every cell
//! stores.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::CommandResult,
        keys, read,
        record::{Cell, disaster_recovery::ReservedBucketName, rollout::BuildRollout, setting::SettingsVersion},
    },
    recovery::command::{RestoreConfiguration, SavedWriteOff},
    settings::{self, record::SettingRecord},
};
use bulkhead_api::{CellState, OperationState, PastValues};
use bulkhead_raft_store::{StateReader, StoreError};

const RECOVERED_FROM_CELLS_TEXT: &str = "recovered from the cells";

/// Removes from `command` the records that the directory already has in the same or a newer version. Returns the rest
/// of the command, or `None` if nothing remains.
pub fn without_outdated_records(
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

    for (name, account) in std::mem::take(&mut command.reserved_bucket_names) {
        if view.get(keys::META, &keys::reserved_bucket_name(&name))?.is_none() {
            command.reserved_bucket_names.push((name, account));
        }
    }

    for write_off in std::mem::take(&mut command.written_off_cells) {
        if read::cell(view, &write_off.id)?.is_none() {
            command.written_off_cells.push(write_off);
        }
    }

    let existing = read::last_rollout(view)?;
    let operation = existing.as_ref().map(|existing| read::operation(view, existing.operation)).transpose()?.flatten();
    let is_existing_rollout_newer = operation.is_some_and(|operation| operation.started_at > command.saved_at);
    command.rollout.take_if(|rollout| {
        is_existing_rollout_newer || existing.is_some_and(|existing| existing.version >= rollout.version)
    });

    let is_empty = command.rollout.is_none()
        && command.settings.is_empty()
        && command.reserved_bucket_names.is_empty()
        && command.written_off_cells.is_empty();
    Ok((!is_empty).then_some(command))
}

pub fn restore(changes: &mut ChangeSet<'_>, command: RestoreConfiguration) -> ApplyResult {
    let Some(RestoreConfiguration {
        saved_at,
        settings,
        reserved_bucket_names: reserved_names,
        rollout,
        written_off_cells,
    }) = without_outdated_records(changes.view, command)?
    else {
        return Ok(CommandResult::Ok);
    };

    for (name, account) in reserved_names {
        changes.put(keys::META, keys::reserved_bucket_name(&name), &ReservedBucketName(account));
    }

    for SavedWriteOff { id, cell, record } in written_off_cells {
        changes
            .put_cell(&id, &Cell { state: CellState::Retired, nodes: Vec::new(), last_operation_id: None, ..cell })?;
        changes.put(keys::META, keys::written_off_cell(&id), &record);
        changes.meta.cell_count += 1;
    }

    let mut version = read::settings_version(changes.view)?.0;
    for setting in settings {
        let existing = settings::read::setting(changes.view, &setting.name)?.unwrap_or_default();
        let history = vec![PastValues { values: existing.configured, replaced_at: saved_at, author: changes.caller() }];
        let record = SettingRecord {
            version: setting.version,
            configured: setting.values,
            rollout: None,
            history,
            last_change_description: RECOVERED_FROM_CELLS_TEXT.into(),
        };

        changes.put_setting(&setting.name, &record)?;
        version = version.max(setting.version);
    }

    changes.put(keys::META, keys::SETTINGS_VERSION_KEY.into(), &SettingsVersion(version + 1));

    if let Some(rollout) = rollout {
        let interrupted_operation =
            read::last_rollout(changes.view)?.filter(BuildRollout::is_in_progress).map(|existing| existing.operation);
        changes.update_operation(
            interrupted_operation,
            None,
            OperationState::Failed { reason: format!("a later state was {RECOVERED_FROM_CELLS_TEXT}") },
        )?;

        // Clear the rollout's operation id, because that operation's record was lost with the old directory.
        changes.put_rollout(&BuildRollout { operation: 0, ..rollout });
    }

    Ok(CommandResult::Ok)
}
