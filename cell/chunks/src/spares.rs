//! Manages spares, the files that are kept for reuse as new extents. Their blocks have already been written once, which
//! makes syncs faster. A spare is either the file of a removed extent, or a new file that is prefilled with zeros after
//! a burst of writes. See [ADR 30](../../../docs/internals/adr/0030-reuse-emptied-extent-files.md).
//!
//! - A spare has the temporary file name of an extent that is still being created. A restart keeps such files.
//! - Old chunks in a reused file are never mistaken for new ones; see [`crate::format`].
//! - Spares use only a small fraction of the free space, and none of the space that is reserved for the metadata index
//!   and for compaction.
//! - Only the disk's writer thread takes and prefills spares, so zeros are never written to a file that has become an
//!   extent.

use crate::disk::{Disk, DiskFile};
use bulkhead_cell_limits::{EXTENT_TRUNCATE_STEP_BYTES, PREFILL_STEP_BYTES, SPARE_EXTENT_SPACE_DIVISOR};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    sync::Arc,
};

/// The spares of one disk.
pub(super) struct SpareExtents {
    spares: Mutex<VecDeque<Spare>>,
    extent_bytes: u64,
    reserve_bytes: u64,
}

struct Spare {
    name: String,
    bytes: u64,
    /// The open file and the offset at which prefilling continues. `None` if the spare needs no more prefilling.
    prefill_progress: Option<(Arc<dyn DiskFile>, u64)>,
}

impl SpareExtents {
    /// Creates an empty list of spares for extents of `extent_bytes`. Spares never use the last `reserve_bytes` of the
    /// disk.
    pub(super) fn new(extent_bytes: u64, reserve_bytes: u64) -> Self {
        Self { spares: Mutex::default(), extent_bytes, reserve_bytes }
    }

    /// Bytes that the spares take on the disk.
    pub(super) fn bytes(&self) -> u64 {
        total_bytes(&self.spares.lock())
    }

    /// Forgets all spares and closes any of their files that are open. The files are not removed.
    pub(super) fn close_all(&self) {
        let spares = std::mem::take(&mut *self.spares.lock());
        drop(spares);
    }

    /// Keeps a file as a spare. The file must have no readers. A file of less than half an extent is removed instead,
    /// because too few of its blocks have been written to make reuse worthwhile.
    pub(super) fn keep_for_reuse(&self, name: String, disk: &dyn Disk) -> io::Result<()> {
        let bytes = disk.open(&name)?.len()?;
        if bytes < self.extent_bytes / 2 {
            return remove_in_steps(&name, disk);
        }
        self.spares.lock().push_back(Spare { name, bytes, prefill_progress: None });
        Ok(())
    }

    /// Creates a spare that is to be prefilled, unless there is a spare already, or too little free space for one.
    pub(super) fn create(&self, name: String, disk: &dyn Disk) -> io::Result<()> {
        let bytes = self.extent_bytes;
        let free_bytes = disk.free_bytes()?;
        if self.bytes() == 0 && bytes <= self.allowed_bytes(free_bytes.saturating_sub(bytes)) {
            let prefill_progress = Some((disk.create(&name, bytes)?, 0));
            self.spares.lock().push_back(Spare { name, bytes, prefill_progress });
        }
        Ok(())
    }

    /// Writes the next batch of zeros into a new spare. Returns whether there was a spare to fill. After an error the
    /// spare is removed.
    pub(super) fn prefill(&self, disk: &dyn Disk) -> io::Result<bool> {
        let next_prefill = self
            .spares
            .lock()
            .front_mut()
            .and_then(|spare| spare.prefill_progress.take().zip(Some(spare.name.clone())));

        let Some(((file, offset), name)) = next_prefill else { return Ok(false) };
        let end = self.extent_bytes.min(offset + PREFILL_STEP_BYTES);
        let zeros = vec![0; usize::try_from(end - offset).expect("the length is at most PREFILL_STEP_BYTES")];
        if let Err(error) = file.write_at(&mut [IoSlice::new(&zeros)], offset).and_then(|()| file.sync()) {
            self.spares.lock().retain(|spare| spare.name != name);
            return disk.remove(&name).and(Err(error));
        }

        if let Some(spare) = self.spares.lock().front_mut().filter(|spare| spare.name == name) {
            spare.prefill_progress = (end < spare.bytes).then_some((file, end));
        }
        Ok(true)
    }

    /// Removes a spare from the list and returns its file name. The caller now owns the file.
    pub(super) fn take(&self) -> Option<String> {
        self.spares.lock().pop_front().map(|spare| spare.name)
    }

    /// Removes spares until the remaining ones take no more than their allowed fraction of the free space.
    pub(super) fn remove_surplus(&self, disk: &dyn Disk) -> io::Result<()> {
        while let Some(Spare { name, .. }) = self.pop_surplus(disk) {
            remove_in_steps(&name, disk)?;
        }
        Ok(())
    }

    fn pop_surplus(&self, disk: &dyn Disk) -> Option<Spare> {
        let allowed_bytes = self.allowed_bytes(disk.free_bytes().unwrap_or(0));
        let mut spares = self.spares.lock();
        if total_bytes(&spares) <= allowed_bytes { None } else { spares.pop_front() }
    }

    /// Returns the bytes that spares may use on a disk with `free_bytes` of free space.
    fn allowed_bytes(&self, free_bytes: u64) -> u64 {
        free_bytes.saturating_sub(self.reserve_bytes) / SPARE_EXTENT_SPACE_DIVISOR
    }
}

fn total_bytes(spares: &VecDeque<Spare>) -> u64 {
    spares.iter().map(|spare| spare.bytes).sum()
}

/// Removes a file, after truncating it in small steps. A file system that discards freed blocks (ext4 with `discard`)
/// does so in its next journal commit, and all syncs wait for that commit. The wait is about 300 ms for 1 GiB, but less
/// than 20 ms for one step.
fn remove_in_steps(name: &str, disk: &dyn Disk) -> io::Result<()> {
    let file = disk.open(name)?;
    let mut len = file.len()?;
    while len > 0 {
        len = len.saturating_sub(EXTENT_TRUNCATE_STEP_BYTES);
        file.set_len(len)?;
        file.sync()?;
    }
    disk.remove(name)
}
