//! Adds, takes out and replaces disks while the node runs. None of these calls deletes a chunk from a disk.

use super::{DiskSet, LocalStore, monitor};
use crate::{DiskChangeError, DiskStore, OpenError, disk::Disk as _, health::Outage};
use bulkhead_cell_limits::{DISK_CLOSE_TIMEOUT, DISK_TICK, FREED_AT_ONCE_MAX};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::SeqCst},
};
use tokio::time::{sleep, timeout};

impl LocalStore {
    /// Starts using the directory `path`, and creates it if necessary. Chunks that this node left there count again.
    ///
    /// # Errors
    /// After [`DiskChangeError::Busy`] the disk stays listed, and enters service when it responds.
    pub async fn add_disk(&self, path: &Path) -> Result<(), DiskChangeError> {
        let path = self.resolve(path)?;
        self.close_leaving_disks(|disk| disk.path() == path).await;
        let disk = self.set.enter(&path, true, None)?;
        let opened = monitor::start(&disk, true).await.map_err(|_| DiskChangeError::Busy)?;
        Ok(opened.inspect_err(|_| self.set.remove(&disk))?)
    }

    /// Replaces a disk that is out of service. With equal paths, opens whichever disk is mounted there now.
    ///
    /// # Errors
    /// See [`DiskChangeError`]. The old disk is forgotten only after the new one is in service.
    pub async fn replace_disk(&self, old: &Path, new: &Path) -> Result<(), DiskChangeError> {
        let old = self.find(old)?;
        let new = self.resolve(new)?;
        let outage = old.outage().ok_or(DiskChangeError::InService)?;
        if old.path() == new {
            if old.is_stalled() || outage == Outage::Opening {
                return Err(DiskChangeError::Busy);
            }
            self.set.retire(&old);
            old.close().await?;
            let takes_writes = old.takes_writes() || new != self.first().path();
            let disk = self.set.enter(&new, takes_writes, Some(&old))?;
            return Ok(monitor::start(&disk, true).await.map_err(|_| DiskChangeError::Busy)??);
        }
        if old.path() == self.first().path() {
            return Err(DiskChangeError::Unsupported);
        }
        self.add_disk(&new).await?;
        self.forget_disk(&old).await
    }

    /// Moves the extents in `from` into this node's directory `to`. They count once `to` is added or reopened.
    /// Returns the number of extents that could not be moved.
    ///
    /// The caller must know that they were written in this cell, by a node that has left it.
    ///
    /// # Errors
    /// When `from` is in use, or `to` belongs to another node.
    pub async fn inherit_extents(&self, from: PathBuf, to: PathBuf) -> io::Result<usize> {
        let links = self.set.links.clone().ok_or(io::ErrorKind::Unsupported)?;
        self.set.env.tasks.blocking(move || links.inherit(&from, &to)).await.map_err(io::Error::other)?
    }

    /// Stops using a disk that is out of service.
    ///
    /// # Errors
    /// See [`DiskChangeError`].
    pub async fn remove_disk(&self, path: &Path) -> Result<(), DiskChangeError> {
        let disk = self.find(path)?;
        if disk.has_index() {
            return Err(DiskChangeError::Unsupported);
        }
        disk.outage().ok_or(DiskChangeError::InService)?;
        self.forget_disk(&disk).await
    }

    async fn forget_disk(&self, old: &Arc<DiskStore>) -> Result<(), DiskChangeError> {
        self.set.retire(old);
        self.set.remove(old);
        if old.outage() == Some(Outage::Offline) {
            self.set.leaving.lock().push(Arc::clone(old));
        } else {
            old.close_or_log().await;
        }
        let Some(links) = self.set.links.clone() else { return Ok(()) };
        let path = old.path().to_owned();
        let forgotten = old.tasks.blocking(move || links.forget(&path)).await.map_err(io::Error::other).flatten();
        Ok(forgotten.map_err(|source| OpenError::Io { what: "removing the links to the old disk", source })?)
    }

    /// Closes disks that were kept readable after their replacement or removal.
    pub async fn close_leaving_disks(&self, is_unneeded: impl Fn(&DiskStore) -> bool) {
        let unneeded: Vec<_> = self.set.leaving.lock().extract_if(.., |disk| is_unneeded(disk)).collect();
        for disk in unneeded {
            disk.close_or_log().await;
        }
    }

    /// Takes a disk out of service until it is replaced or the node restarts.
    ///
    /// # Errors
    /// When the node has no such disk.
    pub fn take_out(&self, path: &Path, outage: Outage) -> Result<(), DiskChangeError> {
        let disk = self.find(path)?;
        self.set.change(&disk, |now| matches!(now, None | Some(Outage::Hung)), Some(outage));
        Ok(())
    }

    /// For certification: treats all records of a disk as damaged, so that they are repaired like those of a lost disk.
    /// Freeing them would not work, because compaction rescues records that are still needed.
    ///
    /// Returns a function that restores the records that were not replaced. They keep their extents until then.
    ///
    /// # Errors
    /// When the node has no such disk.
    pub fn forget_chunks(&self, path: &Path) -> Result<impl FnOnce() + Send + use<>, DiskChangeError> {
        let index = Arc::clone(&self.find(path)?.parts.index);
        let pages = std::iter::successors(Some(index.page(None, FREED_AT_ONCE_MAX)), |page| {
            page.get(FREED_AT_ONCE_MAX - 1).map(|last| index.page(Some(*last), FREED_AT_ONCE_MAX))
        });
        let records: Vec<_> = pages.flatten().filter_map(|id| Some((id, index.get(id)?))).collect();
        for (id, location) in &records {
            index.forget(*id, *location);
        }
        self.set.losses.fetch_add(1, SeqCst);
        Ok(move || {
            for (id, location) in records {
                if index.extent(location.extent).is_some_and(|extent| extent.usage.corrupt > 0) {
                    index.insert_absent(id, location);
                }
            }
        })
    }

    fn find(&self, path: &Path) -> Result<Arc<DiskStore>, DiskChangeError> {
        let path = self.resolve(path)?;
        self.disks().into_iter().find(|disk| disk.path() == path).ok_or(DiskChangeError::Unknown)
    }

    /// Links need absolute paths.
    fn resolve(&self, path: &Path) -> Result<PathBuf, OpenError> {
        let resolved = if self.set.links.is_some() { std::path::absolute(path) } else { Ok(path.to_owned()) };
        resolved.map_err(|source| OpenError::Io { what: "resolving its path", source })
    }
}

impl DiskSet {
    /// Lists a store for `path` that is still to be opened, in the place of `closed` if that is given.
    pub(super) fn enter(
        self: &Arc<Self>,
        path: &Path,
        takes_writes: bool,
        closed: Option<&Arc<DiskStore>>,
    ) -> Result<Arc<DiskStore>, DiskChangeError> {
        let opener = self.opener.as_ref().ok_or(DiskChangeError::Unsupported)?;
        let _deciding = self.deciding.lock();
        let mut disks = self.disks.load().to_vec();
        let place = match (disks.iter().position(|disk| disk.path() == path), closed) {
            (None, None) => disks.len()..disks.len(),
            (Some(at), Some(closed)) if Arc::ptr_eq(&disks[at], closed) => at..at + 1,
            (Some(_), None) => return Err(DiskChangeError::Exists),
            (_, Some(_)) => return Err(DiskChangeError::Busy),
        };
        let disk = DiskStore::new(self, path, opener(path), takes_writes);
        disks.splice(place, [Arc::clone(&disk)]);
        self.disks.store(Arc::new(disks));
        Ok(disk)
    }

    /// Keeps a disk from returning to service by itself.
    fn retire(&self, disk: &DiskStore) {
        let can_return = |now: Option<&Outage>| matches!(now, None | Some(Outage::Opening | Outage::Hung));
        self.change(disk, can_return, Some(Outage::Failed("it is being replaced".to_owned())));
    }

    fn remove(&self, disk: &Arc<DiskStore>) {
        let _deciding = self.deciding.lock();
        let others = self.disks.load().iter().filter(|other| !Arc::ptr_eq(other, disk)).cloned().collect();
        self.disks.store(Arc::new(others));
    }
}

impl DiskStore {
    /// Ends all use of a disk that is out of service, and closes its files. The list of its chunks stays in memory.
    ///
    /// # Errors
    /// When a call is still running on the disk. No other store may open the disk then.
    pub(super) async fn close(&self) -> Result<(), DiskChangeError> {
        self.parts.disk.close();
        let closed = async {
            // Waiters queue here, so a disk that hangs in `close` holds one thread.
            let one_at_a_time = Arc::clone(&self.closing).lock_owned().await;
            while !self.parts.disk.is_idle() {
                sleep(DISK_TICK / 50).await;
            }
            self.shutdown().await;
            let parts = self.parts.clone();
            let released = self.tasks.blocking(move || {
                parts.index.close_extents();
                parts.trash.forget();
                parts.spares.forget();
                parts.disk.detach();
                drop(one_at_a_time);
            });
            released.await.map_err(|_| DiskChangeError::Busy)
        };
        timeout(DISK_CLOSE_TIMEOUT, closed).await.unwrap_or(Err(DiskChangeError::Busy))
    }

    pub(super) async fn close_or_log(&self) {
        if let Err(error) = self.close().await {
            tracing::warn!(dir = %self.path().display(), %error, "the files of a disk are still open");
        }
    }
}
