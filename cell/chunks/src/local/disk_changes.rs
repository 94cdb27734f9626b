//! Adds, removes and replaces disks while the node runs. None of these calls deletes a chunk from a disk.

use super::{DiskSet, LocalStore, monitor};
use crate::{DiskChangeError, DiskStore, OpenError, disk::Disk as _, health::DiskOutage};
use bulkhead_cell_limits::{CHUNK_INDEX_BATCH_SIZE, DISK_CLOSE_TIMEOUT, DISK_TICK_INTERVAL};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::SeqCst},
};
use tokio::time::{sleep, timeout};

impl LocalStore {
    /// Starts using the directory `path`, and creates it if necessary. Chunks that this node previously stored there
    /// become available again.
    ///
    /// # Errors
    /// See [`DiskChangeError`]. After [`DiskChangeError::Busy`] the disk stays listed, and enters service when it
    /// responds.
    pub async fn add_disk(&self, path: &Path) -> Result<(), DiskChangeError> {
        let path = self.resolve_path(path)?;
        self.close_removed_disks(|disk| disk.path() == path).await;
        let disk = self.disk_set.register_disk(&path, true, None)?;
        let open_result = monitor::start(&disk, true).await.map_err(|_| DiskChangeError::Busy)?;
        Ok(open_result.inspect_err(|_| self.disk_set.remove(&disk))?)
    }

    /// Replaces a disk that is out of service. If the paths are equal, opens the disk that is currently mounted there.
    ///
    /// # Errors
    /// See [`DiskChangeError`]. The old disk is removed only after the new one is in service.
    pub async fn replace_disk(&self, old_path: &Path, requested_new_path: &Path) -> Result<(), DiskChangeError> {
        let old_disk = self.find_disk(old_path)?;
        let new_path = self.resolve_path(requested_new_path)?;
        let outage = old_disk.outage().ok_or(DiskChangeError::StillInService)?;
        if old_disk.path() == new_path {
            if old_disk.is_stalled() || outage == DiskOutage::Opening {
                return Err(DiskChangeError::Busy);
            }
            self.disk_set.prevent_return_to_service(&old_disk);
            old_disk.close().await?;
            let writes_enabled = old_disk.writes_enabled() || new_path != self.first_disk().path();
            let disk = self.disk_set.register_disk(&new_path, writes_enabled, Some(&old_disk))?;
            return Ok(monitor::start(&disk, true).await.map_err(|_| DiskChangeError::Busy)??);
        }

        if old_disk.path() == self.first_disk().path() {
            return Err(DiskChangeError::Unsupported);
        }

        self.add_disk(&new_path).await?;
        self.deregister_disk(&old_disk).await
    }

    /// Moves the extents of another node from `from` into this node's directory `to`. Their chunks become available
    /// once `to` is added or reopened. Returns the number of extents that could not be moved.
    ///
    /// The caller must ensure that the extents were written in this cell, by a node that has since left the cell.
    ///
    /// # Errors
    /// Fails if `from` is in use or `to` belongs to another node.
    pub async fn take_over_extents(&self, from: PathBuf, to: PathBuf) -> io::Result<usize> {
        let links = self.disk_set.extent_symlinks.clone().ok_or(io::ErrorKind::Unsupported)?;
        self.disk_set
            .env
            .tasks
            .run_blocking_work(move || links.take_over_extents(&from, &to))
            .await
            .map_err(io::Error::other)?
    }

    /// Stops using a disk that is out of service.
    ///
    /// # Errors
    /// See [`DiskChangeError`].
    pub async fn remove_disk(&self, path: &Path) -> Result<(), DiskChangeError> {
        let disk = self.find_disk(path)?;
        if disk.has_metadata_index() {
            return Err(DiskChangeError::Unsupported);
        }
        disk.outage().ok_or(DiskChangeError::StillInService)?;
        self.deregister_disk(&disk).await
    }

    async fn deregister_disk(&self, disk: &Arc<DiskStore>) -> Result<(), DiskChangeError> {
        self.disk_set.prevent_return_to_service(disk);
        self.disk_set.remove(disk);
        if disk.outage() == Some(DiskOutage::Offline) {
            self.disk_set.readable_removed_disks.lock().push(Arc::clone(disk));
        } else {
            disk.close_or_log().await;
        }

        let Some(links) = self.disk_set.extent_symlinks.clone() else { return Ok(()) };
        let path = disk.path().to_owned();
        let result = disk
            .tasks
            .run_blocking_work(move || links.remove_links_to(&path))
            .await
            .map_err(io::Error::other)
            .flatten();
        Ok(result.map_err(|source| OpenError::Io { operation: "removing the links to the old disk", source })?)
    }

    /// Closes those removed or replaced disks for which `is_unneeded` returns true. Such disks are kept readable until
    /// their chunks have been rebuilt.
    pub async fn close_removed_disks(&self, is_unneeded: impl Fn(&DiskStore) -> bool) {
        let unneeded_disks: Vec<_> =
            self.disk_set.readable_removed_disks.lock().extract_if(.., |disk| is_unneeded(disk)).collect();
        for disk in unneeded_disks {
            disk.close_or_log().await;
        }
    }

    /// Takes a disk out of service until it is replaced or the node restarts.
    ///
    /// # Errors
    /// Fails if the node has no such disk.
    pub fn take_out_of_service(&self, path: &Path, outage: DiskOutage) -> Result<(), DiskChangeError> {
        let disk = self.find_disk(path)?;
        self.disk_set.set_outage_if(&disk, |current| matches!(current, None | Some(DiskOutage::Hung)), Some(outage));
        Ok(())
    }

    /// Marks all chunks on a disk as damaged, so that they are repaired like those of a lost disk. The load test that
    /// certifies a cell uses this. Freeing the chunks would not simulate a loss, because compaction restores freed
    /// chunks that are still referenced.
    ///
    /// Returns a function that restores the chunks that repair has not replaced. Their extents are kept until it is
    /// called.
    ///
    /// # Errors
    /// Fails if the node has no such disk.
    pub fn simulate_chunk_loss(&self, path: &Path) -> Result<impl FnOnce() + Send + use<>, DiskChangeError> {
        let chunk_index = Arc::clone(&self.find_disk(path)?.components.chunk_index);
        let pages = std::iter::successors(Some(chunk_index.list_page(None, CHUNK_INDEX_BATCH_SIZE)), |page| {
            page.get(CHUNK_INDEX_BATCH_SIZE - 1).map(|last| chunk_index.list_page(Some(*last), CHUNK_INDEX_BATCH_SIZE))
        });
        let records: Vec<_> = pages.flatten().filter_map(|id| Some((id, chunk_index.get(id)?))).collect();
        for (id, location) in &records {
            chunk_index.mark_damaged(*id, *location);
        }

        self.disk_set.census_request_count.fetch_add(1, SeqCst);
        Ok(move || {
            for (id, location) in records {
                if chunk_index.extent(location.extent_id).is_some_and(|extent| extent.usage.damaged_records > 0) {
                    chunk_index.insert_if_absent(id, location);
                }
            }
        })
    }

    fn find_disk(&self, path: &Path) -> Result<Arc<DiskStore>, DiskChangeError> {
        let path = self.resolve_path(path)?;
        self.disks().into_iter().find(|disk| disk.path() == path).ok_or(DiskChangeError::NoSuchDisk)
    }

    /// Makes `path` absolute if the node's first disk has symbolic links to the extents on its other disks, because the
    /// links need absolute paths.
    fn resolve_path(&self, path: &Path) -> Result<PathBuf, OpenError> {
        let resolved =
            if self.disk_set.extent_symlinks.is_some() { std::path::absolute(path) } else { Ok(path.to_owned()) };
        resolved.map_err(|source| OpenError::Io { operation: "resolving its path", source })
    }
}

impl DiskSet {
    /// Adds an unopened store for `path` to the list of disks. If `closed_disk` is given, the new store replaces it.
    pub(super) fn register_disk(
        self: &Arc<Self>,
        path: &Path,
        writes_enabled: bool,
        closed_disk: Option<&Arc<DiskStore>>,
    ) -> Result<Arc<DiskStore>, DiskChangeError> {
        let disk_factory = self.disk_factory.as_ref().ok_or(DiskChangeError::Unsupported)?;
        let _guard = self.placement_lock.lock();
        let mut disks = self.disks.load().to_vec();
        let replaced_range = match (disks.iter().position(|disk| disk.path() == path), closed_disk) {
            (None, None) => disks.len()..disks.len(),
            (Some(position), Some(closed_disk)) if Arc::ptr_eq(&disks[position], closed_disk) => position..position + 1,
            (Some(_), None) => return Err(DiskChangeError::AlreadyExists),
            (_, Some(_)) => return Err(DiskChangeError::Busy),
        };

        let disk = DiskStore::new(self, path, disk_factory(path), writes_enabled);
        disks.splice(replaced_range, [Arc::clone(&disk)]);
        self.disks.store(Arc::new(disks));
        Ok(disk)
    }

    /// Marks a disk as failed, so that it does not return to service automatically.
    fn prevent_return_to_service(&self, disk: &DiskStore) {
        let can_return_to_service =
            |current: Option<&DiskOutage>| matches!(current, None | Some(DiskOutage::Opening | DiskOutage::Hung));
        self.set_outage_if(disk, can_return_to_service, Some(DiskOutage::Failed("it is being replaced".to_owned())));
    }

    fn remove(&self, disk: &Arc<DiskStore>) {
        let _guard = self.placement_lock.lock();
        let remaining_disks = self.disks.load().iter().filter(|other| !Arc::ptr_eq(other, disk)).cloned().collect();
        self.disks.store(Arc::new(remaining_disks));
    }
}

impl DiskStore {
    /// Stops all use of a disk that is out of service, and closes its files. The list of its chunks stays in memory.
    ///
    /// # Errors
    /// Fails if a call is still running on the disk. In that case no other store may open the disk.
    pub(super) async fn close(&self) -> Result<(), DiskChangeError> {
        self.components.disk.close();
        let close = async {
            // Callers queue on this lock, so a disk that hangs in `close` blocks only one thread.
            let close_guard = Arc::clone(&self.close_lock).lock_owned().await;
            while !self.components.disk.is_idle() {
                sleep(DISK_TICK_INTERVAL / 50).await;
            }

            self.shutdown().await;
            let components = self.components.clone();
            let release_task = self.tasks.run_blocking_work(move || {
                components.chunk_index.close_extents();
                components.trash.close_all();
                components.spare_extents.close_all();
                components.disk.detach();
                drop(close_guard);
            });

            release_task.await.map_err(|_| DiskChangeError::Busy)
        };

        timeout(DISK_CLOSE_TIMEOUT, close).await.unwrap_or(Err(DiskChangeError::Busy))
    }

    pub(super) async fn close_or_log(&self) {
        if let Err(error) = self.close().await {
            tracing::warn!(dir = %self.path().display(), %error, "the files of a disk are still open");
        }
    }
}
