//! Takes over a data disk of the node that this one has replaced.
//!
//! The extents move to this node's own directory on the disk, because a host deletes the directories of removed nodes.

use super::{Outage, candidate::Candidate, label::Label};
use crate::{Admin, error::AdminError};
use bulkhead_cell_limits::DISK_LABEL_INTERVAL;
use bulkhead_model::{NodeId, api::cell::NodeDisk, text};
use bulkhead_service::jobs::Job;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

/// Adopts the predecessor's data on the disks with which a new node starts, as after a replacement on the same host.
pub struct AdoptDisks(Admin);

impl AdoptDisks {
    pub fn new(admin: Admin) -> Self {
        admin.disks.is_adopting.store(!admin.shared_mounts().is_empty(), Ordering::SeqCst);
        Self(admin)
    }
}

impl Job for AdoptDisks {
    const NAME: &'static str = "disk adoption";
    type Error = io::Error;

    async fn step(&mut self) -> io::Result<Duration> {
        let admin = &self.0;
        if admin.disks.is_adopting() {
            let _change = admin.disks.running.lock().await;
            let mut is_waiting = false;
            for mount in admin.shared_mounts() {
                is_waiting |= !admin.adopt_all(mount).await.map_err(io::Error::other)?;
            }
            admin.disks.is_adopting.store(is_waiting, Ordering::SeqCst);
        }
        Ok(DISK_LABEL_INTERVAL)
    }
}

impl Admin {
    /// The mount points on which this node has a directory of its name, beside which other nodes may have theirs.
    fn shared_mounts(&self) -> Vec<PathBuf> {
        let disks = self.chunks.local().disks().into_iter().skip(1);
        let named = disks.filter(|disk| disk.is_in_service() && disk.path().ends_with(self.node_name()));
        named.filter_map(|disk| disk.path().parent().map(Path::to_owned)).collect()
    }

    /// Returns false if the owner of some data has not left the cell yet.
    async fn adopt_all(&self, mount: PathBuf) -> Result<bool, AdminError> {
        let path = mount.to_string_lossy().into_owned();
        let failed = |error: io::Error| AdminError::Disk(format!("cannot use {path}: {error}"));
        for (old_dir, label) in self.on_files(move || find_labels(&mount)).await.map_err(failed)? {
            if label.node >= self.identity.node || !label.is_sealed_with(&self.cell_key) {
                continue;
            }
            let slots = self.index.replica().status().slots;
            if !slots.contains_key(&self.identity.node) || self.index.replica().voter_sets().len() > 1 {
                return Ok(false);
            }
            if self.check_predecessor(&label).is_ok() {
                self.adopt_directory(&path, old_dir.clone(), &label, false).await?;
                self.on_files(move || Label::remove(&old_dir)).await.map_err(failed)?;
            }
        }
        Ok(true)
    }

    /// Returns `None` if the disk at `path` has no label of another node.
    pub(super) async fn adopt_disk(&self, path: &str, shared_device: bool) -> Result<Option<NodeDisk>, AdminError> {
        let failed = |error: io::Error| AdminError::Disk(format!("cannot use {path}: {error}"));
        let mount = PathBuf::from(path);
        let labels = self.on_files(move || find_labels(&mount)).await.map_err(failed)?;
        let identity = &self.identity;
        let is_other_node = |label: &Label| label.cell == identity.cell && label.node != identity.node;
        // Node ids increase, so the last owner has the highest.
        let last = labels.into_iter().filter(|(_, label)| is_other_node(label)).max_by_key(|(_, label)| label.node);
        let Some((old_dir, label)) = last else { return Ok(None) };
        self.adopt_directory(path, old_dir, &label, shared_device).await.map(Some)
    }

    async fn adopt_directory(
        &self,
        path: &str,
        old_dir: PathBuf,
        label: &Label,
        shared_device: bool,
    ) -> Result<NodeDisk, AdminError> {
        let failed = |error: io::Error| AdminError::Disk(format!("cannot use {path}: {error}"));
        // The membership below must be current.
        self.index.read(self.deadline()).await?;
        self.check_predecessor(label).map_err(failed)?;
        let old_name = format!("{}-{}", label.cell, label.node);
        let mount = old_dir.parent().filter(|_| old_dir.ends_with(old_name)).unwrap_or(Path::new(path));

        let known = self.find_disk(mount);
        let dir = match &known {
            Some(disk) => disk.path().to_owned(),
            None => {
                self.check_disk(Candidate { is_adopted: true, ..self.candidate(mount.into(), shared_device) }).await?
            }
        };
        let local = self.chunks.local();
        let left = local.inherit_extents(old_dir.clone(), dir.clone()).await.map_err(failed)?;
        if known.is_some() {
            local.take_out(&dir, Outage::Offline)?;
        }
        let disk = self.open_disk(known.map(|_| dir.clone()), dir).await?;
        if left > 0 {
            return Err(AdminError::Disk(format!(
                "the disk was added, but {} could not be moved from {}; check the node's log, and repeat the command",
                text::count(left, "file"),
                old_dir.display()
            )));
        }
        Ok(disk)
    }

    fn check_predecessor(&self, label: &Label) -> io::Result<()> {
        let refuse =
            |reason: &str| Err(io::Error::other(format!("it belongs to node {}-{}{reason}", label.cell, label.node)));
        if !label.is_sealed_with(&self.cell_key) {
            return refuse(" of another cell with the same name");
        }
        let group = self.index.replica().status();
        if group.slots.contains_key(&label.node) {
            return refuse(", which is still a member; replace that node first");
        }

        // With one node in each AZ, slots are not inherited.
        let in_az: Vec<NodeId> =
            group.members.iter().filter(|member| member.az == label.az).map(|member| member.node).collect();
        let has_slot =
            |node: &&NodeId| in_az.len() == 1 || group.slots.get(node).is_some_and(|slot| slot.number() == label.slot);
        match in_az.iter().find(has_slot) {
            Some(successor) if *successor == self.identity.node => Ok(()),
            Some(successor) => refuse(&format!("; add it to its successor {}-{successor}", label.cell)),
            None => refuse(", which has no successor"),
        }
    }
}

/// The labels of `mount` and of its subdirectories.
fn find_labels(mount: &Path) -> io::Result<Vec<(PathBuf, Label)>> {
    let mut dirs = vec![mount.to_owned()];
    for entry in fs::read_dir(mount)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name() != "lost+found" {
            dirs.push(entry.path());
        }
    }

    let mut labels = Vec::new();
    for dir in dirs {
        match Label::read(&dir) {
            Ok(label) => labels.extend(label.map(|label| (dir, label))),
            // The node recognises its own disks without a label, and refuses all others.
            Err(error) => tracing::warn!(dir = %dir.display(), %error, "cannot read the label of a disk"),
        }
    }
    Ok(labels)
}
