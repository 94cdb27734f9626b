//! Stores the secrets of a role that was added to this host, and deletes the data and secrets of one that was removed.

use crate::overrides::{Overrides, remove_file};
use bulkhead_hosting::{
    error::{HostError, io_error_at},
    files::write_if_missing,
    host_config::DIR_NAME,
    host_dir::{self, HostDir},
    protocol::{CONTROL_PLANE_PROCESS, FleetSecret, HostDesiredState, HostRoles},
};
use std::fs;

fn needed_secrets(desired_state: &HostDesiredState) -> &'static [FleetSecret] {
    let control_plane = desired_state.control_plane_node_id.is_some();
    FleetSecret::for_roles(HostRoles { control_plane, router: desired_state.runs_router })
}

/// Stores the secrets that the control plane has sent, and returns those that the host's roles still lack.
pub(super) fn store_secrets(
    host_dir: &HostDir,
    desired_state: &HostDesiredState,
) -> Result<Vec<FleetSecret>, HostError> {
    for (secret, content) in &desired_state.secrets {
        write_if_missing(&host_dir.secret_file(*secret), || content.0.clone())?;
    }

    let is_missing = |secret: &FleetSecret| matches!(host_dir.secret_file(*secret).try_exists(), Ok(false));
    Ok(needed_secrets(desired_state).iter().copied().filter(is_missing).collect())
}

/// Deletes the replica of the directory. The control plane asks for this only after the node has left its Raft group.
pub(super) fn remove_control_plane_data(host_dir: &HostDir) -> Result<(), HostError> {
    let data_dir = host_dir.file_path(CONTROL_PLANE_PROCESS);
    host_dir::not_found_as_none(fs::remove_dir_all(&data_dir)).map(drop).map_err(io_error_at(&data_dir))
}

/// Deletes the secrets that the host's remaining roles do not need.
pub(super) fn remove_unneeded_secrets(
    host_dir: &HostDir,
    overrides: &Overrides,
    desired_state: &HostDesiredState,
) -> Result<(), HostError> {
    // A control plane node needs everything, also while it waits to leave its Raft group.
    let data_dir = host_dir.file_path(CONTROL_PLANE_PROCESS);
    if desired_state.control_plane_node_id.is_some() || data_dir.try_exists().map_err(io_error_at(&data_dir))? {
        return Ok(());
    }

    let all_secrets = FleetSecret::for_roles(HostRoles { control_plane: true, router: true });
    for secret in all_secrets.iter().filter(|secret| !needed_secrets(desired_state).contains(secret)) {
        remove_file(&host_dir.secret_file(*secret))?;
    }

    // A directory that has gone back in time does not list the files that the stored configuration uses.
    let changed_at = overrides.changed_at()?;
    let Some(distributed) = desired_state.config.as_ref().filter(|config| Some(config.changed_at) == changed_at) else {
        return Ok(());
    };
    for file in host_dir::sorted_dir_entries(&host_dir.file_path(DIR_NAME))? {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let config = &distributed.config;
        if !name.starts_with('.') && !config.files.contains_key(&*name) && !config.overrides.contains_key(&*name) {
            remove_file(&file)?;
        }
    }

    Ok(())
}
