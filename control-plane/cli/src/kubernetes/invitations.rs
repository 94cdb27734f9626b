//! Invites the pods that have an empty volume. A pod whose name is already that of a host replaces that host.

use super::{
    CONTROL_PLANE_HOSTS, Pod, az_of,
    join::HARDWARE_FILE,
    settings::Settings,
    state::{FOUNDER_KEY, JoinProgress, ReleaseState, UNKNOWN_FOUNDER},
};
use crate::{
    CliError, Connection,
    endpoints::hosts::{self, InviteRequest, ReplaceHostRequest},
    host::init,
    limits::INVITATION_VALIDITY_SECONDS,
};
use bulkhead_hosting::{
    error::io_error_at,
    host_dir::{self, HostIdentity},
    protocol::{Host, HostRoles, HostState, InviteResponse},
};
use bulkhead_model::HostName;
use bulkhead_service::env::Clock;
use std::fs;

/// Takes the next step for one pod that is joining. Returns what it did, or what it is waiting for.
pub async fn advance(pod: &Pod, identity: &HostIdentity) -> Result<String, CliError> {
    let api = pod.options.connect()?;
    let all_hosts = api.call(hosts::LIST).await?;
    if all_hosts.is_empty()
        && let Some(hardware) = host_dir::read_json(&pod.host_dir.file_path(HARDWARE_FILE))?
    {
        let plan = Settings::read(pod)?.init_plan(identity.name.clone(), identity.address)?;
        init::enrol_first_host(&api, &pod.host_dir, &plan, hardware).await?;
        return Ok(format!("Registered host {}.", identity.name));
    }

    let state = ReleaseState::read(pod).await?;
    if state.founder().is_none() {
        state.set(pod, FOUNDER_KEY, UNKNOWN_FOUNDER.into()).await?;
        return Ok("Recorded the fleet again, because its Secret was lost.".into());
    }

    let now = Clock::system().machine_time();
    let mut problems = Vec::new();
    for (name, progress) in &state.joins {
        let host = all_hosts.iter().find(|host| host.name == *name);
        let needs_invitation = match progress {
            JoinProgress::Requested => true,
            JoinProgress::Invited(invitation) => invitation.expires_at <= now,
            JoinProgress::Joined => false,
        };

        // A host that is reporting has its volume. Its entry is left from before it joined.
        if needs_invitation && *name != identity.name && host.is_none_or(|host| host.report.is_none()) {
            match invite(&api, name, host.is_some()).await {
                Ok(invitation) => {
                    state.set_join(pod, name, Some(JoinProgress::Invited(invitation))).await?;
                    return Ok(format!("Invited pod {name} as a {} host.", host.map_or("new", |_| "replacement")));
                }
                Err(error) => problems.push(format!("Cannot invite pod {name}: {error}")),
            }
        } else if *progress == JoinProgress::Joined && host.is_some_and(|host| has_taken_over(host, &all_hosts)) {
            state.set_join(pod, name, None).await?;
            return Ok(format!("Host {name} is in service."));
        }
    }

    Ok(problems.join("\n"))
}

fn has_taken_over(host: &Host, all_hosts: &[Host]) -> bool {
    host.state == HostState::Serving && all_hosts.iter().all(|other| other.replaced_by.as_ref() != Some(&host.name))
}

async fn invite(api: &Connection, name: &HostName, is_replacement: bool) -> Result<InviteResponse, CliError> {
    let lifetime_seconds = INVITATION_VALIDITY_SECONDS;
    if is_replacement {
        return api.call_with_body(hosts::REPLACE.with_ids(name), &ReplaceHostRequest { lifetime_seconds }).await;
    }

    let az = az_of(name).ok_or_else(|| CliError::Failed("the name does not belong to a pod of the chart".into()))?;
    let roles = HostRoles { control_plane: CONTROL_PLANE_HOSTS.contains(&name.as_str()), router: true };
    api.call_with_body(hosts::INVITE, &InviteRequest { az, roles, lifetime_seconds, worker: None }).await
}

/// Tells the controller that this pod has joined, and removes the pod's marker once the controller has confirmed that
/// it is in service.
pub async fn finish_joining(pod: &Pod, name: &HostName) -> Result<String, CliError> {
    let marker = pod.joining_marker();
    if host_dir::read_text(&marker)?.is_none() {
        return Ok(String::new());
    }

    let state = ReleaseState::read(pod).await?;
    match state.joins.get(name) {
        Some(JoinProgress::Joined) => {}
        Some(_) => state.set_join(pod, name, Some(JoinProgress::Joined)).await?,
        None => {
            fs::remove_file(&marker).map_err(io_error_at(&marker))?;
            return Ok("This host is in service.".into());
        }
    }

    Ok("Waiting until this host is in service; see `bulkhead host list`.".into())
}
