//! `/admin/v1/disks`: adds, replaces and removes the disks of this node while it runs.
//!
//! The caller must make sure that a replaced disk does not hold the last copy of any chunk. The files on that disk are
//! never changed.

mod adopt;
mod candidate;
mod label;
mod saved;

pub use adopt::DiskAdoptionJob;
pub use label::DiskLabelJob;
pub use saved::SavedDiskChanges;

use super::{AdminState, error::AdminError, members::reject_if_standalone, routing::ServeEndpoint as _, storage};
use axum::Router;
use bulkhead_cell_chunks::{DiskChangeError, DiskOutage, DiskStore, health::DiskState};
use bulkhead_model::api::cell::{
    ADD_DISK, AddDisk, NodeDisk, NodeDiskState, REMOVE_DISK, REPLACE_DISK, RemoveDisk, ReplaceDisk,
};
use candidate::CandidateDisk;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{Mutex, oneshot};

/// State that is shared by all disk changes on this node.
#[derive(Clone)]
pub struct DiskChangeState {
    data_dir: PathBuf,
    change_lock: Arc<Mutex<()>>,
    is_adoption_pending: Arc<AtomicBool>,
}

impl DiskChangeState {
    /// `data_dir` is the node's data directory.
    pub fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), change_lock: Arc::default(), is_adoption_pending: Arc::default() }
    }

    /// Whether the node's disks may still hold data of the node that it replaces. This node must adopt (take over) that
    /// data before the replacement finishes, or the data would be deleted.
    pub(crate) fn is_adoption_pending(&self) -> bool {
        self.is_adoption_pending.load(Ordering::SeqCst)
    }
}

pub(super) fn routes() -> Router<AdminState> {
    Router::new().serve(ADD_DISK, add).serve(REPLACE_DISK, replace).serve(REMOVE_DISK, remove)
}

pub(super) async fn add(admin: AdminState, request: AddDisk) -> Result<NodeDisk, AdminError> {
    admin.run_disk_change(admin.clone().add_disk(request)).await
}

async fn replace(admin: AdminState, request: ReplaceDisk) -> Result<NodeDisk, AdminError> {
    admin.run_disk_change(admin.clone().replace_disk(request)).await
}

async fn remove(admin: AdminState, request: RemoveDisk) -> Result<NodeDisk, AdminError> {
    admin.run_disk_change(admin.clone().remove_disk(request)).await
}

impl AdminState {
    /// Runs a disk change, and fails if another one is in progress. The change continues even if the caller
    /// disconnects.
    async fn run_disk_change(
        &self,
        change: impl Future<Output = Result<NodeDisk, AdminError>> + Send + 'static,
    ) -> Result<NodeDisk, AdminError> {
        reject_if_standalone(self)?;
        let busy_error =
            |_| AdminError::DiskChangeFailed("the node is already adding or replacing a disk; retry later".into());
        let guard = Arc::clone(&self.disk_changes.change_lock).try_lock_owned().map_err(busy_error)?;
        let (result_sender, result_receiver) = oneshot::channel();
        let stop_token = self.env.tasks.stop_token();
        self.env.tasks.spawn("change disks", async move {
            let outcome = stop_token.run_until_cancelled(change).await;
            drop(guard);
            if let Err(Some(Err(error))) = result_sender.send(outcome) {
                tracing::error!(%error, "a disk was not added or replaced");
            }
        });

        result_receiver.await.ok().flatten().ok_or(AdminError::ChangeOutcomeUnknown)?
    }

    async fn add_disk(
        self,
        AddDisk { path, allow_shared_device, allow_reuse }: AddDisk,
    ) -> Result<NodeDisk, AdminError> {
        if allow_reuse
            && self.env.tasks.simulated_disk_delay().is_none()
            && let Some(disk) = self.adopt_disk(&path, allow_shared_device).await?
        {
            return Ok(disk);
        }

        let Some(existing_disk) = self.find_disk(&path) else {
            let dir = self
                .check_disk(CandidateDisk {
                    may_reuse_dir: allow_reuse,
                    ..self.candidate_disk(path.into(), allow_shared_device)
                })
                .await?;
            return self.open_disk(None, dir).await;
        };

        let dir = existing_disk.path().to_owned();
        // Check whether the disk rejects writes as well as whether it is out of service, because a node's last data
        // disk stays in service even after errors have stopped writes to it.
        let rejects_writes =
            !existing_disk.writes_enabled() || matches!(existing_disk.state(), DiskState::Failed { .. });

        match existing_disk.outage() {
            Some(DiskOutage::Failed(_) | DiskOutage::Offline) if !self.holds_index(&existing_disk) => {}
            None if rejects_writes && !self.holds_index(&existing_disk) => {}
            None | Some(_) => {
                let node = self.node_name();
                let state = self.describe_disk(&existing_disk).state.name();
                return Err(AdminError::DiskChangeFailed(format!(
                    "{path} is already a disk of node {node} ({state}). To replace it, use `bulkhead disk replace`"
                )));
            }
        }

        if self.env.tasks.simulated_disk_delay().is_none() {
            let lock_file = dir.join("lock");
            self.run_file_io(move || lock_file.metadata()).await.map_err(|error| {
                AdminError::DiskChangeFailed(format!(
                    "cannot find the files of {path}: {error}. Use `bulkhead disk replace`"
                ))
            })?;
        }

        if existing_disk.is_in_service() {
            self.chunk_store.local_store().take_out_of_service(&dir, DiskOutage::Offline)?;
        }
        self.open_disk(Some(dir.clone()), dir).await
    }

    async fn replace_disk(self, request: ReplaceDisk) -> Result<NodeDisk, AdminError> {
        let ReplaceDisk { disk, new_mount_point: new_path, allow_shared_device } = request;
        let node = self.node_name();
        let old_disk = self.find_non_index_disk(&disk)?;
        let reject = |reason| Err(AdminError::DiskChangeFailed(reason));
        let new_path = new_path.unwrap_or_else(|| disk.clone());

        let candidate = match self.find_disk(&new_path) {
            None => self.candidate_disk(new_path.into(), allow_shared_device),
            Some(other) if other.path() != old_disk.path() => {
                return reject(format!("{new_path} is already a disk of {node}"));
            }
            Some(_) if old_disk.is_in_service() => {
                return reject(format!(
                    "{disk} is in service; mount the new disk at another path, and add --with PATH"
                ));
            }
            Some(_) => {
                let dir = old_disk.path();
                let mount = dir.parent().filter(|_| dir.ends_with(&node)).unwrap_or(dir);
                CandidateDisk {
                    mount: mount.into(),
                    dir: dir.into(),
                    allow_shared_device,
                    may_reuse_dir: false,
                    is_from_predecessor: false,
                }
            }
        };

        let dir = self.check_disk(candidate).await?;
        if old_disk.is_in_service() {
            self.chunk_store.local_store().take_out_of_service(old_disk.path(), DiskOutage::Offline)?;
            return Ok(NodeDisk { state: NodeDiskState::Offline, ..self.describe_disk(&old_disk) });
        }
        self.open_disk(Some(old_disk.path().to_owned()), dir).await
    }

    async fn remove_disk(self, RemoveDisk { disk }: RemoveDisk) -> Result<NodeDisk, AdminError> {
        let old_disk = self.find_non_index_disk(&disk)?;
        let local_store = self.chunk_store.local_store();
        let min_disks = self.properties.min_data_disks;
        let is_last_writable_disk =
            !local_store.disks().iter().any(|other| other.writes_enabled() && other.path() != old_disk.path());

        if is_last_writable_disk
            || old_disk.is_in_service()
                && old_disk.writes_enabled()
                && local_store.count_shard_disks(min_disks).writable <= min_disks
        {
            let node = self.node_name();
            return Err(AdminError::DiskChangeFailed(format!(
                "node {node} would have too few disks without {disk}; use `bulkhead disk replace` instead"
            )));
        }

        if old_disk.is_in_service() {
            local_store.take_out_of_service(old_disk.path(), DiskOutage::Offline)?;
            return Ok(NodeDisk { state: NodeDiskState::Offline, ..self.describe_disk(&old_disk) });
        }

        self.save_disk_changes(self.load_disk_changes().await?.without_disk(old_disk.path().to_owned())).await?;
        local_store.remove_disk(old_disk.path()).await?;
        tracing::info!(disk, "a disk was removed");
        Ok(NodeDisk {
            state: NodeDiskState::Missing,
            reason: Some("it was removed".into()),
            ..self.describe_disk(&old_disk)
        })
    }

    /// Opens a new or replacement disk. The change is saved first, so that the node never writes to a disk that it
    /// would forget after a restart.
    async fn open_disk(&self, old_dir: Option<PathBuf>, new_dir: PathBuf) -> Result<NodeDisk, AdminError> {
        let local_store = self.chunk_store.local_store();
        let previous_changes = self.load_disk_changes().await?;
        self.save_disk_changes(previous_changes.clone().with_disk(old_dir.clone(), new_dir.clone())).await?;

        let open_result = match &old_dir {
            Some(old_dir) => local_store.replace_disk(old_dir, &new_dir).await,
            None => local_store.add_disk(&new_dir).await,
        };

        if let Err(error) = open_result {
            // Undo the saved change, unless the disk is only slow to open. In that case the chunk store still lists the
            // disk and puts it into service later.
            if self.find_disk(&new_dir).is_none() {
                self.save_disk_changes(previous_changes).await?;
            }
            return Err(error.into());
        }

        tracing::info!(old = ?old_dir, new = ?new_dir, "the node's disks were changed");
        let disk = self.find_disk(&new_dir).ok_or(AdminError::ChangeOutcomeUnknown)?;
        if disk.is_read_only() {
            let path = new_dir.display();
            return Err(AdminError::DiskChangeFailed(format!(
                "{path} is read-only; the node reads its chunks, but cannot write to it"
            )));
        }

        disk.is_in_service().then(|| self.describe_disk(&disk)).ok_or(AdminError::ChangeOutcomeUnknown)
    }

    async fn load_disk_changes(&self) -> Result<SavedDiskChanges, AdminError> {
        let data_dir = self.disk_changes.data_dir.clone();
        self.run_file_io(move || SavedDiskChanges::load(&data_dir)).await.map_err(AdminError::DiskListUpdateFailed)
    }

    async fn save_disk_changes(&self, changes: SavedDiskChanges) -> Result<(), AdminError> {
        let data_dir = self.disk_changes.data_dir.clone();
        self.run_file_io(move || changes.save(&data_dir)).await.map_err(AdminError::DiskListUpdateFailed)
    }

    /// Checks a candidate disk, and returns the node's directory on it.
    async fn check_disk(&self, candidate: CandidateDisk) -> Result<PathBuf, AdminError> {
        let mount = candidate.mount.clone();
        let dir = candidate.dir.clone();
        // Skip the checks in a simulation, where disks are not real directories.
        if self.env.tasks.simulated_disk_delay().is_some() {
            return Ok(mount);
        }

        let disks = self.chunk_store.local_store().disks();
        let used_dirs: Vec<_> =
            disks.iter().filter(|disk| disk.is_in_service()).map(|disk| disk.path().to_owned()).collect();
        let result = self.run_file_io(move || candidate.check(&used_dirs)).await;
        result
            .map(|()| dir)
            .map_err(|error| AdminError::DiskChangeFailed(format!("cannot use {}: {error}", mount.display())))
    }

    async fn run_file_io<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        tokio::time::timeout_at(self.deadline(), self.env.tasks.run_blocking_work(work))
            .await?
            .map_err(io::Error::other)?
    }

    fn candidate_disk(&self, mount: PathBuf, allow_shared_device: bool) -> CandidateDisk {
        CandidateDisk {
            dir: mount.join(self.node_name()).components().collect(),
            mount,
            allow_shared_device,
            may_reuse_dir: false,
            is_from_predecessor: false,
        }
    }

    /// Finds a disk by its directory or its mount point.
    fn find_disk(&self, path: &(impl AsRef<Path> + ?Sized)) -> Option<Arc<DiskStore>> {
        let node_dir = path.as_ref().join(self.node_name());
        self.chunk_store
            .local_store()
            .disks()
            .into_iter()
            .find(|disk| [path.as_ref(), node_dir.as_path()].contains(&disk.path()))
    }

    /// Finds a disk that does not hold the index, and can therefore be removed without replacing the node.
    fn find_non_index_disk(&self, path: &str) -> Result<Arc<DiskStore>, AdminError> {
        let node = self.node_name();
        match self.find_disk(path) {
            None => Err(AdminError::NoSuchResource(format!(
                "node {node} has no disk {path}; run `bulkhead disk list {node}`"
            ))),
            Some(disk) if self.holds_index(&disk) => {
                Err(AdminError::DiskChangeFailed(format!("{path} holds the index; use `bulkhead node replace {node}`")))
            }
            Some(disk) => Ok(disk),
        }
    }

    fn holds_index(&self, disk: &DiskStore) -> bool {
        self.chunk_store.local_store().disks().first().is_some_and(|first| first.path() == disk.path())
    }

    fn describe_disk(&self, disk: &DiskStore) -> NodeDisk {
        storage::node_disk(disk, self.holds_index(disk))
    }

    fn node_name(&self) -> String {
        format!("{}-{}", self.properties.cell, self.properties.node)
    }
}

impl From<DiskChangeError> for AdminError {
    fn from(error: DiskChangeError) -> Self {
        Self::DiskChangeFailed(error.to_string())
    }
}
