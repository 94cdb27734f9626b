//! Creates and removes the directories of a host's nodes.
//!
//! A node keeps chunks on every mounted disk that has a directory with its name. Its index is in `nodes/NAME/data`. If
//! the index belongs on an additional disk, that path is a symbolic link, so the node cannot start with an empty index
//! while the disk is not mounted.

use bulkhead_hosting::{
    allocation::{Allocations, NodeAllocation},
    error::{HostError, io_error_at},
    files::{create_private_dir, write_if_missing},
    host_dir::{self, HostDir},
    protocol::{NodeRef, NodeSetup},
};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

const ALLOCATION_FILE: &str = "allocation.json";

/// The directory on an additional disk that holds a node's index.
fn index_dir(disk: &Path, node: &NodeRef) -> PathBuf {
    disk.join(format!("{}.index", node.name()))
}

/// Whether the node has a directory on this host. Fails if the directory belongs to another cell with the same name.
pub(super) fn exists(host_dir: &HostDir, node: &NodeRef) -> Result<bool, HostError> {
    let file = host_dir.node_dir(node).join("node.json");
    match host_dir::read_json::<NodeRef>(&file)? {
        Some(existing) if existing.cell_created_at != node.cell_created_at => Err(HostError::InvalidFile {
            file,
            reason: "the data belongs to another cell with the same name and was not changed".into(),
        }),
        existing => Ok(existing.is_some()),
    }
}

/// Creates the files that a node needs to start, unless they exist.
pub(super) fn prepare(host_dir: &HostDir, node: &NodeRef, setup: &NodeSetup) -> Result<(), HostError> {
    let dir = host_dir.node_dir(node);
    if !exists(host_dir, node)? {
        create_private_dir(&dir)?;
        create_data_dirs(host_dir, node, setup.allocation.as_ref())?;
        setup
            .allocation
            .iter()
            .try_for_each(|allocation| host_dir::write_json(&dir.join(ALLOCATION_FILE), allocation))?;
        host_dir::write_json(&dir.join("node.json"), node)?;
    }

    write_if_missing(&dir.join("blueprint.toml"), || setup.blueprint.clone())?;
    for (name, secret) in
        [("admin.token", &setup.admin_token), ("peer.token", &setup.peer_token), ("cell.key", &setup.cell_key)]
    {
        write_if_missing(&dir.join(name), || secret.0.clone())?;
    }
    Ok(())
}

/// Creates a new node's directories on its disks. A node without an allocation gets all disks.
fn create_data_dirs(host_dir: &HostDir, node: &NodeRef, allocation: Option<&NodeAllocation>) -> Result<(), HostError> {
    let mounted_disks = host_dir.mounted_disks()?;
    let disks: Vec<PathBuf> = match allocation {
        Some(allocation) => allocation.disks.iter().map(|share| share.path.clone().into()).collect(),
        None => [host_dir.dir.clone()].into_iter().chain(mounted_disks.clone()).collect(),
    };

    for (position, disk) in disks.iter().enumerate().filter(|(_, disk)| **disk != host_dir.dir) {
        if !mounted_disks.contains(disk) {
            return Err(HostError::InvalidFile { file: disk.clone(), reason: "no disk is mounted there".into() });
        }

        let dir = if position == 0 { index_dir(disk, node) } else { disk.join(node.name()) };
        create_private_dir(&dir)?;
        fs::File::open(disk).and_then(|parent| parent.sync_all()).map_err(io_error_at(disk))?;

        let link = host_dir.node_dir(node).join("data");
        if position == 0 && fs::read_link(&link).ok().as_ref() != Some(&dir) {
            host_dir::not_found_as_none(fs::remove_file(&link))
                .and_then(|_| symlink(&dir, &link))
                .map_err(io_error_at(&link))?;
        }
    }

    Ok(())
}

/// Returns the directories on additional disks in which the node keeps chunks. A disk that cannot be read is included,
/// so that the node reports the failure.
pub(super) fn chunk_dirs(host_dir: &HostDir, node: &NodeRef) -> Result<Vec<PathBuf>, HostError> {
    let dirs = host_dir.mounted_disks()?.into_iter().map(|disk| disk.join(node.name()));
    Ok(dirs.filter(|dir| !matches!(dir.try_exists(), Ok(false))).collect())
}

/// Returns the allocation with which the node was created. The agent keeps it in case the directory is lost.
pub(super) fn allocation(host_dir: &HostDir, node: &NodeRef) -> Result<Option<NodeAllocation>, HostError> {
    host_dir::read_json(&host_dir.node_dir(node).join(ALLOCATION_FILE))
}

pub(super) fn allocations(host_dir: &HostDir, nodes: &[NodeRef]) -> Result<Allocations, HostError> {
    let mut allocations = Allocations::new();
    for node in nodes {
        allocations.extend(allocation(host_dir, node)?.map(|allocation| (node.name(), allocation)));
    }
    Ok(allocations)
}

/// Deletes all data of a node that has stopped.
pub fn remove(host_dir: &HostDir, node: &NodeRef) -> Result<(), HostError> {
    // Remove the node's own directory last. The removal is retried only as long as that directory exists, so an
    // interruption leaves no data behind.
    let node_dir = host_dir.node_dir(node);
    let disks = host_dir.mounted_disks()?;
    let dirs_on_disks = disks.iter().flat_map(|disk| [disk.join(node.name()), index_dir(disk, node)]);

    dirs_on_disks
        .chain([node_dir.join("data"), node_dir.clone()])
        .try_for_each(|dir| host_dir::not_found_as_none(fs::remove_dir_all(&dir)).map(drop).map_err(io_error_at(&dir)))
}
