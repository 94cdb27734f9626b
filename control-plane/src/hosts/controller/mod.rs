//! Schedules host restarts and drains, carries out replacements of hosts, and keeps the control plane's Raft membership
//! consistent with its hosts.

mod maintenance;
mod membership;
mod replacement;

use crate::{
    context::{Context, controller::Controller},
    directory::{change_tracking::ChangeTracker, command::workers::WorkerCommand, keys, read},
    limits::RECONCILE_INTERVAL,
    provision::{ProvisionError, hosts::HostProvisioner},
};
use bulkhead_hosting::protocol::ports;
use bulkhead_service::jobs::Job;
use maintenance::advance_maintenance;
use membership::sync_membership;
use replacement::advance_replacements;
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

        sync_membership(cx, host_provisioner).await?;
        advance_replacements(cx, host_provisioner).await?;

        let host_index = host_provisioner.index()?;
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

/// Removes the transfer workers of removed hosts and roles once they are down. Removing one earlier is pointless,
/// because a connected worker would be recorded again.
async fn remove_orphaned_workers(cx: &Context, host_provisioner: &HostProvisioner) -> Result<(), ProvisionError> {
    let view = cx.directory.local_view();
    let workers = read::workers::all(&view)?;
    let removed_hosts = read::hosts::removed_hosts(&view)?;
    let removed_roles = read::hosts::all_removed_roles(&view)?;
    drop(view);

    for (name, worker) in workers {
        let was_removed = removed_hosts
            .iter()
            .any(|(_, host)| worker.admin_address == SocketAddr::new(host.address, ports::WORKER_ADMIN));
        let has_lost_role = removed_roles.iter().any(|(host, _)| host.as_str() == name);
        if worker.down_since.is_some()
            && (was_removed || has_lost_role)
            && host_provisioner.worker_token(&name)?.is_none()
        {
            cx.directory.propose(WorkerCommand::RemoveWorker { name }).await?;
        }
    }

    Ok(())
}
