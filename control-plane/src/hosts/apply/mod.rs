//! Applies host commands: enrolment, node assignment and maintenance turns.

#[cfg(test)]
pub(crate) mod tests;

use super::{record::Invitation, rules};
use crate::{
    directory::{
        change_set::{ChangeSet, Decision, Stop},
        command::{CommandSet as _, Done, Refusal, hosts::HostCommand},
        format, keys, read,
        record::{
            hosts::{DesiredState, HostRecord, Placed},
            rollout::BuildRollout,
        },
    },
    limits::hosts::{HOSTS_MAX, HOSTS_MAX_V10, INVITATION_KEPT, INVITATIONS_MAX, INVITATIONS_MAX_V10},
    provision::hosts,
};
use bulkhead_hosting::wire::NodeRef;
use bulkhead_model::HostName;
use std::time::Duration;

pub fn run(set: &mut ChangeSet<'_>, command: HostCommand) -> Decision {
    let all = read::hosts::hosts(set.view)?;
    let rollout = read::rollout(set.view)?.filter(BuildRollout::is_under_way);
    let restart = rollout.as_ref().and_then(|rollout| rollout.restart.clone());
    // A step of the rollout that was decided before this turn is refused.
    if let (HostCommand::TurnHost { .. }, Some(rollout)) = (&command, rollout) {
        set.put_rollout(&BuildRollout { version: rollout.version + 1, ..rollout });
    }
    let (hosts_max, invitations_max) = match command.version() {
        format::V10 => (HOSTS_MAX_V10, INVITATIONS_MAX_V10),
        _ => (HOSTS_MAX, INVITATIONS_MAX),
    };
    let worker = if let HostCommand::InviteHostV12 { worker, .. } = &command { worker.clone() } else { None };
    match command {
        HostCommand::InviteHost { digest, az, roles, seconds }
        | HostCommand::InviteHostV12 { digest, az, roles, seconds, .. } => {
            if let Some(why) = roles.control_plane.then(|| hosts::rules::refuses_control_plane(&all, &az)).flatten() {
                return Err(refused(why));
            }
            let expires = set.time().plus(Duration::from_secs(seconds));
            invite(set, &digest, &Invitation { az, roles, expires, used_by: None, worker }, invitations_max)
        }
        HostCommand::EnrolHost { invitation, name, record }
        | HostCommand::EnrolHostV12 { invitation, name, record } => {
            enrol(set, &all, &invitation, &name, &record, hosts_max)
        }
        HostCommand::RemoveHost { name } => {
            let Some((_, record)) = all.iter().find(|(known, _)| *known == name) else {
                return Err(Refusal::NoSuchHost(name).into());
            };
            if let Some(why) = hosts::rules::refuses_removal(&all, &name, record) {
                return Err(refused(why));
            }
            set.remove_host(&name, record);
            // Older builds must produce the same mutations, so nothing is deleted for other hosts.
            if read::hosts::worker_role(set.view, &name)?.is_some() {
                set.delete(keys::META, keys::worker_role(&name));
            }
            Ok(Done::Ok)
        }
        HostCommand::PlaceNode { name, node, desired } => {
            change(set, &name, |record| place(&name, record, node, desired))
        }
        HostCommand::TurnHost { name, from, to } => change(set, &name, |record| {
            if record.turn != from || !from.may_become(&to) {
                return Err(format!(
                    "host {name} was changed by another operation; check `bulkhead host list` and retry"
                ));
            }
            let other = all.iter().find(|(_, other)| other.turn.is_out() && other.az != record.az);
            if let Some((other, _)) = other.filter(|_| to.is_out()) {
                return Err(format!("host {other} in another AZ is still out of service"));
            }
            if let Some(restart) = restart.filter(|_| to.is_out() && !from.is_out()) {
                return Err(format!("a rollout is currently restarting {}", restart.process));
            }
            record.turn = to;
            Ok(())
        }),
    }
}

fn refused(why: String) -> Stop {
    Refusal::Host { why }.into()
}

fn invite(set: &mut ChangeSet<'_>, digest: &str, invitation: &Invitation, max: usize) -> Decision {
    let is_old = |(_, known): &(String, Invitation)| known.expires.plus(INVITATION_KEPT) < set.time();
    let (old, kept): (Vec<_>, Vec<_>) = super::read::invitations(set.view)?.into_iter().partition(is_old);
    if kept.len() >= max {
        return Err(refused(format!("the limit of {max} invitations per day has been reached; try again tomorrow")));
    }
    old.iter().for_each(|(digest, _)| set.put_invitation(digest, None));
    set.put_invitation(digest, Some(invitation));
    set.note_change("InviteHost".into(), format!("a host in {}", invitation.az));
    Ok(Done::Ok)
}

fn enrol(
    set: &mut ChangeSet<'_>,
    all: &[(HostName, HostRecord)],
    digest: &str,
    name: &HostName,
    record: &HostRecord,
    max: usize,
) -> Decision {
    let invitation = super::read::invitation(set.view, digest)?;
    let invitation = rules::usable(invitation, Some(&record.token_digest), set.time()).map_err(refused)?;
    if invitation.used_by.is_some() {
        let is_same = |(known, of): &(HostName, HostRecord)| {
            known == name
                && (&of.token_digest, &of.public_key, of.address)
                    == (&record.token_digest, &record.public_key, record.address)
        };
        return if all.iter().any(is_same) { Ok(Done::Ok) } else { Err(refused(hosts::rules::USED.into())) };
    }
    if all.len() >= max {
        return Err(refused(format!("the fleet has reached the limit of {max} hosts; remove one first")));
    }
    if read::hosts::removed(set.view, &record.token_digest)?.is_some() {
        return Err(refused(hosts::rules::REMOVED.into()));
    }
    if let Some(why) = hosts::rules::refuses_host(all, name, record) {
        return Err(refused(why));
    }
    if let Some(role) = &invitation.worker {
        set.put(keys::META, keys::worker_role(name), role);
    }
    set.put_invitation(digest, Some(&Invitation { used_by: Some(record.token_digest.clone()), ..invitation }));
    set.put_host(name, record)?;
    Ok(Done::Ok)
}

fn place(name: &HostName, record: &mut HostRecord, node: NodeRef, desired: Option<DesiredState>) -> Result<(), String> {
    let known = record.nodes.iter().position(|placed| placed.node.name() == node.name());
    match (known.map(|at| (at, record.nodes[at].desired)), desired) {
        (Some((at, DesiredState::Remove)), None) => drop(record.nodes.remove(at)),
        (Some((_, DesiredState::Remove)), Some(DesiredState::Run | DesiredState::Stop)) => {
            return Err(format!("node {} is being removed from host {name}", node.name()));
        }
        (Some((at, _)), Some(desired)) => record.nodes[at].desired = desired,
        (None, Some(desired)) => {
            // Beside its own predecessor, which has stopped, or alone.
            let is_in_the_way = |placed: &&Placed| placed.node.cell != node.cell || placed.desired == DesiredState::Run;
            if let Some(other) = record.nodes.iter().find(is_in_the_way) {
                return Err(format!("host {name} already has node {}", other.node.name()));
            }
            record.nodes.push(Placed { node, desired });
        }
        (Some(_) | None, None) => {}
    }
    if record.running().count() > 1 {
        return Err(format!("host {name} already runs another node"));
    }
    Ok(())
}

fn change(
    set: &mut ChangeSet<'_>,
    name: &HostName,
    change: impl FnOnce(&mut HostRecord) -> Result<(), String>,
) -> Decision {
    let before = read::hosts::host(set.view, name)?.ok_or_else(|| Refusal::NoSuchHost(name.clone()))?;
    let mut record = before.clone();
    change(&mut record).map_err(refused)?;
    if record != before {
        set.put_host(name, &HostRecord { version: before.version + 1, ..record })?;
    }
    Ok(Done::Ok)
}

impl ChangeSet<'_> {
    fn put_invitation(&mut self, digest: &str, record: Option<&Invitation>) {
        self.put_or_delete(keys::invitation(digest), record);
    }
}
