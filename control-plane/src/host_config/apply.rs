//! Applies a change to the configuration of hosts.

use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CommandResult, Rejection, host_config::ConfigureHosts},
    keys, read,
    record::host_config::{EncryptedHostConfig, HostConfigChangedAt},
};
use bulkhead_model::Timestamp;

pub fn configure_hosts(changes: &mut ChangeSet<'_>, command: ConfigureHosts) -> ApplyResult {
    let previous_change = read::host_config::changed_at(changes.view)?;
    if previous_change != command.expected_changed_at {
        let reason = "the configuration of the hosts was changed by another command; try again".into();
        return Err(Rejection::Conflict { reason }.into());
    }

    let earliest_time = Timestamp(previous_change.map_or(0, |time| time.0 + 1));
    let changed_at = command.original_changed_at.unwrap_or(changes.command_time()).max(earliest_time);
    changes.put(keys::META, keys::HOST_CONFIG_CHANGED_KEY.into(), &HostConfigChangedAt(changed_at));
    changes.put(keys::META, keys::HOST_CONFIG_KEY.into(), &EncryptedHostConfig(command.encrypted_config));
    changes.audit_action("ConfigureHosts".into(), "all hosts".into());
    Ok(CommandResult::Ok)
}
