//! Applies host commands: enrolment, removal, and changes of a host's maintenance state (whether it is being drained or
//! restarted).

mod placement;
mod replacement;
#[cfg(test)]
mod replacement_tests;
mod revocation;
mod roles;
pub mod standalone;
#[cfg(test)]
pub(crate) mod standalone_tests;
#[cfg(test)]
pub(crate) mod tests;

pub use placement::{apply_placement_command, set_node_state};

use super::{record::Invitation, rules};
use crate::{
    directory::{
        change_set::{ApplyError, ApplyResult, ChangeSet},
        command::{CommandResult, Rejection, hosts::HostCommand},
        keys, read,
        record::{hosts::HostRecord, rollout::BuildRollout},
    },
    limits::hosts::{HOSTS_MAX, INVITATION_RETENTION, INVITATIONS_MAX},
    provision::hosts,
};
use bulkhead_model::HostName;
use std::time::Duration;

pub struct HostLimits {
    pub hosts_max: usize,
    pub invitations_max: usize,
}

pub const HOST_LIMITS: HostLimits = HostLimits { hosts_max: HOSTS_MAX, invitations_max: INVITATIONS_MAX };

pub fn apply_host_command(changes: &mut ChangeSet<'_>, command: HostCommand, limits: HostLimits) -> ApplyResult {
    let all_hosts = read::hosts::hosts(changes.view)?;
    check_not_standalone(&all_hosts, &command)?;
    revocation::check_keeps_working_voters(changes, &all_hosts, &command)?;
    let rollout = read::last_rollout(changes.view)?.filter(BuildRollout::is_in_progress);
    let rollout_restart = rollout.as_ref().and_then(|rollout| rollout.restart.clone());

    // Increment the version of the running rollout's record, so that a rollout step that was decided before this change
    // of maintenance state is rejected.
    if let (HostCommand::SetMaintenanceState { .. }, Some(rollout)) = (&command, rollout) {
        changes.put_rollout(&BuildRollout { version: rollout.version + 1, ..rollout });
    }

    match command {
        HostCommand::InviteHost { invitation_digest: digest, az, roles, lifetime_seconds, worker } => {
            if let Some(reason) =
                roles.control_plane.then(|| hosts::rules::control_plane_rejection_reason(&all_hosts, &az)).flatten()
            {
                return Err(rejection(reason));
            }
            let expires = changes.command_time().plus(Duration::from_secs(lifetime_seconds));
            let invitation = Invitation { az, roles, expires_at: expires, used_by: None, worker };
            let result = invite(changes, &digest, &invitation, limits.invitations_max)?;
            changes.audit_action("InviteHost".into(), format!("a host in {}", invitation.az));
            Ok(result)
        }
        HostCommand::EnrolHost { invitation_digest, name, record } => {
            enrol(changes, &all_hosts, &invitation_digest, &name, &record, limits.hosts_max)
        }
        HostCommand::RemoveHost { name } => {
            let Some((_, record)) = all_hosts.iter().find(|(host_name, _)| *host_name == name) else {
                return Err(Rejection::NoSuchHost(name).into());
            };
            if let Some(reason) = hosts::rules::removal_rejection_reason(&all_hosts, &name, record) {
                return Err(rejection(reason));
            }

            changes.remove_host(&name, record);
            replacement::cancel_replacements_by(changes, &name)?;

            // Delete the host's transfer worker role only if it exists. Older builds have no such roles, and every
            // replica must produce the same mutations for this command.
            if read::hosts::worker_role(changes.view, &name)?.is_some() {
                changes.delete(keys::META, keys::worker_role(&name));
            }
            Ok(CommandResult::Ok)
        }
        HostCommand::InviteReplacement { invitation_digest, name, lifetime_seconds } => {
            replacement::invite_successor(changes, &all_hosts, invitation_digest, &name, lifetime_seconds)
        }
        HostCommand::AddHostRole { name, role, highest_member_id } => {
            roles::add(changes, &all_hosts, &name, role, highest_member_id)
        }
        HostCommand::RemoveHostRole { name, role } => roles::remove(changes, &all_hosts, &name, role),
        HostCommand::RevokeHost { name, ready_voters, voter_count } => {
            revocation::revoke(changes, &all_hosts, &name, &ready_voters, voter_count)
        }
        HostCommand::SetMaintenanceState { name, from, to } => update_host(changes, &name, |record| {
            if record.maintenance_state != from || !from.can_transition_to(&to) {
                return Err(format!(
                    "host {name} was changed by another operation; check `bulkhead host list` and retry"
                ));
            }

            let other = all_hosts
                .iter()
                .find(|(_, other)| other.maintenance_state.is_out_of_service() && other.az != record.az);
            if let Some((other, _)) = other.filter(|_| to.is_out_of_service()) {
                return Err(format!("host {other} in another AZ is still out of service"));
            }
            if let Some(restart) = rollout_restart.filter(|_| to.is_out_of_service() && !from.is_out_of_service()) {
                return Err(format!("a rollout is currently restarting {}", restart.process));
            }

            record.maintenance_state = to;
            Ok(())
        }),
        HostCommand::InviteHostV10 { .. } | HostCommand::EnrolHostV10 { .. } | HostCommand::PlaceNode { .. } => {
            unreachable!("`machine::legacy` applies superseded commands")
        }
    }
}

/// Rejects the commands that only an agent can carry out, if they are meant for a standalone server.
fn check_not_standalone(all_hosts: &[(HostName, HostRecord)], command: &HostCommand) -> ApplyResult<()> {
    let (HostCommand::SetMaintenanceState { name, .. }
    | HostCommand::InviteReplacement { name, .. }
    | HostCommand::RevokeHost { name, .. }
    | HostCommand::AddHostRole { name, .. }
    | HostCommand::RemoveHostRole { name, .. }) = command
    else {
        return Ok(());
    };

    match all_hosts.iter().any(|(other, record)| other == name && record.is_standalone()) {
        true => Err(rejection(rules::standalone::unsupported_change_reason(name))),
        false => Ok(()),
    }
}

fn rejection(reason: String) -> ApplyError {
    Rejection::HostConflict { reason }.into()
}

fn invite(changes: &mut ChangeSet<'_>, digest: &str, invitation: &Invitation, max: usize) -> ApplyResult {
    let is_expired =
        |(_, existing): &(String, Invitation)| existing.expires_at.plus(INVITATION_RETENTION) < changes.command_time();
    let (expired, retained): (Vec<_>, Vec<_>) =
        super::read::invitations(changes.view)?.into_iter().partition(is_expired);
    if retained.len() >= max {
        return Err(rejection(format!("the limit of {max} invitations per day has been reached; try again tomorrow")));
    }

    expired.iter().for_each(|(digest, _)| changes.put_or_delete_invitation(digest, None));
    changes.put_or_delete_invitation(digest, Some(invitation));
    Ok(CommandResult::Ok)
}

fn enrol(
    changes: &mut ChangeSet<'_>,
    all_hosts: &[(HostName, HostRecord)],
    digest: &str,
    name: &HostName,
    record: &HostRecord,
    max: usize,
) -> ApplyResult {
    let invitation = super::read::invitation(changes.view, digest)?;
    let invitation =
        rules::check_invitation(invitation, Some(&record.token_digest), changes.command_time()).map_err(rejection)?;
    if invitation.used_by.is_some() {
        let is_same_host = |(host_name, existing): &(HostName, HostRecord)| {
            host_name == name
                && (&existing.token_digest, &existing.public_key, existing.address)
                    == (&record.token_digest, &record.public_key, record.address)
        };

        return if all_hosts.iter().any(is_same_host) {
            Ok(CommandResult::Ok)
        } else {
            Err(rejection(hosts::rules::INVITATION_USED_MESSAGE.into()))
        };
    }

    if all_hosts.len() >= max {
        return Err(rejection(format!("the fleet has reached the limit of {max} hosts; remove one first")));
    }
    if read::hosts::removed_host(changes.view, &record.token_digest)?.is_some() {
        return Err(rejection(hosts::rules::HOST_REMOVED_MESSAGE.into()));
    }

    let predecessors = super::read::predecessors(changes.view, digest)?;
    let is_unrelated = |host: &&(HostName, HostRecord)| predecessors.iter().all(|(old_name, _)| *old_name != host.0);
    let other_hosts: Vec<_> = all_hosts.iter().filter(is_unrelated).cloned().collect();
    if let Some(reason) = hosts::rules::join_rejection_reason(&other_hosts, name, record) {
        return Err(rejection(reason));
    }

    let record = &replacement::take_over(changes, &predecessors, &invitation, name, record)?;
    if let Some(role) = &invitation.worker {
        changes.put(keys::META, keys::worker_role(name), role);
    }

    changes.put_or_delete_invitation(
        digest,
        Some(&Invitation { used_by: Some(record.token_digest.clone()), ..invitation }),
    );
    changes.put_host(name, record)?;
    Ok(CommandResult::Ok)
}

pub fn update_host(
    changes: &mut ChangeSet<'_>,
    name: &HostName,
    change: impl FnOnce(&mut HostRecord) -> Result<(), String>,
) -> ApplyResult {
    let before = changes.require_host(name)?;
    let mut record = before.clone();
    change(&mut record).map_err(rejection)?;
    if record != before {
        changes.put_host(name, &HostRecord { version: before.version + 1, ..record })?;
    }
    Ok(CommandResult::Ok)
}

impl ChangeSet<'_> {
    fn require_host(&self, name: &HostName) -> ApplyResult<HostRecord> {
        Ok(read::hosts::host(self.view, name)?.ok_or_else(|| Rejection::NoSuchHost(name.clone()))?)
    }

    fn put_or_delete_invitation(&mut self, digest: &str, record: Option<&Invitation>) {
        self.put_or_delete_meta(keys::invitation(digest), record);
    }
}
