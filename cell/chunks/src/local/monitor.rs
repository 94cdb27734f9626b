//! Runs one task for each disk. The task opens the disk, checks it every second, takes it out of service and returns it
//! to service.
//!
//! The last disk that can accept writes is not taken out of service for errors or a hang, because the node has no other
//! disk to use instead.

use super::DiskSet;
use crate::{
    DiskStore, OpenError,
    disk::{Disk as _, is_resource_exhausted},
    disk_store::DiskComponents,
    extent::ExtentId,
    health::{DiskOutage, DiskState},
};
use bulkhead_cell_limits::{DISK_PROBE_TICKS, DISK_TICK_INTERVAL, EXTENTS_CHECKED_PER_TICK};
use std::{
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering::SeqCst},
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use tracing::Instrument as _;

/// Spawns the task that opens and monitors a disk, and returns a channel for the result of opening it. If the disk
/// hangs, the channel closes without a result, and opening continues in the background.
pub(super) fn start(disk: &Arc<DiskStore>, create_if_missing: bool) -> oneshot::Receiver<Result<(), OpenError>> {
    let (result_sender, result_receiver) = oneshot::channel();
    let span = tracing::error_span!(parent: None, "disk", dir = %disk.path().display());
    let monitor_task = run(Arc::clone(disk), create_if_missing, result_sender).instrument(span);
    let stop_token = disk.tasks.stop_token();
    disk.tasks.spawn("disk-monitor", async move {
        stop_token.run_until_cancelled(monitor_task).await;
    });
    result_receiver
}

/// Shuts the disk down, but stops waiting if it hangs. The monitor task has already stopped, so this function advances
/// the disk's hang detection itself.
pub(super) async fn stop(disk: &DiskStore) {
    let mut shutdown = pin!(disk.shutdown());
    while !disk.components.disk.is_hung() {
        if timeout(DISK_TICK_INTERVAL, &mut shutdown).await.is_ok() {
            return;
        }
        disk.components.disk.tick();
    }
    tracing::warn!(dir = %disk.path().display(), "stopping without waiting for a disk that hangs");
}

async fn run(disk: Arc<DiskStore>, create_if_missing: bool, result_sender: oneshot::Sender<Result<(), OpenError>>) {
    open(&disk, create_if_missing, result_sender).await;
    // Hold only a weak reference while sleeping, so that dropping the store closes the disk's files.
    let weak_disk = Arc::downgrade(&disk);
    let mut extent_cursor = None;
    drop(disk);

    for tick in 1_u64.. {
        sleep(DISK_TICK_INTERVAL).await;
        let Some(disk) = weak_disk.upgrade() else { return };
        let Some(disk_set) = disk.disk_set.upgrade().filter(|disk_set| disk_set.should_monitor(&disk)) else { return };
        disk_set.run_non_io_checks(&disk);
        let mut io_checks =
            pin!(disk_set.run_io_checks(&disk, &mut extent_cursor, tick.is_multiple_of(DISK_PROBE_TICKS)));
        while timeout(DISK_TICK_INTERVAL, &mut io_checks).await.is_err() {
            disk_set.run_non_io_checks(&disk);
        }
    }
}

async fn open(disk: &DiskStore, create_if_missing: bool, result_sender: oneshot::Sender<Result<(), OpenError>>) {
    let mut opening = pin!(disk.open(create_if_missing));
    let mut result_sender = Some(result_sender);
    let outcome = loop {
        if let Ok(outcome) = timeout(DISK_TICK_INTERVAL, &mut opening).await {
            break outcome;
        }
        disk.components.disk.tick();
        if disk.components.disk.is_hung() && result_sender.take().is_some() {
            tracing::error!("a disk does not respond; it will enter service when it has been read");
        }
    };

    let outage = outcome.as_ref().err().map(|error| match error {
        OpenError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            DiskOutage::Missing(source.to_string())
        }
        error => DiskOutage::Failed(error.to_string()),
    });

    let outage =
        outage.or_else(|| disk.is_read_only().then(|| DiskOutage::Failed("its file system is read-only".into())));
    if let Some(disk_set) = disk.disk_set.upgrade() {
        disk_set.set_outage_if(disk, |current| current == Some(&DiskOutage::Opening), outage);
    }
    if outcome.is_err() {
        disk.close_or_log().await;
    }

    // Ignore a send error, because the caller may have stopped waiting.
    drop(result_sender.map(|result_sender| result_sender.send(outcome)));
}

impl DiskSet {
    fn should_monitor(&self, disk: &Arc<DiskStore>) -> bool {
        !self.is_stopping.load(SeqCst) && self.disks.load().iter().any(|other| Arc::ptr_eq(other, disk))
    }

    /// Sets the disk's outage, which is the reason that it is out of service, if `should_replace` returns true for the
    /// current one. `None` returns the disk to service.
    pub(super) fn set_outage_if(
        &self,
        disk: &DiskStore,
        should_replace: impl FnOnce(Option<&DiskOutage>) -> bool,
        new_outage: Option<DiskOutage>,
    ) {
        if !disk.components.health.set_outage_if(should_replace, new_outage.clone()) {
            return;
        }
        self.census_request_count.fetch_add(1, SeqCst);
        match new_outage {
            Some(reason) => tracing::error!(dir = %disk.path().display(), why = %reason, "a disk is out of service"),
            None => tracing::info!(dir = %disk.path().display(), "a disk is in service"),
        }
    }

    fn has_other_usable_disk(&self, disk: &DiskStore) -> bool {
        self.disks
            .load()
            .iter()
            .any(|other| other.path() != disk.path() && other.accepts_writes() && !other.is_stalled())
    }

    /// Runs the checks that need no I/O.
    fn run_non_io_checks(&self, disk: &DiskStore) {
        disk.components.disk.tick();
        let outage = match disk.components.health.state() {
            DiskState::Failed { last_error } => Some(DiskOutage::Failed(last_error)),
            DiskState::Healthy | DiskState::Suspect { .. } => {
                disk.components.disk.is_hung().then_some(DiskOutage::Hung)
            }
        };

        if outage.is_some() && self.has_other_usable_disk(disk) {
            self.set_outage_if(disk, |current| matches!(current, None | Some(DiskOutage::Hung)), outage);
        }

        self.forget_repaired_damage(disk);
        self.publish_gauges();
    }

    /// Runs the checks that access the disk and so may hang.
    async fn run_io_checks(
        self: &Arc<Self>,
        disk: &Arc<DiskStore>,
        extent_cursor: &mut Option<ExtentId>,
        is_probe_write_due: bool,
    ) {
        if disk.components.disk.is_closed() {
            return self.reopen_if_remounted(disk).await;
        }

        let outage = disk.outage();
        let should_count_errors =
            !matches!(outage, Some(DiskOutage::Failed(_) | DiskOutage::Offline)) && self.has_other_usable_disk(disk);
        let should_probe_write = outage == Some(DiskOutage::Hung) || (should_count_errors && is_probe_write_due);
        let disk_components = disk.components.clone();
        let after = *extent_cursor;
        let Ok(check_result) =
            disk.tasks.run_blocking_work(move || check_disk(&disk_components, after, should_probe_write)).await
        else {
            return;
        };

        match check_result {
            Ok(next_cursor) => {
                *extent_cursor = next_cursor;
                if outage == Some(DiskOutage::Hung) && !disk.is_stalled() {
                    self.set_outage_if(disk, |current| current == Some(&DiskOutage::Hung), None);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.set_outage_if(disk, |_| true, Some(DiskOutage::Missing(error.to_string())));
                disk.close_or_log().await;
            }
            Err(error) if should_count_errors => disk.components.health.record_error("checking the disk", &error),
            Err(error) => disk.components.health.mark_suspect(&format!("checking the disk: {error}")),
        }
    }

    async fn reopen_if_remounted(self: &Arc<Self>, disk: &Arc<DiskStore>) {
        if !matches!(disk.outage(), Some(DiskOutage::Missing(_))) || disk.close().await.is_err() {
            return;
        }

        // The closed `WatchedDisk` rejects all calls, so check the disk that it wraps.
        let inner_disk = Arc::clone(&disk.components.disk.inner);
        if matches!(disk.tasks.run_blocking_work(move || inner_disk.check_present()).await, Ok(Ok(()))) {
            // If an additional disk was not mounted when the node started, it was not among the configured directories,
            // so it was registered with writes disabled. Enable them now that the disk is mounted.
            let is_mounted_late = disk.open_report.get().is_none() && !disk.has_metadata_index();
            match self.register_disk(disk.path(), disk.writes_enabled() || is_mounted_late, Some(disk)) {
                Ok(reopened_disk) => drop(start(&reopened_disk, false)),
                Err(error) => tracing::warn!(%error, "a disk that has returned was not reopened"),
            }
        }
    }
}

/// Checks that the disk's directory and the next batch of extent files after `after` still exist, and measures the free
/// space. Returns the extent after which the next call should continue, or `None` to start from the beginning.
fn check_disk(
    disk_components: &DiskComponents,
    after: Option<ExtentId>,
    should_probe_write: bool,
) -> io::Result<Option<ExtentId>> {
    disk_components.disk.check_present()?;
    disk_components.disk.free_bytes()?;
    let files = disk_components.chunk_index.extent_files(after, EXTENTS_CHECKED_PER_TICK);
    for (id, file) in &files {
        // A deleted file is an error only if the extent is still in the chunk index, because compaction may have just
        // removed it.
        if file.is_deleted()? && disk_components.chunk_index.extent(*id).is_some() {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("the file of {id} was deleted")));
        }
    }

    if should_probe_write {
        disk_components
            .disk
            .probe_write()
            .or_else(|error| if is_resource_exhausted(&error) { Ok(()) } else { Err(error) })?;
    }

    Ok(files.get(EXTENTS_CHECKED_PER_TICK - 1).map(|(id, _)| *id))
}
