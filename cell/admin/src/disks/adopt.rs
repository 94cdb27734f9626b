//! Adopts (takes over) a data disk of this node's predecessor, the node that this one has replaced.
//!
//! The extent files are moved into this node's own directory on the disk, because the host agent deletes the
//! directories of removed nodes.

use super::{DiskOutage, candidate::CandidateDisk, label::DiskLabel};
use crate::{AdminState, error::AdminError};
use bulkhead_cell_limits::DISK_LABEL_INTERVAL;
use bulkhead_model::{NodeId, api::cell::NodeDisk, text};
use bulkhead_service::jobs::Job;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

/// A background job that adopts the predecessor's data on the disks that a new node starts with. This is needed when a
/// node is replaced on the same host.
pub struct DiskAdoptionJob(AdminState);

impl DiskAdoptionJob {
    pub fn new(admin: AdminState) -> Self {
        admin.disk_changes.is_adoption_pending.store(!admin.mounts_with_node_dir().is_empty(), Ordering::SeqCst);
        Self(admin)
    }
}

impl Job for DiskAdoptionJob {
    const NAME: &'static str = "disk adoption";
    type Error = io::Error;

    async fn step(&mut self) -> io::Result<Duration> {
        let admin = &self.0;
        if admin.disk_changes.is_adoption_pending() {
            let _change_guard = admin.disk_changes.change_lock.lock().await;
            let mut must_retry = false;
            for mount in admin.mounts_with_node_dir() {
                must_retry |= !admin.try_adopt_directories(mount).await.map_err(io::Error::other)?;
            }
            admin.disk_changes.is_adoption_pending.store(must_retry, Ordering::SeqCst);
        }

        Ok(DISK_LABEL_INTERVAL)
    }
}

impl AdminState {
    /// Returns the mount points on which this node stores its data in a subdirectory that has the node's name. Other
    /// nodes may have subdirectories there too.
    fn mounts_with_node_dir(&self) -> Vec<PathBuf> {
        let disks = self.chunk_store.local_store().disks().into_iter().skip(1);
        let node_directories = disks.filter(|disk| disk.is_in_service() && disk.path().ends_with(self.node_name()));
        node_directories.filter_map(|disk| disk.path().parent().map(Path::to_owned)).collect()
    }

    /// Adopts the predecessor's directories on `mount`. Returns false if a membership change must finish first.
    async fn try_adopt_directories(&self, mount: PathBuf) -> Result<bool, AdminError> {
        let path = mount.to_string_lossy().into_owned();
        let to_disk_error = |error: io::Error| AdminError::DiskChangeFailed(format!("cannot use {path}: {error}"));
        for (old_dir, label) in self.run_file_io(move || find_labels(&mount)).await.map_err(to_disk_error)? {
            if label.node >= self.properties.node || !label.is_authenticated_by(&self.cell_key) {
                continue;
            }

            let slots = self.index.replica().status().slots;
            if !slots.contains_key(&self.properties.node) || self.index.replica().voter_sets().len() > 1 {
                return Ok(false);
            }

            if self.check_predecessor(&label).is_ok() {
                self.adopt_directory(&path, old_dir.clone(), &label, false).await?;
                self.run_file_io(move || DiskLabel::remove(&old_dir)).await.map_err(to_disk_error)?;
            }
        }

        Ok(true)
    }

    /// Adopts the data of the node that last used the disk at `path`. Returns `None` if no label file on the disk
    /// identifies another node of this cell.
    pub(super) async fn adopt_disk(
        &self,
        path: &str,
        allow_shared_device: bool,
    ) -> Result<Option<NodeDisk>, AdminError> {
        let to_disk_error = |error: io::Error| AdminError::DiskChangeFailed(format!("cannot use {path}: {error}"));
        let mount = PathBuf::from(path);
        let labels = self.run_file_io(move || find_labels(&mount)).await.map_err(to_disk_error)?;
        let properties = &self.properties;
        let is_other_node = |label: &DiskLabel| label.cell == properties.cell && label.node != properties.node;

        // Node ids only increase, so the label with the highest id belongs to the disk's most recent owner.
        let latest_label =
            labels.into_iter().filter(|(_, label)| is_other_node(label)).max_by_key(|(_, label)| label.node);
        let Some((old_dir, label)) = latest_label else { return Ok(None) };
        self.adopt_directory(path, old_dir, &label, allow_shared_device).await.map(Some)
    }

    async fn adopt_directory(
        &self,
        path: &str,
        old_dir: PathBuf,
        label: &DiskLabel,
        allow_shared_device: bool,
    ) -> Result<NodeDisk, AdminError> {
        let to_disk_error = |error: io::Error| AdminError::DiskChangeFailed(format!("cannot use {path}: {error}"));
        // A linearizable read ensures that the membership checked below is current.
        self.index.linearizable_view(self.deadline()).await?;
        self.check_predecessor(label).map_err(to_disk_error)?;
        let old_node_name = format!("{}-{}", label.cell, label.node);
        let mount = old_dir.parent().filter(|_| old_dir.ends_with(old_node_name)).unwrap_or(Path::new(path));

        let existing_disk = self.find_disk(mount);
        let dir = match &existing_disk {
            Some(disk) => disk.path().to_owned(),
            None => {
                self.check_disk(CandidateDisk {
                    is_from_predecessor: true,
                    ..self.candidate_disk(mount.into(), allow_shared_device)
                })
                .await?
            }
        };

        let local_store = self.chunk_store.local_store();
        let unmoved_file_count =
            local_store.take_over_extents(old_dir.clone(), dir.clone()).await.map_err(to_disk_error)?;
        if existing_disk.is_some() {
            local_store.take_out_of_service(&dir, DiskOutage::Offline)?;
        }

        let disk = self.open_disk(existing_disk.map(|_| dir.clone()), dir).await?;
        if unmoved_file_count > 0 {
            return Err(AdminError::DiskChangeFailed(format!(
                "the disk was added, but {} could not be moved from {}; check the node's log, and repeat the command",
                text::format_count(unmoved_file_count, "file"),
                old_dir.display()
            )));
        }

        Ok(disk)
    }

    fn check_predecessor(&self, label: &DiskLabel) -> io::Result<()> {
        let ownership_error =
            |reason: &str| Err(io::Error::other(format!("it belongs to node {}-{}{reason}", label.cell, label.node)));
        if !label.is_authenticated_by(&self.cell_key) {
            return ownership_error(" of another cell with the same name");
        }

        let replica_status = self.index.replica().status();
        if replica_status.slots.contains_key(&label.node) {
            return ownership_error(", which is still a member; replace that node first");
        }

        // Find the successor of the node in the label. Normally this is the node that inherited its slot. If the AZ has
        // only one node, slots are not inherited, and that node is the successor.
        let nodes_in_az: Vec<NodeId> =
            replica_status.members.iter().filter(|member| member.az == label.az).map(|member| member.node).collect();
        let is_successor = |node: &&NodeId| {
            nodes_in_az.len() == 1 || replica_status.slots.get(node).is_some_and(|slot| slot.number() == label.slot)
        };

        match nodes_in_az.iter().find(is_successor) {
            Some(successor) if *successor == self.properties.node => Ok(()),
            Some(successor) => ownership_error(&format!("; add it to its successor {}-{successor}", label.cell)),
            None => ownership_error(", which has no successor"),
        }
    }
}

/// Returns the disk labels found in `mount` and its subdirectories.
fn find_labels(mount: &Path) -> io::Result<Vec<(PathBuf, DiskLabel)>> {
    let mut dirs = vec![mount.to_owned()];
    for entry in fs::read_dir(mount)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name() != "lost+found" {
            dirs.push(entry.path());
        }
    }

    let mut labels = Vec::new();
    for dir in dirs {
        match DiskLabel::read(&dir) {
            Ok(label) => labels.extend(label.map(|label| (dir, label))),
            // Skipping an unreadable label is safe. The node does not need a label to recognise its own disks, and it
            // rejects any other non-empty disk that has none.
            Err(error) => tracing::warn!(dir = %dir.display(), %error, "cannot read the label of a disk"),
        }
    }

    Ok(labels)
}
