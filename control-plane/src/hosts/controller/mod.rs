//! Schedules host restarts and drains, and keeps the control plane's Raft membership consistent with its hosts.

mod maintenance;

use crate::{
    context::{Context, controller::Controller},
    directory::{change_tracking::ChangeTracker, command::workers::WorkerCommand, keys, read},
    limits::RECONCILE_INTERVAL,
    provision::{
        ProvisionError,
        hosts::{
            HostProvisioner,
            maintenance::is_process_ready,
            rules::{CONTROL_PLANE_NODE_COUNT, ObservedHost},
        },
    },
};
use bulkhead_hosting::protocol::{CONTROL_PLANE_PROCESS, ports};
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_raft_store::{MembershipError, Replica};
use bulkhead_service::jobs::Job;
use maintenance::advance_maintenance;
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// The controller of hosts.
pub struct HostController {
    cx: Context,
    host_provisioner: Arc<HostProvisioner>,
    /// The version of the cached host records, and the number of changes to the hosts' reports, at the last pass that
    /// found nothing to do.
    revision_when_idle: Option<(u64, u64)>,
    worker_record_tracker: ChangeTracker,
}

impl HostController {
    pub fn new(cx: Context, host_provisioner: Arc<HostProvisioner>) -> Self {
        Self {
            cx,
            host_provisioner,
            revision_when_idle: None,
            worker_record_tracker: ChangeTracker::new(keys::META, keys::WORKER_PREFIX),
        }
    }
}

impl Job for HostController {
    const NAME: &'static str = "hosts";
    type Error = ProvisionError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.cx;
        let host_provisioner = &*self.host_provisioner;
        // Wait until the local replica of the directory is up to date, so that the cached host records include every
        // committed change.
        drop(cx.directory.linearizable_view().await?);

        let host_index = host_provisioner.index()?;
        let control_plane_hosts: Vec<_> =
            host_index.control_plane_hosts.iter().map(|host| host_provisioner.with_report(host)).collect();
        if let Err(error) = sync_membership(cx.directory.raft_replica(), &control_plane_hosts).await {
            tracing::info!(%error, "could not update the control plane's members to match its hosts yet");
        }

        let revision = (host_index.version, host_provisioner.reports.change_count());
        if self.worker_record_tracker.take_has_changed(&cx.directory) || self.revision_when_idle != Some(revision) {
            self.revision_when_idle = None;
            let is_idle = advance_maintenance(cx, host_provisioner).await?;
            remove_orphaned_workers(cx, host_provisioner).await?;
            self.revision_when_idle = is_idle.then_some(revision);
        }

        Ok(RECONCILE_INTERVAL)
    }
}

impl Controller for HostController {
    const RUNS_ON_HOLD: bool = true;
}

/// Removes the transfer workers of removed hosts once they are down. Removing one earlier is pointless, because a
/// connected worker would be recorded again.
async fn remove_orphaned_workers(cx: &Context, host_provisioner: &HostProvisioner) -> Result<(), ProvisionError> {
    let view = cx.directory.local_view();
    let workers = read::workers::all(&view)?;
    let removed_hosts = read::hosts::removed_hosts(&view)?;
    drop(view);
    for (name, worker) in workers {
        let was_removed = removed_hosts
            .iter()
            .any(|(_, host)| worker.admin_address == SocketAddr::new(host.address, ports::WORKER_ADMIN));
        if worker.down_since.is_some() && was_removed && host_provisioner.worker_token(&name)?.is_none() {
            cx.directory.propose(WorkerCommand::RemoveWorker { name }).await?;
        }
    }

    Ok(())
}

/// Updates the control plane's Raft membership to match its hosts. New hosts join as learners first. The voters only
/// change to a set of three, because two voters cannot tolerate a failure.
async fn sync_membership(replica: &Replica, control_plane_hosts: &[ObservedHost]) -> Result<(), MembershipError> {
    let desired: Vec<(&ObservedHost, NodeId)> =
        control_plane_hosts.iter().filter_map(|host| Some((host, host.record.control_plane_node_id?))).collect();
    let raft_status = replica.status();
    let desired_ids = desired.iter().map(|(_, node)| *node).collect::<Vec<_>>();
    let contains = |members: &[Member], node: NodeId| members.iter().any(|member| member.node == node);
    let has_all_hosts = desired.len() == CONTROL_PLANE_NODE_COUNT;
    let remaining_voters: Vec<NodeId> =
        desired_ids.iter().copied().filter(|node| contains(&raft_status.members, *node)).collect();
    let has_removed_members =
        raft_status.members.iter().chain(&raft_status.learners).any(|member| !desired_ids.contains(&member.node));

    // Remove the Raft member of a removed host first, because the host that replaces it may have the same address.
    if has_all_hosts && has_removed_members && !remaining_voters.is_empty() {
        return replica.set_members(&remaining_voters).await;
    }

    for (host, node) in &desired {
        let is_running = host
            .report
            .as_ref()
            .and_then(|report| report.process(CONTROL_PLANE_PROCESS))
            .is_some_and(|process| process.running.is_some());

        if is_running && !contains(&raft_status.members, *node) && !contains(&raft_status.learners, *node) {
            let peer = SocketAddr::new(host.record.address, ports::CONTROL_PLANE_PEER);
            replica.add_learner(&Member { node: *node, az: host.record.az.clone(), peer_address: peer }).await?;
        }
    }

    if has_all_hosts
        && remaining_voters != desired_ids
        && desired.iter().all(|(host, _)| is_process_ready(host, CONTROL_PLANE_PROCESS))
    {
        tracing::info!(ids = ?desired_ids, "changing the control plane's voters");
        replica.set_members(&desired_ids).await?;
    }

    Ok(())
}
