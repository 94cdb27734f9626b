//! Files with written blocks, kept to become new extents: removed extents, and one that is filled with zeros after a burst. See [ADR 30](../../../docs/internals/adr/0030-reuse-emptied-extent-files.md).
//!
//! - A spare has the name of an unfinished extent. A restart keeps such files, and older builds remove them.
//! - Old records in it are never taken for new ones: see [`crate::format`].
//! - Spares take a small part of the free space, and none of the reserve.
//! - Only the writer's thread takes and prefills spares, so zeros never reach a file that has become an extent.

use crate::disk::{Disk, DiskFile};
use bulkhead_cell_limits::{FREED_AT_ONCE_BYTES, PREFILL_STEP_BYTES, SPARES_FRACTION};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    sync::Arc,
};

/// The spares of one disk.
pub(super) struct Spares {
    held: Mutex<VecDeque<Spare>>,
    extent_bytes: u64,
    reserve_bytes: u64,
}

struct Spare {
    name: String,
    bytes: u64,
    /// The file and the offset from which it is still to be prefilled.
    unfilled: Option<(Arc<dyn DiskFile>, u64)>,
}

impl Spares {
    /// Spares of extents of `extent_bytes`, on a disk with this reserve.
    pub(super) fn new(extent_bytes: u64, reserve_bytes: u64) -> Self {
        Self { held: Mutex::default(), extent_bytes, reserve_bytes }
    }

    /// Bytes that the spares take on the disk.
    pub(super) fn bytes(&self) -> u64 {
        sum(&self.held.lock())
    }

    /// Closes the spares and leaves their files alone.
    pub(super) fn forget(&self) {
        let held = std::mem::take(&mut *self.held.lock());
        drop(held);
    }

    /// Keeps a file that nobody reads any more, or removes it. A short one would give a new extent few written blocks.
    pub(super) fn keep(&self, name: String, disk: &dyn Disk) -> io::Result<()> {
        let bytes = disk.open(&name)?.len()?;
        if bytes < self.extent_bytes / 2 {
            return remove(&name, disk);
        }
        self.held.lock().push_back(Spare { name, bytes, unfilled: None });
        Ok(())
    }

    /// Creates a spare that is to be prefilled, unless there is a spare already, or too little free space for one.
    pub(super) fn create(&self, name: String, disk: &dyn Disk) -> io::Result<()> {
        let bytes = self.extent_bytes;
        let free = disk.free_bytes()?;
        if self.bytes() == 0 && bytes <= self.allowed(free.saturating_sub(bytes)) {
            let unfilled = Some((disk.create(&name, bytes)?, 0));
            self.held.lock().push_back(Spare { name, bytes, unfilled });
        }
        Ok(())
    }

    /// Writes the next zeros into a new spare. Returns whether there was one. After an error it is removed.
    pub(super) fn prefill(&self, disk: &dyn Disk) -> io::Result<bool> {
        let next = self.held.lock().front_mut().and_then(|spare| spare.unfilled.take().zip(Some(spare.name.clone())));
        let Some(((file, at), name)) = next else { return Ok(false) };
        let end = self.extent_bytes.min(at + PREFILL_STEP_BYTES);
        let zeros = vec![0; usize::try_from(end - at).expect("at most a step")];
        if let Err(error) = file.write_at(&mut [IoSlice::new(&zeros)], at).and_then(|()| file.sync()) {
            self.held.lock().retain(|spare| spare.name != name);
            return disk.remove(&name).and(Err(error));
        }
        if let Some(spare) = self.held.lock().front_mut().filter(|spare| spare.name == name) {
            spare.unfilled = (end < spare.bytes).then_some((file, end));
        }
        Ok(true)
    }

    /// The name of a spare, which now belongs to the caller.
    pub(super) fn take(&self) -> Option<String> {
        self.held.lock().pop_front().map(|spare| spare.name)
    }

    /// Removes spares that take too much of the free space.
    pub(super) fn trim(&self, disk: &dyn Disk) -> io::Result<()> {
        while let Some(Spare { name, .. }) = self.surplus(disk) {
            remove(&name, disk)?;
        }
        Ok(())
    }

    fn surplus(&self, disk: &dyn Disk) -> Option<Spare> {
        let allowed = self.allowed(disk.free_bytes().unwrap_or(0));
        let mut held = self.held.lock();
        if sum(&held) <= allowed { None } else { held.pop_front() }
    }

    /// Bytes that spares may take of a disk with so many free ones.
    fn allowed(&self, free: u64) -> u64 {
        free.saturating_sub(self.reserve_bytes) / SPARES_FRACTION
    }
}

fn sum(spares: &VecDeque<Spare>) -> u64 {
    spares.iter().map(|spare| spare.bytes).sum()
}

/// Removes a file and frees its space in steps. A file system that discards freed blocks (ext4 with `discard`) does so in its next commit,
/// and all syncs wait for that: some 300 ms for 1 GiB at once, less than 20 ms for a step.
fn remove(name: &str, disk: &dyn Disk) -> io::Result<()> {
    let file = disk.open(name)?;
    let mut len = file.len()?;
    while len > 0 {
        len = len.saturating_sub(FREED_AT_ONCE_BYTES);
        file.set_len(len)?;
        file.sync()?;
    }
    disk.remove(name)
}
