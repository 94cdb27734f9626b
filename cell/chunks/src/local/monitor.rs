//! One task for each disk opens it, checks it every second, takes it out of service and brings it back.
//!
//! The last disk that can take writes is not taken out for errors or a hang, since the node would gain nothing.

use super::DiskSet;
use crate::{
    DiskStore, OpenError,
    disk::{Disk as _, is_shortage},
    disk_store::Parts,
    extent::ExtentId,
    health::{DiskState, Outage},
};
use bulkhead_cell_limits::{DISK_PROBE_TICKS, DISK_TICK, EXTENTS_CHECKED_PER_TICK};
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

/// Opens the disk and monitors it. The channel closes without a result if the disk hangs; opening continues then.
pub(super) fn start(disk: &Arc<DiskStore>, create: bool) -> oneshot::Receiver<Result<(), OpenError>> {
    let (report, opened) = oneshot::channel();
    let span = tracing::error_span!(parent: None, "disk", dir = %disk.path().display());
    let run = run(Arc::clone(disk), create, report).instrument(span);
    let stopping = disk.tasks.stopping();
    disk.tasks.spawn("disk-monitor", async move {
        stopping.run_until_cancelled(run).await;
    });
    opened
}

/// Shuts the disk down, unless it hangs. Counts the ticks itself, because the monitor has ended.
pub(super) async fn stop(disk: &DiskStore) {
    let mut stopped = pin!(disk.shutdown());
    while !disk.parts.disk.is_hung() {
        if timeout(DISK_TICK, &mut stopped).await.is_ok() {
            return;
        }
        disk.parts.disk.tick();
    }
    tracing::warn!(dir = %disk.path().display(), "stopping without waiting for a disk that hangs");
}

async fn run(disk: Arc<DiskStore>, create: bool, report: oneshot::Sender<Result<(), OpenError>>) {
    open(&disk, create, report).await;
    // The store must be able to close its files while this task sleeps.
    let weak = Arc::downgrade(&disk);
    let mut cursor = None;
    drop(disk);
    for round in 1_u64.. {
        sleep(DISK_TICK).await;
        let Some(disk) = weak.upgrade() else { return };
        let Some(set) = disk.set.upgrade().filter(|set| set.monitors(&disk)) else { return };
        set.tick(&disk);
        let mut step = pin!(set.examine(&disk, &mut cursor, round.is_multiple_of(DISK_PROBE_TICKS)));
        while timeout(DISK_TICK, &mut step).await.is_err() {
            set.tick(&disk);
        }
    }
}

async fn open(disk: &DiskStore, create: bool, report: oneshot::Sender<Result<(), OpenError>>) {
    let mut opening = pin!(disk.open(create));
    let mut report = Some(report);
    let outcome = loop {
        if let Ok(outcome) = timeout(DISK_TICK, &mut opening).await {
            break outcome;
        }
        disk.parts.disk.tick();
        if disk.parts.disk.is_hung() && report.take().is_some() {
            tracing::error!("a disk does not respond; it will enter service when it has been read");
        }
    };
    let outage = outcome.as_ref().err().map(|error| match error {
        OpenError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => Outage::Missing(source.to_string()),
        error => Outage::Failed(error.to_string()),
    });
    let outage = outage.or_else(|| disk.is_read_only().then(|| Outage::Failed("its file system is read-only".into())));
    if let Some(set) = disk.set.upgrade() {
        set.change(disk, |now| now == Some(&Outage::Opening), outage);
    }
    if outcome.is_err() {
        disk.close_or_log().await;
    }
    // The caller may have left.
    drop(report.map(|report| report.send(outcome)));
}

impl DiskSet {
    fn monitors(&self, disk: &Arc<DiskStore>) -> bool {
        !self.is_stopping.load(SeqCst) && self.disks.load().iter().any(|listed| Arc::ptr_eq(listed, disk))
    }

    /// Sets the disk's outage if `applies` accepts the current one.
    pub(super) fn change(&self, disk: &DiskStore, applies: impl FnOnce(Option<&Outage>) -> bool, to: Option<Outage>) {
        if !disk.parts.health.set_outage(applies, to.clone()) {
            return;
        }
        self.losses.fetch_add(1, SeqCst);
        match to {
            Some(why) => tracing::error!(dir = %disk.path().display(), %why, "a disk is out of service"),
            None => tracing::info!(dir = %disk.path().display(), "a disk is in service"),
        }
    }

    fn can_do_without(&self, disk: &DiskStore) -> bool {
        self.disks.load().iter().any(|other| other.path() != disk.path() && other.accepts() && !other.is_stalled())
    }

    /// The checks that need no I/O.
    fn tick(&self, disk: &DiskStore) {
        disk.parts.disk.tick();
        let outage = match disk.parts.health.state() {
            DiskState::Failed { last } => Some(Outage::Failed(last)),
            DiskState::Healthy | DiskState::Suspect { .. } => disk.parts.disk.is_hung().then_some(Outage::Hung),
        };
        if outage.is_some() && self.can_do_without(disk) {
            self.change(disk, |now| matches!(now, None | Some(Outage::Hung)), outage);
        }
        self.settle_damage(disk);
        self.publish_gauges();
    }

    /// The checks that use the disk, and so may hang.
    async fn examine(self: &Arc<Self>, disk: &Arc<DiskStore>, cursor: &mut Option<ExtentId>, is_probe_due: bool) {
        if disk.parts.disk.is_closed() {
            return self.reopen_if_back(disk).await;
        }
        let outage = disk.outage();
        let counts_errors = !matches!(outage, Some(Outage::Failed(_) | Outage::Offline)) && self.can_do_without(disk);
        let probes = outage == Some(Outage::Hung) || (counts_errors && is_probe_due);
        let parts = disk.parts.clone();
        let after = *cursor;
        let Ok(checked) = disk.tasks.blocking(move || check(&parts, after, probes)).await else { return };
        match checked {
            Ok(next) => {
                *cursor = next;
                if outage == Some(Outage::Hung) && !disk.is_stalled() {
                    self.change(disk, |now| now == Some(&Outage::Hung), None);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.change(disk, |_| true, Some(Outage::Missing(error.to_string())));
                disk.close_or_log().await;
            }
            Err(error) if counts_errors => disk.parts.health.failed("checking the disk", &error),
            Err(error) => disk.parts.health.damaged(&format!("checking the disk: {error}")),
        }
    }

    async fn reopen_if_back(self: &Arc<Self>, disk: &Arc<DiskStore>) {
        if !matches!(disk.outage(), Some(Outage::Missing(_))) || disk.close().await.is_err() {
            return;
        }
        let inner = Arc::clone(&disk.parts.disk.inner);
        if matches!(disk.tasks.blocking(move || inner.check()).await, Ok(Ok(()))) {
            // A host configures only the disks that are mounted when the node starts.
            let is_mounted_late = disk.recovered.get().is_none() && !disk.has_index();
            match self.enter(disk.path(), disk.takes_writes() || is_mounted_late, Some(disk)) {
                Ok(successor) => drop(start(&successor, false)),
                Err(error) => tracing::warn!(%error, "a disk that has returned was not reopened"),
            }
        }
    }
}

/// Checks the directory and some extents after `after`, and measures the free space. Returns the last extent checked.
fn check(parts: &Parts, after: Option<ExtentId>, probes: bool) -> io::Result<Option<ExtentId>> {
    parts.disk.check()?;
    parts.disk.free_bytes()?;
    let files = parts.index.files(after, EXTENTS_CHECKED_PER_TICK);
    for (id, file) in &files {
        // Compaction may have removed the extent meanwhile.
        if file.is_deleted()? && parts.index.extent(*id).is_some() {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("the file of {id} was deleted")));
        }
    }
    if probes {
        parts.disk.probe().or_else(|error| if is_shortage(&error) { Ok(()) } else { Err(error) })?;
    }
    Ok(files.get(EXTENTS_CHECKED_PER_TICK - 1).map(|(id, _)| *id))
}
