//! Restores the settings, the build, the write-offs and the reserved bucket names that a recovered directory has forgotten.

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::Done,
        keys, read,
        record::{Cell, gone::ReservedName, rollout::BuildRollout, setting::SettingsVersion},
    },
    recovery::command::{NotedWriteOff, RestoreConfiguration},
    settings::{self, record::SettingRecord},
};
use bulkhead_api::{CellState, OperationState, PastValues};
use bulkhead_replica::{Reader, StoreError};

const NOTE: &str = "recovered from the cells";

/// The part of the command that would change something.
pub fn newer(view: &dyn Reader, mut noted: RestoreConfiguration) -> Result<Option<RestoreConfiguration>, StoreError> {
    for setting in std::mem::take(&mut noted.settings) {
        let known = settings::read::setting(view, &setting.name)?.unwrap_or_default();
        // A change since the recovery began has a low version.
        let changed_at = known.history.last().map(|past| past.until).max(known.rollout.map(|rollout| rollout.since));
        if known.version < setting.version && changed_at < Some(noted.noted_at) {
            noted.settings.push(setting);
        }
    }

    for (name, account) in std::mem::take(&mut noted.reserved_names) {
        if view.get(keys::META, &keys::reserved_name(&name))?.is_none() {
            noted.reserved_names.push((name, account));
        }
    }

    for write_off in std::mem::take(&mut noted.written_off) {
        if read::cell(view, &write_off.id)?.is_none() {
            noted.written_off.push(write_off);
        }
    }

    let known = read::rollout(view)?;
    let operation = known.as_ref().map(|known| read::operation(view, known.operation)).transpose()?.flatten();
    let is_started_since = operation.is_some_and(|operation| operation.began > noted.noted_at);
    noted.rollout.take_if(|rollout| is_started_since || known.is_some_and(|known| known.version >= rollout.version));
    let is_empty = noted.rollout.is_none()
        && noted.settings.is_empty()
        && noted.reserved_names.is_empty()
        && noted.written_off.is_empty();
    Ok((!is_empty).then_some(noted))
}

pub fn restore(set: &mut ChangeSet<'_>, command: RestoreConfiguration) -> Decision {
    let Some(RestoreConfiguration { noted_at, settings, reserved_names, rollout, written_off }) =
        newer(set.view, command)?
    else {
        return Ok(Done::Ok);
    };

    for (name, account) in reserved_names {
        set.put(keys::META, keys::reserved_name(&name), &ReservedName(account));
    }

    for NotedWriteOff { id, cell, record } in written_off {
        set.put_cell(&id, &Cell { state: CellState::Retired, nodes: Vec::new(), operation: None, ..cell })?;
        set.put(keys::META, keys::written_off_cell(&id), &record);
        set.meta.cells += 1;
    }

    let mut version = read::settings_version(set.view)?.0;
    for noted in settings {
        let known = settings::read::setting(set.view, &noted.name)?.unwrap_or_default();
        let history = vec![PastValues { said: known.said, until: noted_at, by: set.who() }];
        let record =
            SettingRecord { version: noted.version, said: noted.values, rollout: None, history, note: NOTE.into() };
        set.put_setting(&noted.name, &record)?;
        version = version.max(noted.version);
    }
    set.put(keys::META, keys::SETTINGS_KEY.into(), &SettingsVersion(version + 1));

    if let Some(rollout) = rollout {
        let interrupted = read::rollout(set.view)?.filter(BuildRollout::is_under_way).map(|known| known.operation);
        set.note_operation(interrupted, None, OperationState::Failed { why: format!("a later state was {NOTE}") })?;
        // The rollout's own operation is lost.
        set.put_rollout(&BuildRollout { operation: 0, ..rollout });
    }
    Ok(Done::Ok)
}
