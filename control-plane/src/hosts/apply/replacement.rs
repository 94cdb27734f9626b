//! Records that a machine is invited to replace a host, and hands over the host's roles when the machine joins.

use super::{invite, rejection, roles::retire_control_plane_node};
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        keys, read,
        record::hosts::{HostRecord, HostReplacement},
    },
    hosts::record::Invitation,
    limits::hosts::{FORMER_NAME_SUFFIX_MAX, INVITATIONS_MAX},
    provision::hosts::rules::control_plane_removal_rejection_reason,
};
use bulkhead_model::HostName;
use std::time::Duration;

pub(super) fn invite_successor(
    changes: &mut ChangeSet<'_>,
    all_hosts: &[(HostName, HostRecord)],
    invitation_digest: String,
    name: &HostName,
    lifetime_seconds: u64,
) -> ApplyResult {
    let old = changes.require_host(name)?;
    if let Some(reason) = control_plane_removal_rejection_reason(all_hosts, name, &old) {
        return Err(rejection(reason));
    }

    if let Some((_, new)) = read::hosts::running_replacements(changes.view)?.iter().find(|(other, _)| other == name) {
        return Err(rejection(format!(
            "host {name} is already being replaced by {new}; see `bulkhead host list`. If {new} has failed too, run \
             `bulkhead host replace {new}`"
        )));
    }

    // The earlier invitation must not admit a machine as an additional host.
    if let Some(HostReplacement::Invited { invitation_digest: earlier }) = read::hosts::replacement(changes.view, name)?
    {
        changes.put_or_delete_invitation(&earlier, None);
    }

    let invitation = Invitation {
        az: old.az.clone(),
        roles: old.roles(),
        expires_at: changes.command_time().plus(Duration::from_secs(lifetime_seconds)),
        used_by: None,
        worker: read::hosts::worker_role(changes.view, name)?,
    };
    let result = invite(changes, &invitation_digest, &invitation, INVITATIONS_MAX)?;

    changes.put(keys::META, keys::host_replacement(name), &HostReplacement::Invited { invitation_digest });
    changes.audit_command(format!("host {name}"));
    Ok(result)
}

/// Makes the joining host `name` the successor of `predecessors`, and returns the record to store for it.
///
/// The old hosts lose the control plane role at once, and keep their nodes until those have been replaced. An old host
/// that has the new host's name is renamed, and its token, which contains the name, is revoked.
pub(super) fn take_over(
    changes: &mut ChangeSet<'_>,
    predecessors: &[(HostName, HostRecord)],
    invitation: &Invitation,
    name: &HostName,
    record: &HostRecord,
) -> ApplyResult<HostRecord> {
    if let Some((old_name, old)) = predecessors.first()
        && (old.roles() != invitation.roles || read::hosts::worker_role(changes.view, old_name)? != invitation.worker)
    {
        return Err(rejection(format!(
            "the roles of host {old_name} have changed since this token was created; run `bulkhead host replace \
             {old_name}` again"
        )));
    }

    let mut new = record.clone();
    for (old_name, before) in predecessors {
        let has_same_node =
            new.control_plane_node_id.is_some() && new.control_plane_node_id == before.control_plane_node_id;
        if before.token_digest == new.token_digest || has_same_node {
            return Err(rejection(format!(
                "this machine is host {old_name}, and cannot replace itself; run the command on the new machine"
            )));
        }

        if before.public_key == new.public_key {
            return Err(rejection(format!(
                "this machine has the TLS key of host {old_name}, which will be revoked; delete tls/fleet.key in its \
                 data directory, and run the command again"
            )));
        }

        let mut old = HostRecord { version: before.version + 1, ..before.clone() };
        let mut removed_roles = read::hosts::removed_roles(changes.view, old_name)?.unwrap_or_default();
        removed_roles.control_plane |= old.control_plane_node_id.is_some();
        retire_control_plane_node(changes, &mut old)?;

        let mut kept_name = old_name.clone();
        if old_name == name {
            kept_name = former_name(changes, name)?;
            changes.revoke_host_token(&old);
            changes.delete(keys::META, keys::host_replacement(name));
            changes.delete(keys::META, keys::removed_roles(name));
            if invitation.worker.is_none() {
                changes.delete(keys::META, keys::worker_role(name));
            }

            // Reports are stored by name. The old host's last report must not count as up to date for the new one.
            new.version = old.version;
        }

        changes.put_host(&kept_name, &old)?;
        changes.put(keys::META, keys::removed_roles(&kept_name), &removed_roles);
        changes.put(
            keys::META,
            keys::host_replacement(&kept_name),
            &HostReplacement::Joined { successor: name.clone() },
        );
    }

    Ok(new)
}

/// Returns an unused name for a host whose successor takes its name: `NAME-old`, or else `NAME-old2` and so on.
fn former_name(changes: &ChangeSet<'_>, name: &HostName) -> ApplyResult<HostName> {
    // Leave room for the suffix within the 32 characters of a name.
    let stem: String = name.as_str().chars().take(27).collect();
    for number in 1..=FORMER_NAME_SUFFIX_MAX {
        let text = if number == 1 { format!("{stem}-old") } else { format!("{stem}-old{number}") };
        if let Ok(candidate) = text.parse::<HostName>()
            && read::hosts::host(changes.view, &candidate)?.is_none()
        {
            return Ok(candidate);
        }
    }

    Err(rejection(format!("the old host {name} cannot be renamed; join with another --name")))
}

/// Ends the replacements in which `name`, which is being removed, is the new host.
pub(super) fn cancel_replacements_by(changes: &mut ChangeSet<'_>, name: &HostName) -> ApplyResult<()> {
    for (old, new) in read::hosts::running_replacements(changes.view)? {
        if new == *name {
            changes.delete(keys::META, keys::host_replacement(&old));
        }
    }
    Ok(())
}
