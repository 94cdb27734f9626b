//! `/admin/v1/disks`: adds, replaces and removes the disks of this node while it runs.
//!
//! The caller must make sure that a replaced disk holds no last copy. The files on that disk are never changed.

mod adopt;
mod candidate;
mod label;
mod saved;

pub use adopt::AdoptDisks;
pub use label::LabelDisks;
pub use saved::SavedDisks;

use super::{Admin, accounts::json, error::AdminError, storage};
use axum::{Json, extract::State};
use bulkhead_cell_chunks::{DiskChangeError, DiskStore, Outage, health::DiskState};
use bulkhead_model::api::cell::{AddDisk, NodeDisk, NodeDiskState, RemoveDisk, ReplaceDisk};
use bytes::Bytes;
use candidate::Candidate;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{Mutex, oneshot};

/// The state that changes of disks share.
#[derive(Clone)]
pub struct DiskChanges {
    data: PathBuf,
    running: Arc<Mutex<()>>,
    is_adopting: Arc<AtomicBool>,
}

impl DiskChanges {
    /// `data` is the node's data directory.
    pub fn new(data: &Path) -> Self {
        Self { data: data.to_owned(), running: Arc::default(), is_adopting: Arc::default() }
    }

    /// Whether the node's disks may still have its predecessor's data, which the end of the replacement would delete.
    pub(crate) fn is_adopting(&self) -> bool {
        self.is_adopting.load(Ordering::SeqCst)
    }
}

pub(super) async fn add(State(admin): State<Admin>, body: Bytes) -> Result<Json<NodeDisk>, AdminError> {
    admin.change_disks(admin.clone().add_disk(json(&body)?)).await
}

pub(super) async fn replace(State(admin): State<Admin>, body: Bytes) -> Result<Json<NodeDisk>, AdminError> {
    admin.change_disks(admin.clone().replace_disk(json(&body)?)).await
}

pub(super) async fn remove(State(admin): State<Admin>, body: Bytes) -> Result<Json<NodeDisk>, AdminError> {
    admin.change_disks(admin.clone().remove_disk(json(&body)?)).await
}

impl Admin {
    /// Runs one change at a time. The change continues if the caller disconnects.
    async fn change_disks(
        &self,
        change: impl Future<Output = Result<NodeDisk, AdminError>> + Send + 'static,
    ) -> Result<Json<NodeDisk>, AdminError> {
        let busy = |_| AdminError::Disk("the node is already adding or replacing a disk; retry later".into());
        let guard = Arc::clone(&self.disks.running).try_lock_owned().map_err(busy)?;
        let (done, result) = oneshot::channel();
        let stopping = self.env.tasks.stopping();
        self.env.tasks.spawn("change disks", async move {
            let changed = stopping.run_until_cancelled(change).await;
            drop(guard);
            if let Err(Some(Err(error))) = done.send(changed) {
                tracing::error!(%error, "a disk was not added or replaced");
            }
        });
        result.await.ok().flatten().ok_or(AdminError::Unconfirmed)?.map(Json)
    }

    async fn add_disk(self, AddDisk { path, shared_device, reuse }: AddDisk) -> Result<NodeDisk, AdminError> {
        if reuse
            && self.env.tasks.simulated().is_none()
            && let Some(disk) = self.adopt_disk(&path, shared_device).await?
        {
            return Ok(disk);
        }
        let Some(known) = self.find_disk(&path) else {
            let dir = self.check_disk(Candidate { reuse, ..self.candidate(path.into(), shared_device) }).await?;
            return self.open_disk(None, dir).await;
        };
        let dir = known.path().to_owned();
        // The last data disk of a node stays in service even if its errors have stopped its writes.
        let refuses_writes = !known.takes_writes() || matches!(known.state(), DiskState::Failed { .. });
        match known.outage() {
            Some(Outage::Failed(_) | Outage::Offline) if !self.has_index(&known) => {}
            None if refuses_writes && !self.has_index(&known) => {}
            None | Some(_) => {
                let node = self.node_name();
                let state = self.describe(&known).state.name();
                return Err(AdminError::Disk(format!(
                    "{path} is already a disk of node {node} ({state}). To replace it, use `bulkhead disk replace`"
                )));
            }
        }
        if self.env.tasks.simulated().is_none() {
            let lock = dir.join("lock");
            self.on_files(move || lock.metadata()).await.map_err(|why| {
                AdminError::Disk(format!("cannot find the files of {path}: {why}. Use `bulkhead disk replace`"))
            })?;
        }
        if known.is_in_service() {
            self.chunks.local().take_out(&dir, Outage::Offline)?;
        }
        self.open_disk(Some(dir.clone()), dir).await
    }

    async fn replace_disk(self, wanted: ReplaceDisk) -> Result<NodeDisk, AdminError> {
        let ReplaceDisk { disk, with, shared_device } = wanted;
        let node = self.node_name();
        let old = self.find_data_disk(&disk)?;
        let refuse = |why| Err(AdminError::Disk(why));
        let with = with.unwrap_or_else(|| disk.clone());
        let new = match self.find_disk(&with) {
            None => self.candidate(with.into(), shared_device),
            Some(other) if other.path() != old.path() => return refuse(format!("{with} is already a disk of {node}")),
            Some(_) if old.is_in_service() => {
                return refuse(format!(
                    "{disk} is in service; mount the new disk at another path, and add --with PATH"
                ));
            }
            Some(_) => {
                let dir = old.path();
                let mount = dir.parent().filter(|_| dir.ends_with(&node)).unwrap_or(dir);
                Candidate { mount: mount.into(), dir: dir.into(), shared_device, reuse: false, is_adopted: false }
            }
        };
        let dir = self.check_disk(new).await?;
        if old.is_in_service() {
            self.chunks.local().take_out(old.path(), Outage::Offline)?;
            return Ok(NodeDisk { state: NodeDiskState::Offline, ..self.describe(&old) });
        }
        self.open_disk(Some(old.path().to_owned()), dir).await
    }

    async fn remove_disk(self, RemoveDisk { disk }: RemoveDisk) -> Result<NodeDisk, AdminError> {
        let old = self.find_data_disk(&disk)?;
        let local = self.chunks.local();
        let needed = self.identity.disks_min;
        let is_last = !local.disks().iter().any(|other| other.takes_writes() && other.path() != old.path());
        if is_last || old.is_in_service() && old.takes_writes() && local.shard_disks(needed).writable <= needed {
            let node = self.node_name();
            return Err(AdminError::Disk(format!(
                "node {node} would have too few disks without {disk}; use `bulkhead disk replace` instead"
            )));
        }
        if old.is_in_service() {
            local.take_out(old.path(), Outage::Offline)?;
            return Ok(NodeDisk { state: NodeDiskState::Offline, ..self.describe(&old) });
        }

        self.save_disks(self.load_disks().await?.without(old.path().to_owned())).await?;
        local.remove_disk(old.path()).await?;
        tracing::info!(disk, "a disk was removed");
        Ok(NodeDisk { state: NodeDiskState::Missing, why: Some("it was removed".into()), ..self.describe(&old) })
    }

    /// Saves the change first, so that the node never writes to a disk that it would forget in a restart.
    async fn open_disk(&self, old: Option<PathBuf>, new: PathBuf) -> Result<NodeDisk, AdminError> {
        let local = self.chunks.local();
        let before = self.load_disks().await?;
        self.save_disks(before.clone().with(old.clone(), new.clone())).await?;
        let opened = match &old {
            Some(old) => local.replace_disk(old, &new).await,
            None => local.add_disk(&new).await,
        };
        if let Err(error) = opened {
            // A disk that is slow to open stays listed, and enters service later.
            if self.find_disk(&new).is_none() {
                self.save_disks(before).await?;
            }
            return Err(error.into());
        }
        tracing::info!(?old, ?new, "the node's disks were changed");
        let disk = self.find_disk(&new).ok_or(AdminError::Unconfirmed)?;
        if disk.is_read_only() {
            let path = new.display();
            return Err(AdminError::Disk(format!(
                "{path} is read-only; the node reads its chunks, but cannot write to it"
            )));
        }
        disk.is_in_service().then(|| self.describe(&disk)).ok_or(AdminError::Unconfirmed)
    }

    async fn load_disks(&self) -> Result<SavedDisks, AdminError> {
        let data = self.disks.data.clone();
        self.on_files(move || SavedDisks::load(&data)).await.map_err(AdminError::SavedDisks)
    }

    async fn save_disks(&self, disks: SavedDisks) -> Result<(), AdminError> {
        let data = self.disks.data.clone();
        self.on_files(move || disks.save(&data)).await.map_err(AdminError::SavedDisks)
    }

    /// Returns the node's directory on an acceptable disk.
    async fn check_disk(&self, new: Candidate) -> Result<PathBuf, AdminError> {
        let mount = new.mount.clone();
        let dir = new.dir.clone();
        // Simulated disks are not directories.
        if self.env.tasks.simulated().is_some() {
            return Ok(mount);
        }
        let disks = self.chunks.local().disks();
        let used: Vec<_> =
            disks.iter().filter(|disk| disk.is_in_service()).map(|disk| disk.path().to_owned()).collect();
        let checked = self.on_files(move || new.check(&used)).await;
        checked.map(|()| dir).map_err(|why| AdminError::Disk(format!("cannot use {}: {why}", mount.display())))
    }

    async fn on_files<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        tokio::time::timeout_at(self.deadline(), self.env.tasks.blocking(work)).await?.map_err(io::Error::other)?
    }

    fn candidate(&self, mount: PathBuf, shared_device: bool) -> Candidate {
        Candidate {
            dir: mount.join(self.node_name()).components().collect(),
            mount,
            shared_device,
            reuse: false,
            is_adopted: false,
        }
    }

    /// Finds a disk by its directory or its mount point.
    fn find_disk(&self, path: &(impl AsRef<Path> + ?Sized)) -> Option<Arc<DiskStore>> {
        let below = path.as_ref().join(self.node_name());
        self.chunks.local().disks().into_iter().find(|disk| [path.as_ref(), below.as_path()].contains(&disk.path()))
    }

    /// Finds a disk that can be given up without replacing the node.
    fn find_data_disk(&self, path: &str) -> Result<Arc<DiskStore>, AdminError> {
        let node = self.node_name();
        match self.find_disk(path) {
            None => {
                Err(AdminError::Missing(format!("node {node} has no disk {path}; run `bulkhead disk list {node}`")))
            }
            Some(disk) if self.has_index(&disk) => {
                Err(AdminError::Disk(format!("{path} holds the index; use `bulkhead node replace {node}`")))
            }
            Some(disk) => Ok(disk),
        }
    }

    fn has_index(&self, disk: &DiskStore) -> bool {
        self.chunks.local().disks().first().is_some_and(|first| first.path() == disk.path())
    }

    fn describe(&self, disk: &DiskStore) -> NodeDisk {
        storage::node_disk(disk, self.has_index(disk))
    }

    fn node_name(&self) -> String {
        format!("{}-{}", self.identity.cell, self.identity.node)
    }
}

impl From<DiskChangeError> for AdminError {
    fn from(error: DiskChangeError) -> Self {
        Self::Disk(error.to_string())
    }
}
