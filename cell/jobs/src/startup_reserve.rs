//! Reserves disk space for startup in a placeholder file, which a node deletes when its disk is full.
//!
//! Opening the index and the Raft log writes to the disk. Without space for that the node could not start, and only a
//! running node can free space.
//!
//! The nodes of a development fleet share one disk. While that disk has ample space, each node reserves only enough to
//! flush the current write-ahead log (WAL) of its index, and an idle node flushes the WAL to keep it short.

use crate::Job;
use bulkhead_cell_chunks::disk::try_fallocate;
use bulkhead_cell_limits::{
    IDLE_WAL_GROWTH_BYTES, IDLE_WAL_SAMPLES, STARTUP_RESERVE_BYTES, STARTUP_RESERVE_BYTES_MIN,
    STARTUP_RESERVE_POLL_INTERVAL, STARTUP_RESERVE_RESIZE_INTERVAL, STARTUP_RESERVE_SCALING_FREE_BYTES,
    STARTUP_RESERVE_STEP_BYTES,
};
use bulkhead_raft_store::Replica;
use bulkhead_service::env::Tasks;
use rustix::fs::statvfs;
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _},
    path::{Path, PathBuf},
    time::Duration,
};

pub(crate) const STARTUP_RESERVE_FILE: &str = "start-room";

/// The file that reserves the space, on the disk with the node's data.
#[derive(Clone)]
pub struct StartupReserve {
    dir: PathBuf,
    /// The free space that ordinary writes must leave, in addition to this file.
    disk_reserve_bytes: u64,
    full_size_bytes: u64,
    tasks: Tasks,
    /// The index replica whose WAL determines the size of the file. If this is `None`, the file has its full size.
    index: Option<Replica>,
    wal_activity: WalActivity,
}

impl Job for StartupReserve {
    const NAME: &'static str = "start room";
    /// The reason why space could not be reserved. If the disk then becomes full, the node may be unable to restart.
    type Error = io::Error;

    async fn step(&mut self) -> io::Result<Duration> {
        let mut startup_reserve = self.clone();
        let resize_task =
            self.tasks.run_blocking_work(move || startup_reserve.resize().map(|()| startup_reserve.wal_activity));
        self.wal_activity = resize_task.await.map_err(io::Error::other)??;

        Ok(if self.index.is_some() { STARTUP_RESERVE_RESIZE_INTERVAL } else { STARTUP_RESERVE_POLL_INTERVAL })
    }
}

impl StartupReserve {
    pub fn new(dir: &Path, disk_reserve_bytes: u64, tasks: Tasks) -> Self {
        Self {
            dir: dir.to_owned(),
            disk_reserve_bytes,
            full_size_bytes: STARTUP_RESERVE_BYTES,
            tasks,
            index: None,
            wal_activity: WalActivity::default(),
        }
    }

    /// Replaces the full size of the file, for an index that needs less space to start.
    #[must_use]
    pub fn with_full_size(self, full_size_bytes: u64) -> Self {
        Self { full_size_bytes, ..self }
    }

    /// Makes the size of the file follow the WAL of `index`.
    pub fn scale_with_wal_of(&mut self, index: Replica) {
        self.index = Some(index);
    }

    /// Deletes the file if the disk may have too little space for startup. Called before anything else is opened.
    pub fn release_if_disk_full(&self) {
        let bytes = self.file_bytes();
        match self
            .free_bytes()
            .and_then(|free_bytes| if free_bytes < self.full_size_bytes { self.remove() } else { Ok(false) })
        {
            Ok(true) => tracing::warn!(bytes, "the disk is full; using the space reserved for startup"),
            Ok(false) => {}
            // A new node has no directory yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%error, "the space reserved for a start cannot be used"),
        }
    }

    fn file_path(&self) -> PathBuf {
        self.dir.join(STARTUP_RESERVE_FILE)
    }

    fn file_bytes(&self) -> u64 {
        fs::metadata(self.file_path()).map_or(0, |file| file.len())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stat = statvfs(&self.dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Creates or resizes the file, and flushes an idle WAL. The file grows into `disk_reserve_bytes` only if it would
    /// otherwise be too small for a flush of the WAL.
    fn resize(&mut self) -> io::Result<()> {
        let current_bytes = self.file_bytes();
        let available_bytes = self.free_bytes()?.saturating_add(current_bytes).saturating_sub(self.disk_reserve_bytes);
        let wal_bytes = self.index.as_ref().map(Replica::state_wal_bytes).transpose()?;

        let target = target_bytes(self.full_size_bytes, current_bytes, available_bytes, wal_bytes);
        let open = || OpenOptions::new().create(true).truncate(false).write(true).open(self.file_path());
        if target > current_bytes {
            grow(open()?, target)?;
        } else if target < current_bytes {
            open()?.set_len(target)?;
        }

        let is_flush_due = wal_bytes.is_some_and(|bytes| self.wal_activity.is_flush_due(bytes));
        match &self.index {
            Some(index) if is_flush_due && available_bytes >= STARTUP_RESERVE_SCALING_FREE_BYTES => index.flush_state(),
            _ => Ok(()),
        }
    }

    /// Returns whether the file existed.
    fn remove(&self) -> io::Result<bool> {
        match fs::remove_file(self.file_path()) {
            // Sync the directory, because the space is free only once the file system has committed the removal.
            Ok(()) => File::open(&self.dir)?.sync_all().map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Extends a file to `len` bytes that take up space. Without `fallocate`, that requires writing them.
fn grow(mut file: File, len: u64) -> io::Result<()> {
    if try_fallocate(&file, 0..len)? {
        return Ok(());
    }

    let old_len = file.seek(io::SeekFrom::End(0))?;
    io::copy(&mut io::repeat(0).take(len.saturating_sub(old_len)), &mut file)?;
    file.sync_data()
}

/// Returns the size that the file should have. `available_bytes` is the free space plus the current size of the file,
/// minus `disk_reserve_bytes`.
fn target_bytes(full_size_bytes: u64, current_bytes: u64, available_bytes: u64, wal_bytes: Option<u64>) -> u64 {
    let wal_based_bytes = wal_bytes.map(|bytes| {
        let rounded = bytes - bytes % STARTUP_RESERVE_STEP_BYTES;
        (STARTUP_RESERVE_BYTES_MIN + 2 * rounded).min(full_size_bytes)
    });

    match wal_based_bytes {
        Some(wal_based_bytes) if available_bytes >= STARTUP_RESERVE_SCALING_FREE_BYTES => wal_based_bytes,
        _ if available_bytes >= full_size_bytes => full_size_bytes,
        Some(wal_based_bytes) if current_bytes > 0 => wal_based_bytes.max(current_bytes),
        _ => current_bytes,
    }
}

/// Detects a WAL that has almost stopped growing.
#[derive(Clone, Copy, Default)]
struct WalActivity {
    /// The size of the WAL when it last changed noticeably.
    bytes: u64,
    idle_samples: u32,
}

impl WalActivity {
    /// Records the size of the WAL, and returns whether it is idle and large enough to be worth a flush.
    fn is_flush_due(&mut self, bytes: u64) -> bool {
        if bytes.abs_diff(self.bytes) > IDLE_WAL_GROWTH_BYTES {
            *self = Self { bytes, idle_samples: 0 };
        }
        self.idle_samples = self.idle_samples.saturating_add(1);
        self.idle_samples == IDLE_WAL_SAMPLES && bytes >= STARTUP_RESERVE_STEP_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn target_bytes(current_bytes: u64, available_bytes: u64, wal_bytes: Option<u64>) -> u64 {
        super::target_bytes(STARTUP_RESERVE_BYTES, current_bytes, available_bytes, wal_bytes)
    }

    #[test]
    fn file_size_follows_the_wal_while_space_is_ample() {
        let targets =
            [0, 10, 500].map(|wal| target_bytes(50 * MIB, STARTUP_RESERVE_SCALING_FREE_BYTES, Some(wal * MIB)));
        assert_eq!(targets, [4 * MIB, 24 * MIB, STARTUP_RESERVE_BYTES]);
    }

    #[test]
    fn file_has_its_full_size_without_a_wal_or_if_space_is_short() {
        assert_eq!(target_bytes(0, u64::MAX, None), STARTUP_RESERVE_BYTES);
        assert_eq!(target_bytes(4 * MIB, STARTUP_RESERVE_SCALING_FREE_BYTES - 1, Some(0)), STARTUP_RESERVE_BYTES);
    }

    #[test]
    fn file_on_a_full_disk_grows_with_the_wal_but_is_not_recreated() {
        assert_eq!(target_bytes(4 * MIB, 0, Some(10 * MIB)), 24 * MIB);
        for wal_bytes in [None, Some(0)] {
            assert_eq!(target_bytes(STARTUP_RESERVE_BYTES, 0, wal_bytes), STARTUP_RESERVE_BYTES);
            assert_eq!(target_bytes(0, STARTUP_RESERVE_BYTES - 1, wal_bytes), 0);
        }
    }

    #[test]
    fn wal_is_flushed_only_if_large_and_idle() {
        let count_flushes = |start: u64, growth: u64| {
            let mut activity = WalActivity::default();
            (0..100).filter(|sample| activity.is_flush_due(start + sample * growth)).count()
        };
        assert_eq!([count_flushes(8 * MIB, 100), count_flushes(8 * MIB, MIB), count_flushes(0, 100)], [1, 0, 0]);
    }
}
