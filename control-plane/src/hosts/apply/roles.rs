//! Applies the commands that add a role to a host or remove one.

use super::rejection;
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::CommandResult,
        keys, read,
        record::hosts::{HighestRetiredNodeId, HostRecord, HostRole, RemovedRoles, WorkerRole},
    },
    hosts::read::unused_node_id,
    provision::hosts::rules::{control_plane_rejection_reason, control_plane_removal_rejection_reason},
};
use bulkhead_model::{HostName, NodeId};

pub(super) fn add(
    changes: &mut ChangeSet<'_>,
    all_hosts: &[(HostName, HostRecord)],
    name: &HostName,
    role: HostRole,
    highest_member_id: NodeId,
) -> ApplyResult {
    let mut record = changes.require_host(name)?;
    match role {
        HostRole::ControlPlane if record.control_plane_node_id.is_none() => {
            if let Some(reason) = control_plane_rejection_reason(all_hosts, &record.az) {
                return Err(rejection(reason));
            }
            record.control_plane_node_id = Some(unused_node_id(changes.view, highest_member_id)?);
        }
        HostRole::Router if !record.runs_router => record.runs_router = true,
        HostRole::Worker if read::hosts::worker_role(changes.view, name)?.is_none() => {
            changes.put(keys::META, keys::worker_role(name), &WorkerRole::default());
        }
        HostRole::ControlPlane | HostRole::Router | HostRole::Worker => return Ok(CommandResult::Ok),
    }

    store(changes, name, record, role, false)
}

/// Records the removal even if the host does not have the role, because it may still run the process after a recovery
/// of the directory.
pub(super) fn remove(
    changes: &mut ChangeSet<'_>,
    all_hosts: &[(HostName, HostRecord)],
    name: &HostName,
    role: HostRole,
) -> ApplyResult {
    let mut record = changes.require_host(name)?;
    match role {
        HostRole::ControlPlane => {
            if let Some(reason) = control_plane_removal_rejection_reason(all_hosts, name, &record) {
                return Err(rejection(reason));
            }
            retire_control_plane_node(changes, &mut record)?;
        }
        HostRole::Router => {
            if record.runs_router && !all_hosts.iter().any(|(other, host)| other != name && host.runs_router) {
                return Err(rejection(format!(
                    "host {name} runs the only router; first run `bulkhead host add-role HOST router` for another host"
                )));
            }
            record.runs_router = false;
        }
        HostRole::Worker => {
            if record.control_plane_node_id.is_some() {
                return Err(rejection(format!(
                    "host {name} runs the control plane, and such a host always runs a transfer worker"
                )));
            }
            changes.delete(keys::META, keys::worker_role(name));
        }
    }

    store(changes, name, record, role, true)
}

/// Removes the control plane node, if any, from `record`, and ensures that its id is not used again.
pub(super) fn retire_control_plane_node(changes: &mut ChangeSet<'_>, record: &mut HostRecord) -> ApplyResult<()> {
    if let Some(id) = record.control_plane_node_id.take()
        && read::hosts::highest_retired_node_id(changes.view)? < Some(id)
    {
        changes.put(keys::META, keys::RETIRED_NODE_ID_KEY.into(), &HighestRetiredNodeId(id));
    }
    Ok(())
}

/// Stores the host with a new version, even if only its worker role has changed, so that its agent is notified.
fn store(
    changes: &mut ChangeSet<'_>,
    name: &HostName,
    record: HostRecord,
    role: HostRole,
    is_removed: bool,
) -> ApplyResult {
    let removed_roles = read::hosts::removed_roles(changes.view, name)?.unwrap_or_default().with(role, is_removed);
    let removed_roles = Some(removed_roles).filter(|roles| *roles != RemovedRoles::default());
    changes.put_or_delete_meta(keys::removed_roles(name), removed_roles.as_ref());

    changes.audit_command(format!("role {role} of host {name}"));
    changes.put(keys::META, keys::host(name), &HostRecord { version: record.version + 1, ..record });
    Ok(CommandResult::Ok)
}
