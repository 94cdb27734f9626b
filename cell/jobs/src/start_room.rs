//! Reserves disk space for a start: a file that only takes space, which a node deletes when its disk is full.
//!
//! Opening the index and the log writes to the disk. Without space for that the node could not start, and only a running node can free
//! space.

use crate::Job;
use bulkhead_cell_limits::{START_ROOM_BYTES, START_ROOM_LOOK};
use bulkhead_service::env::Tasks;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::{
    fs::{self, File, OpenOptions},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The file that reserves the space, on the disk with the node's data.
#[derive(Debug, Clone)]
pub struct StartRoom {
    dir: PathBuf,
    /// Free space that ordinary writes leave in addition.
    reserve: u64,
    tasks: Tasks,
}

impl Job for StartRoom {
    const NAME: &'static str = "start room";
    /// Why no space is reserved. If the disk becomes full, the node may not start again.
    type Error = io::Error;

    /// Creates the file again once there is space for it.
    async fn step(&mut self) -> io::Result<Duration> {
        let room = self.clone();
        self.tasks.blocking(move || room.make()).await.map_err(io::Error::other)??;
        Ok(START_ROOM_LOOK)
    }
}

impl StartRoom {
    pub fn new(dir: &Path, reserve: u64, tasks: Tasks) -> Self {
        Self { dir: dir.to_owned(), reserve, tasks }
    }

    /// Deletes the file when the disk has less free space than the file takes. Called before anything else is opened.
    pub fn use_if_full(&self) {
        match self.free().and_then(|free| if free < START_ROOM_BYTES { self.remove() } else { Ok(false) }) {
            Ok(true) => {
                tracing::warn!(bytes = START_ROOM_BYTES, "the disk is full; using the space reserved for startup")
            }
            Ok(false) => {}
            // A new node has no directory yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%error, "the space reserved for a start cannot be used"),
        }
    }

    fn file(&self) -> PathBuf {
        self.dir.join("start-room")
    }

    fn free(&self) -> io::Result<u64> {
        let stat = statvfs(&self.dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Creates the file when it is missing and the disk has space for it beyond the reserve.
    fn make(&self) -> io::Result<()> {
        let has = fs::metadata(self.file()).map_or(0, |file| file.len());
        if has >= START_ROOM_BYTES || self.free()? < self.reserve.saturating_add(START_ROOM_BYTES) {
            return Ok(());
        }
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(self.file())?;
        Ok(fallocate(&file, FallocateFlags::empty(), 0, START_ROOM_BYTES)?)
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
