//! Reserves disk space for a start: a file that only takes space, which a node deletes when its disk is full.
//!
//! Opening the index and the log writes to the disk. Without space for that the node could not start, and only a
//! running node can free space.
//!
//! The nodes of a development fleet share one disk. While that disk has ample space, each node reserves only enough to
//! flush the current write-ahead log (WAL) of its index, and an idle node flushes the WAL to keep it short.

use crate::Job;
use bulkhead_cell_limits::{
    IDLE_WAL_GROWTH_BYTES, IDLE_WAL_LOOKS, START_ROOM_AMPLE_BYTES, START_ROOM_BYTES, START_ROOM_BYTES_MIN,
    START_ROOM_LOOK, START_ROOM_SCALED_LOOK, START_ROOM_STEP_BYTES,
};
use bulkhead_replica::Replica;
use bulkhead_service::env::Tasks;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::{
    fs::{self, File, OpenOptions},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The file that reserves the space, on the disk with the node's data.
#[derive(Clone)]
pub struct StartRoom {
    dir: PathBuf,
    /// Free space that ordinary writes leave in addition.
    reserve: u64,
    tasks: Tasks,
    /// The index whose WAL determines the size of the file. Without one, the file has its full size.
    index: Option<Replica>,
    activity: WalActivity,
}

impl Job for StartRoom {
    const NAME: &'static str = "start room";
    /// Why no space is reserved. If the disk becomes full, the node may not start again.
    type Error = io::Error;

    async fn step(&mut self) -> io::Result<Duration> {
        let mut room = self.clone();
        let resizing = self.tasks.blocking(move || room.resize().map(|()| room.activity));
        self.activity = resizing.await.map_err(io::Error::other)??;

        Ok(if self.index.is_some() { START_ROOM_SCALED_LOOK } else { START_ROOM_LOOK })
    }
}

impl StartRoom {
    pub fn new(dir: &Path, reserve: u64, tasks: Tasks) -> Self {
        Self { dir: dir.to_owned(), reserve, tasks, index: None, activity: WalActivity::default() }
    }

    /// Makes the size of the file follow the WAL of `index`.
    pub fn scale_with(&mut self, index: Replica) {
        self.index = Some(index);
    }

    /// Deletes the file if the disk may have too little space for a start. Called before anything else is opened.
    pub fn use_if_full(&self) {
        let bytes = self.file_bytes();
        match self.free().and_then(|free| if free < START_ROOM_BYTES { self.remove() } else { Ok(false) }) {
            Ok(true) => tracing::warn!(bytes, "the disk is full; using the space reserved for startup"),
            Ok(false) => {}
            // A new node has no directory yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%error, "the space reserved for a start cannot be used"),
        }
    }

    fn file(&self) -> PathBuf {
        self.dir.join("start-room")
    }

    fn file_bytes(&self) -> u64 {
        fs::metadata(self.file()).map_or(0, |file| file.len())
    }

    fn free(&self) -> io::Result<u64> {
        let stat = statvfs(&self.dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Creates or resizes the file. Only a file that is too small for the WAL grows into the disk's reserve.
    fn resize(&mut self) -> io::Result<()> {
        let current = self.file_bytes();
        let available = self.free()?.saturating_add(current).saturating_sub(self.reserve);
        let wal_bytes = self.index.as_ref().map(Replica::state_wal_bytes).transpose()?;

        let target = target_bytes(current, available, wal_bytes);
        let open = || OpenOptions::new().create(true).truncate(false).write(true).open(self.file());
        if target > current {
            fallocate(open()?, FallocateFlags::empty(), 0, target)?;
        } else if target < current {
            open()?.set_len(target)?;
        }

        let is_flush_due = wal_bytes.is_some_and(|bytes| self.activity.is_flush_due(bytes));
        match &self.index {
            Some(index) if is_flush_due && available >= START_ROOM_AMPLE_BYTES => index.flush_state(),
            _ => Ok(()),
        }
    }

    /// Returns whether the file existed.
    fn remove(&self) -> io::Result<bool> {
        match fs::remove_file(self.file()) {
            // The space is free once the file system has committed the removal.
            Ok(()) => File::open(&self.dir)?.sync_all().map(|()| true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// The size that the file should have. `available` is the space beyond the disk's reserve, including the file.
fn target_bytes(current: u64, available: u64, wal_bytes: Option<u64>) -> u64 {
    let scaled = wal_bytes.map(|bytes| {
        let rounded = bytes - bytes % START_ROOM_STEP_BYTES;
        (START_ROOM_BYTES_MIN + 2 * rounded).min(START_ROOM_BYTES)
    });
    match scaled {
        Some(scaled) if available >= START_ROOM_AMPLE_BYTES => scaled,
        _ if available >= START_ROOM_BYTES => START_ROOM_BYTES,
        Some(scaled) if current > 0 => scaled.max(current),
        _ => current,
    }
}

/// Detects a WAL that has almost stopped growing.
#[derive(Clone, Copy, Default)]
struct WalActivity {
    /// The size of the WAL when it last changed noticeably.
    bytes: u64,
    idle_looks: u32,
}

impl WalActivity {
    /// Records the size of the WAL, and returns whether it is idle and long enough to be worth a flush.
    fn is_flush_due(&mut self, bytes: u64) -> bool {
        if bytes.abs_diff(self.bytes) > IDLE_WAL_GROWTH_BYTES {
            *self = Self { bytes, idle_looks: 0 };
        }
        self.idle_looks = self.idle_looks.saturating_add(1);
        self.idle_looks == IDLE_WAL_LOOKS && bytes >= START_ROOM_STEP_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn scaled_file_follows_the_wal_while_space_is_ample() {
        let targets = [0, 10, 500].map(|wal| target_bytes(50 * MIB, START_ROOM_AMPLE_BYTES, Some(wal * MIB)));
        assert_eq!(targets, [4 * MIB, 24 * MIB, START_ROOM_BYTES]);
    }

    #[test]
    fn file_has_its_full_size_if_unscaled_or_space_is_short() {
        assert_eq!(target_bytes(0, u64::MAX, None), START_ROOM_BYTES);
        assert_eq!(target_bytes(4 * MIB, START_ROOM_AMPLE_BYTES - 1, Some(0)), START_ROOM_BYTES);
    }

    #[test]
    fn file_on_a_full_disk_covers_the_wal_and_is_not_recreated() {
        assert_eq!(target_bytes(4 * MIB, 0, Some(10 * MIB)), 24 * MIB);
        for wal_bytes in [None, Some(0)] {
            assert_eq!(target_bytes(START_ROOM_BYTES, 0, wal_bytes), START_ROOM_BYTES);
            assert_eq!(target_bytes(0, START_ROOM_BYTES - 1, wal_bytes), 0);
        }
    }

    #[test]
    fn only_a_long_idle_wal_is_flushed() {
        let flushes = |start: u64, growth: u64| {
            let mut activity = WalActivity::default();
            (0..100).filter(|look| activity.is_flush_due(start + look * growth)).count()
        };
        assert_eq!([flushes(8 * MIB, 100), flushes(8 * MIB, MIB), flushes(0, 100)], [1, 0, 0]);
    }
}
