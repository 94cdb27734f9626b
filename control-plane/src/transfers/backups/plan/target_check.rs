//! Checks the backup target from this control plane node or from a worker.

use crate::{
    context::Context,
    directory::{
        read,
        record::backups::{TargetCheck, TargetChecker},
        rules::standalone,
    },
    dispatch::connections::WorkerConnection,
    limits::{
        POLL_INTERVAL, PROCESS_DOWN_AFTER,
        backups::{MISSING_BACKUPS_MAX, NEW_TARGET_WAIT, TARGET_CHECK_ERROR_CHARS_MAX},
    },
};
use bulkhead_api::BackupTarget;
use bulkhead_hosting::{
    host_config::{DIR_NAME, use_local_path},
    protocol::is_standalone_az,
};
use bulkhead_model::{AccountId, HostName, NodeId, api::control_plane::FleetProcess};
use bulkhead_raft_store::StoreError;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository, CheckTarget};
use http::Uri;
use std::{collections::BTreeSet, net::IpAddr, path::Path};

/// The `statfs` types of file systems whose data is on the machine that mounts them: ext2 to ext4, XFS, Btrfs, ZFS,
/// F2FS, bcachefs, overlayfs, tmpfs, ramfs, FAT, exFAT and NTFS.
const LOCAL_FILE_SYSTEMS: [u32; 12] = [
    0xEF53,
    0x5846_5342,
    0x9123_683E,
    0x2FC1_2FC1,
    0xF2F5_2010,
    0xCA45_1A4E,
    0x794C_7630,
    0x0102_1994,
    0x8584_58F6,
    0x4D44,
    0x2011_BAB0,
    0x7366_746E,
];

/// Checks the target, on `worker` if one is given. Otherwise the check runs on this node, and includes the key. Returns
/// `None` if the worker cannot run checks.
pub async fn run(
    cx: &Context,
    worker: Option<&WorkerConnection>,
    task: &CheckTarget,
) -> Result<Option<TargetCheck>, StoreError> {
    if let Some(worker) = worker {
        let result = cx.transfer_dispatcher.run_on_worker(worker, task).await;
        return result.map(|result| describe_result(cx, Some(worker), task, result)).transpose();
    }

    let opened = BackupRepository::open(task.target.clone(), &cx.env).await.map(drop);
    let is_opened = opened.is_ok();
    let result = match opened {
        Ok(()) => task.find_missing_backups(&cx.env).await,
        Err(error) => Err(error),
    };

    let fleet_host = if is_opened { find_fleet_host(cx, &task.target.location).await? } else { None };
    Ok(Some(TargetCheck { fleet_host, ..describe_result(cx, None, task, result)? }))
}

/// Returns the process that makes a check: `worker`, or otherwise this node.
pub fn checker(cx: &Context, worker: Option<&WorkerConnection>) -> TargetChecker {
    worker.map_or(TargetChecker::ControlPlane(cx.node_id), |worker| TargetChecker::Worker(worker.name.clone()))
}

/// Converts the missing backups or the error of a check into its record.
pub fn describe_result(
    cx: &Context,
    worker: Option<&WorkerConnection>,
    task: &CheckTarget,
    result: Result<BTreeSet<AccountId>, BackupError>,
) -> Result<TargetCheck, StoreError> {
    let process_name = match (worker, own_host(cx)?) {
        (Some(worker), _) => format!("worker {}", worker.name),
        (None, Some(host)) => format!("control-plane-{host}"),
        (None, None) => format!("control-plane-{}", cx.node_id),
    };

    let error: Option<String> = match &result {
        Ok(missing) if missing.len() < MISSING_BACKUPS_MAX => None,
        Ok(_) => Some(format!("the latest backups of at least {MISSING_BACKUPS_MAX} accounts were not found")),
        Err(error) => Some(error.to_string().chars().take(TARGET_CHECK_ERROR_CHARS_MAX).collect()),
    };

    let mut check = TargetCheck {
        checker: checker(cx, worker),
        process_name,
        error,
        missing_backups: result.unwrap_or_default().into_iter().take(MISSING_BACKUPS_MAX).collect(),
        newest_backup_at: None,
        fleet_host: None,
    };
    if check.has_failed() {
        check.newest_backup_at = task.backups.iter().map(|(_, point)| point.at).max();
    }

    Ok(check)
}

/// Returns the host on which this node runs, if the fleet has hosts.
fn own_host(cx: &Context) -> Result<Option<HostName>, StoreError> {
    let hosts = read::hosts::hosts(&cx.directory.local_view())?;
    Ok(hosts.into_iter().find(|(_, host)| host.control_plane_node_id == Some(cx.node_id)).map(|(name, _)| name))
}

/// Returns the host of this fleet that stores the target, as far as this node can tell.
async fn find_fleet_host(cx: &Context, location: &str) -> Result<Option<HostName>, StoreError> {
    let Some(own_host) = own_host(cx)? else { return Ok(None) };
    if !location.contains("://") {
        let path = location.to_owned();
        // Another disk is enough for a standalone server, whose known risk is the loss of its own disk.
        let is_standalone = standalone::is_only_cell(cx.directory.local_cells()?.values());
        let server_dir =
            cx.provisioner.host_provisioner().filter(|_| is_standalone).map(|hosts| hosts.config.dir.clone());
        let check = move || {
            is_on_local_file_system(&path) && !server_dir.is_some_and(|dir| are_on_different_devices(&dir, &path))
        };
        let is_local = cx.env.tasks.run_blocking_work(check).await;
        return Ok(is_local.unwrap_or(false).then_some(own_host));
    }

    let addresses = resolve(location).await.unwrap_or_default();
    if addresses.iter().any(IpAddr::is_loopback) {
        return Ok(Some(own_host));
    }

    let hosts = read::hosts::hosts(&cx.directory.local_view())?;
    Ok(hosts.into_iter().find(|(_, host)| addresses.contains(&host.address)).map(|(name, _)| name))
}

fn is_on_local_file_system(path: &str) -> bool {
    let file_system_type = rustix::fs::statfs(path).ok().and_then(|status| u32::try_from(status.f_type).ok());
    file_system_type.is_some_and(|file_system_type| LOCAL_FILE_SYSTEMS.contains(&file_system_type))
}

fn are_on_different_devices(dir: &Path, path: &str) -> bool {
    let statuses = rustix::fs::stat(dir).ok().zip(rustix::fs::stat(path).ok());
    statuses.is_some_and(|(first, second)| first.st_dev != second.st_dev)
}

/// Returns the addresses of a URL's host. A name may be known only to a proxy, so a failure is not an error.
async fn resolve(url: &str) -> Option<Vec<IpAddr>> {
    let host = url.parse::<Uri>().ok()?.host()?.trim_matches(['[', ']']).to_owned();
    let addresses = tokio::net::lookup_host((host, 0_u16)).await.ok()?;
    Some(addresses.map(|address| address.ip().to_canonical()).collect())
}

/// Returns the target with the paths of this host's copies of its files, if the control plane has moved here from a
/// standalone server and the target still has the server's paths.
pub fn target_with_local_files(cx: &Context, target: &BackupTarget) -> Option<BackupTarget> {
    let has_moved = cx.directory.raft_replica().status().learners.iter().any(|learner| is_standalone_az(&learner.az));
    let files_dir = cx.provisioner.host_provisioner().filter(|_| has_moved)?.config.dir.join(DIR_NAME);

    let mut local_target = target.clone();
    let optional_files = local_target.credentials_file.iter_mut().chain(&mut local_target.ca_file);
    for file in optional_files.chain([&mut local_target.key_file]) {
        use_local_path(file, &files_dir);
    }
    (local_target != *target).then_some(local_target)
}

/// Returns the members of the control plane, except those that have stopped reporting to this node.
pub fn running_nodes(cx: &Context) -> Vec<NodeId> {
    let is_starting = cx.env.clock.now() < cx.health.started_at + PROCESS_DOWN_AFTER;
    let cutoff = cx.env.clock.wall_time().minus(PROCESS_DOWN_AFTER);
    let report_times = cx.process_reports.last_report_times();
    let is_reporting = |node: NodeId| {
        report_times.iter().any(|(process, at)| *process == FleetProcess::ControlPlane { node } && *at >= cutoff)
    };

    let mut nodes: Vec<_> = cx.directory.raft_replica().status().members.iter().map(|member| member.node).collect();
    nodes.retain(|node| *node == cx.node_id || is_starting || is_reporting(*node));
    nodes
}

/// Waits briefly until the running nodes have checked a target that was just set. On hosts, it also waits for failed
/// checks to be repeated, because the target's files may still be on their way.
pub async fn wait_for_checks(cx: &Context) -> Result<(), StoreError> {
    let is_on_hosts = cx.provisioner.host_provisioner().is_some();
    let nodes = running_nodes(cx);
    if nodes.len() == 1 && !is_on_hosts {
        return Ok(());
    }

    let deadline = cx.env.clock.now() + NEW_TARGET_WAIT;
    while cx.env.clock.now() < deadline {
        let checks = read::backups::target_checks(&cx.directory.local_view())?;
        let is_final = |check: &TargetCheck| check.error.is_none() || !is_on_hosts;
        if nodes.iter().all(|node| checks.get(&TargetChecker::ControlPlane(*node)).is_some_and(is_final)) {
            break;
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Ok(())
}
