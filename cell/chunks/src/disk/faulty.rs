//! An in-memory disk for tests that fails as real disks can. It loses, tears and reorders unsynced writes, flips bits,
//! and returns errors.
//!
//! Each file has contents in the page cache, contents on the *medium* (the persistent storage), and a set of sectors in
//! which the two differ. A crash or a failed sync keeps or loses each of those sectors by a seeded random choice. A
//! crash keeps only the first few unsynced directory changes, as a journaling file system does. A removed file may
//! therefore reappear, and a renamed file may have its old name.

use super::{Disk, DiskFile};
use crate::format::PAGE_BYTES;
use bulkhead_service::env::Rng;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IoSlice},
    ops::{Range, RangeInclusive},
    sync::Arc,
};

/// The size in bytes of a sector, which a crash keeps or loses as a unit.
const SECTOR_BYTES: usize = 512;

/// A scheduled fault. Each fault happens once. Its value, `n`, is the number of operations that run before it happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// The `n`th write from now (0 is the next) writes part of its data and fails with EIO.
    WriteError(u64),
    /// The `n`th write from now writes part of its data and fails with ENOSPC.
    WriteNoSpace(u64),
    /// The `n`th sync from now fails with EIO. A random part of the unsynced data becomes durable, and the rest is
    /// lost.
    SyncError(u64),
    /// The `n`th creation, renaming or removal from now fails with EIO.
    DirectoryError(u64),
    /// The `n`th write from now reports success but writes one wrong bit.
    SilentCorruption(u64),
    /// The power fails at the `n`th operation of any kind from now. That operation and all later ones fail, until
    /// [`FaultyDisk::simulate_power_loss`] returns a new handle.
    PowerLoss(u64),
    /// The `n`th read from now fails with EIO.
    ReadError(u64),
    /// The `n`th read from now fails with ENOMEM.
    ReadNoMemory(u64),
}

/// A handle to an in-memory disk. The disk's state is shared by all handles and survives
/// [`FaultyDisk::simulate_power_loss`].
#[derive(Clone)]
pub struct FaultyDisk {
    state: Arc<Mutex<State>>,
    /// The number of power failures and process kills before this handle was created. Handles of an earlier generation
    /// fail.
    generation: u64,
}

struct State {
    probe_writes_fail: bool,
    rng: Rng,
    generation: u64,
    files: Files,
    /// The directory's list of files as it was before each change that has not been synced yet, oldest first.
    files_before_unsynced_changes: Vec<Files>,
    faults: Vec<DiskFault>,
    capacity: u64,
    sync_count: u64,
    is_mounted: bool,
    is_directory_deleted: bool,
}

type Files = BTreeMap<String, Arc<Mutex<FileContent>>>;

#[derive(Clone, Default)]
struct FileContent {
    cache: Vec<u8>,
    medium: Vec<u8>,
    /// The sectors in which `cache` and `medium` differ and which the next sync has to write.
    dirty_sectors: BTreeSet<usize>,
}

impl FaultyDisk {
    /// Creates an empty disk with a capacity of `capacity` bytes.
    pub fn new(seed: u64, capacity: u64) -> Self {
        let state = State {
            probe_writes_fail: false,
            rng: Rng::from_seed(seed),
            generation: 0,
            files: BTreeMap::new(),
            files_before_unsynced_changes: Vec::new(),
            faults: Vec::new(),
            capacity,
            sync_count: 0,
            is_mounted: true,
            is_directory_deleted: false,
        };

        Self { state: Arc::new(Mutex::new(state)), generation: 0 }
    }

    /// Returns an independent disk with the same files, like a snapshot of a volume. Its unsynced sectors are still
    /// unsynced, and it has no scheduled faults.
    #[must_use]
    pub fn deep_clone(&self) -> Self {
        let state = self.state.lock();
        let copy = Self::new(state.rng.u64(), state.capacity);
        let files = state.files.iter().map(|(name, file)| (name.clone(), Arc::new(Mutex::new(file.lock().clone()))));
        copy.state.lock().files = files.collect();
        copy
    }

    /// Sets the size of the disk, to simulate other programs using more or less of its space.
    pub fn set_capacity(&self, capacity: u64) {
        self.state.lock().capacity = capacity;
    }

    /// Simulates the deletion of the directory, until [`Disk::attach`] creates it again. Open files keep working.
    pub fn delete_directory(&self) {
        let mut state = self.state.lock();
        state.files.clear();
        state.files_before_unsynced_changes.clear();
        state.is_directory_deleted = true;
    }

    /// Mounts or unmounts the disk. The directory of an unmounted disk cannot be listed or changed, but its files are
    /// kept.
    pub fn set_mounted(&self, is_mounted: bool) {
        self.state.lock().is_mounted = is_mounted;
    }

    /// Makes [`Disk::probe_write`] fail from now on.
    pub fn fail_probe_writes(&self) {
        self.state.lock().probe_writes_fail = true;
    }

    /// Schedules a fault. The fault stays scheduled across a restart.
    pub fn schedule_fault(&self, fault: DiskFault) {
        self.state.lock().faults.push(fault);
    }

    /// Simulates a power failure. Every existing handle fails from now on, and each unsynced sector is kept or lost at
    /// random. Returns a new handle to the disk.
    pub fn simulate_power_loss(&self) -> Self {
        let mut state = self.state.lock();
        state.generation += 1;
        let rng = state.rng.clone();
        let files_before_unsynced_changes = std::mem::take(&mut state.files_before_unsynced_changes);
        let surviving_changes = usize::try_from(rng.below(files_before_unsynced_changes.len() as u64 + 1))
            .expect("the number of changes fits a usize");
        if let Some(surviving_files) = files_before_unsynced_changes.into_iter().nth(surviving_changes) {
            state.files = surviving_files;
        }

        for content in state.files.values() {
            let mut content = content.lock();
            content.write_back(|| rng.below(2) == 0);
            content.cache = content.medium.clone();
        }

        Self { state: Arc::clone(&self.state), generation: state.generation }
    }

    /// Simulates killing the process while the machine keeps running. Every existing handle fails from now on, but no
    /// data is lost.
    pub fn simulate_process_kill(&self) -> Self {
        let mut state = self.state.lock();
        state.generation += 1;
        Self { state: Arc::clone(&self.state), generation: state.generation }
    }

    /// Cancels the faults that have not happened yet.
    pub fn cancel_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Cancels the [`DiskFault::SilentCorruption`] faults that have not happened yet.
    pub fn cancel_silent_corruptions(&self) {
        self.state.lock().faults.retain(|fault| !matches!(fault, DiskFault::SilentCorruption(_)));
    }

    /// Returns whether a read error or a power failure, either of which can make a read fail, is still scheduled.
    pub fn may_fail_a_read(&self) -> bool {
        self.state.lock().faults.iter().any(|fault| {
            matches!(fault, DiskFault::ReadError(_) | DiskFault::ReadNoMemory(_) | DiskFault::PowerLoss(_))
        })
    }

    /// Flips a bit of a file, in the cache and on the medium. Does nothing when the file is shorter.
    pub fn flip_bit(&self, name: &str, bit: usize) {
        if let Some(content) = self.state.lock().files.get(name) {
            let FileContent { cache, medium, .. } = &mut *content.lock();
            for bytes in [cache, medium] {
                if let Some(byte) = bytes.get_mut(bit / 8) {
                    *byte ^= 1 << (bit % 8);
                }
            }
        }
    }

    /// Flips a bit on the medium only. Reads do not see it while the page is cached.
    pub fn flip_bit_on_medium_only(&self, name: &str, bit: usize) {
        if let Some(content) = self.state.lock().files.get(name)
            && let Some(byte) = content.lock().medium.get_mut(bit / 8)
        {
            *byte ^= 1 << (bit % 8);
        }
    }

    /// Returns the number of file syncs so far.
    pub fn sync_count(&self) -> u64 {
        self.state.lock().sync_count
    }

    /// Fails if this handle predates a crash, or if a fault that applies to the current operation is due. For each
    /// fault that applies, `countdown_and_error` must return the number of operations left until it is due and the
    /// error that it causes. This function decrements the countdowns of those that are not due yet.
    fn check_faults(
        &self,
        countdown_and_error: impl Fn(&mut DiskFault) -> Option<(&mut u64, io::ErrorKind)>,
    ) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.generation != self.generation {
            return Err(io::Error::other("the disk is gone"));
        }

        let power_loss_countdown = state
            .faults
            .iter_mut()
            .find_map(|fault| if let DiskFault::PowerLoss(countdown) = fault { Some(countdown) } else { None });

        if let Some(countdown) = power_loss_countdown {
            if *countdown == 0 {
                state.faults.retain(|fault| !matches!(fault, DiskFault::PowerLoss(_)));
                state.generation += 1;
                return Err(io::Error::other("the power failed"));
            }
            *countdown -= 1;
        }

        let mut due_error = None;
        state.faults.retain_mut(|fault| match countdown_and_error(fault) {
            Some((0, kind)) if due_error.is_none() => {
                due_error = Some(kind);
                false
            }
            Some((countdown, _)) => {
                *countdown = countdown.saturating_sub(1);
                true
            }
            None => true,
        });

        due_error.map_or(Ok(()), |kind| {
            Err(if kind == io::ErrorKind::Other { io::Error::from_raw_os_error(5) } else { kind.into() })
        })
    }

    /// Checks for faults at the start of a write or an allocation.
    fn check_write_faults(&self) -> io::Result<()> {
        self.check_faults(|fault| match fault {
            DiskFault::WriteError(countdown) => Some((countdown, io::ErrorKind::Other)),
            DiskFault::WriteNoSpace(countdown) => Some((countdown, io::ErrorKind::StorageFull)),
            DiskFault::SyncError(_)
            | DiskFault::DirectoryError(_)
            | DiskFault::ReadError(_)
            | DiskFault::ReadNoMemory(_)
            | DiskFault::SilentCorruption(_)
            | DiskFault::PowerLoss(_) => None,
        })
    }

    fn check_directory_faults(&self) -> io::Result<()> {
        self.check_present()?;
        self.check_faults(|fault| {
            if let DiskFault::DirectoryError(countdown) = fault {
                Some((countdown, io::ErrorKind::Other))
            } else {
                None
            }
        })
    }

    /// Returns whether the write that starts now must flip a bit and still report success.
    fn take_due_corruption(&self) -> bool {
        let mut state = self.state.lock();
        let mut is_due = false;
        state.faults.retain_mut(|fault| match fault {
            DiskFault::SilentCorruption(0) if !is_due => {
                is_due = true;
                false
            }
            DiskFault::SilentCorruption(countdown) => {
                *countdown = countdown.saturating_sub(1);
                true
            }
            DiskFault::WriteError(_)
            | DiskFault::WriteNoSpace(_)
            | DiskFault::SyncError(_)
            | DiskFault::DirectoryError(_)
            | DiskFault::ReadError(_)
            | DiskFault::ReadNoMemory(_)
            | DiskFault::PowerLoss(_) => true,
        });

        is_due
    }

    /// Returns whether the power has failed or the process was killed since this handle was created. All disk
    /// operations on the handle then fail.
    pub fn has_crashed(&self) -> bool {
        self.state.lock().generation != self.generation
    }

    /// Returns the names of all files. This is for tests and does not count as a disk operation.
    pub fn file_names(&self) -> Vec<String> {
        self.state.lock().files.keys().cloned().collect()
    }

    fn used_bytes(state: &State) -> u64 {
        state.files.values().map(|content| content.lock().cache.len() as u64).sum()
    }
}

impl State {
    /// Applies a change to the directory. If anything changed, saves the previous list of files, which a crash may
    /// bring back.
    fn change_directory(&mut self, change_directory: impl FnOnce(&mut Files) -> bool) -> bool {
        let old_files = self.files.clone();
        let has_changed = change_directory(&mut self.files);
        if has_changed {
            self.files_before_unsynced_changes.push(old_files);
        }
        has_changed
    }
}

/// Truncates `bytes` or extends it with zeros. This replaces [`Vec::resize`], which is slow in unoptimized builds
/// because it appends one byte at a time.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    let zeros = vec![0; len - bytes.len()];
    bytes.extend_from_slice(&zeros);
}

impl FileContent {
    /// Writes the dirty sectors that `should_keep` selects to the medium and drops the others. The length always
    /// becomes durable.
    fn write_back(&mut self, mut should_keep: impl FnMut() -> bool) {
        resize(&mut self.medium, self.cache.len());
        for sector in std::mem::take(&mut self.dirty_sectors) {
            let from = sector * SECTOR_BYTES;
            let to = (from + SECTOR_BYTES).min(self.cache.len());
            if from < to && should_keep() {
                self.medium[from..to].copy_from_slice(&self.cache[from..to]);
            }
        }
    }

    fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if self.cache.len() < end {
            resize(&mut self.cache, end);
        }
        self.cache[offset..end].copy_from_slice(bytes);
        if let Some(sectors) = sector_range(offset, end) {
            self.dirty_sectors.extend(sectors);
        }
    }
}

fn sector_range(from: usize, to: usize) -> Option<RangeInclusive<usize>> {
    (from < to).then(|| from / SECTOR_BYTES..=(to - 1) / SECTOR_BYTES)
}

fn to_usize(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput.into())
}

impl Disk for FaultyDisk {
    fn probe_write(&self) -> io::Result<()> {
        if self.state.lock().probe_writes_fail { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
    }

    fn attach(&self, create_if_missing: bool) -> io::Result<()> {
        self.state.lock().is_directory_deleted &= !create_if_missing;
        self.check_present()
    }

    fn check_present(&self) -> io::Result<()> {
        let state = self.state.lock();
        if state.is_mounted && !state.is_directory_deleted { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.check_present()?;
        self.check_faults(|_| None)?;
        Ok(self.state.lock().files.keys().cloned().collect())
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.check_directory_faults()?;
        let mut state = self.state.lock();
        if state.files.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if Self::used_bytes(&state) + len > state.capacity {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let zeros = vec![0; to_usize(len)?];
        let content =
            Arc::new(Mutex::new(FileContent { cache: zeros.clone(), medium: zeros, dirty_sectors: BTreeSet::new() }));
        state.change_directory(|files| files.insert(name.to_owned(), Arc::clone(&content)).is_none());
        Ok(Arc::new(FaultyFile { disk: self.clone(), content }))
    }

    fn open_for_reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.open(name)?;
        let old_len = file.len()?;
        if self.free_bytes()? < len.saturating_sub(old_len) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.set_len(old_len.min(len - PAGE_BYTES))?;
        file.set_len(len)?;
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.check_faults(|_| None)?;
        let content = self.state.lock().files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(FaultyFile { disk: self.clone(), content }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.check_present()?;
        let fault_result = self.check_directory_faults();
        let mut state = self.state.lock();
        if state.generation != self.generation {
            return fault_result;
        }

        let was_renamed = state.change_directory(|files| {
            let content = files.remove(from);
            content.map(|content| files.insert(to.to_owned(), content)).is_some()
        });

        if !was_renamed {
            return Err(io::ErrorKind::NotFound.into());
        }

        if fault_result.is_ok() {
            // A rename syncs the directory, which makes all earlier changes durable as well.
            state.files_before_unsynced_changes.clear();
        }
        fault_result
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.check_directory_faults()?;
        let mut state = self.state.lock();
        let was_removed = state.change_directory(|files| files.remove(name).is_some());
        if was_removed { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn total_bytes(&self) -> Option<u64> {
        Some(self.state.lock().capacity)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.check_faults(|_| None)?;
        let state = self.state.lock();
        Ok(state.capacity.saturating_sub(Self::used_bytes(&state)))
    }
}

struct FaultyFile {
    disk: FaultyDisk,
    content: Arc<Mutex<FileContent>>,
}

impl DiskFile for FaultyFile {
    fn is_deleted(&self) -> io::Result<bool> {
        Ok(!self.disk.state.lock().files.values().any(|content| Arc::ptr_eq(content, &self.content)))
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.check_faults(|_| None)?;
        Ok(self.content.lock().cache.len() as u64)
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let corrupts_write = self.disk.take_due_corruption();
        let fault_result = self.disk.check_write_faults();
        let state = self.disk.state.lock();
        if state.generation != self.disk.generation {
            return fault_result;
        }

        let buffers: Vec<&[u8]> = buffers.iter().map(|buffer| &**buffer).collect();
        let mut bytes = buffers.concat();
        if fault_result.is_err() {
            bytes.truncate(to_usize(state.rng.below(bytes.len() as u64))?);
        }

        if fault_result.is_ok() && corrupts_write {
            let bit = to_usize(state.rng.below(bytes.len() as u64 * 8))?;
            bytes[bit / 8] ^= 1 << (bit % 8);
        }

        self.content.lock().write(&bytes, to_usize(offset)?);
        fault_result
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        self.disk.check_faults(|fault| match fault {
            DiskFault::ReadError(countdown) => Some((countdown, io::ErrorKind::Other)),
            DiskFault::ReadNoMemory(countdown) => Some((countdown, io::ErrorKind::OutOfMemory)),
            DiskFault::WriteError(_)
            | DiskFault::WriteNoSpace(_)
            | DiskFault::SyncError(_)
            | DiskFault::DirectoryError(_)
            | DiskFault::SilentCorruption(_)
            | DiskFault::PowerLoss(_) => None,
        })?;
        let from = to_usize(offset)?;
        let content = self.content.lock();
        let bytes = content.cache.get(from..from.saturating_add(len)).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn written_end_offset(&self) -> io::Result<u64> {
        self.disk.check_faults(|_| None)?;
        let cache = &self.content.lock().cache;
        // Find the last nonzero sector first, which is much faster than comparing single bytes.
        let last_nonzero_sector =
            cache.chunks(SECTOR_BYTES).rposition(|sector| *sector != [0; SECTOR_BYTES][..sector.len()]);
        let search_end = last_nonzero_sector.map_or(0, |last| (last + 1) * SECTOR_BYTES).min(cache.len());
        let end = cache[..search_end].iter().rposition(|byte| *byte != 0);
        Ok(end.map_or(0, |last| last as u64 + 1))
    }

    fn sync(&self) -> io::Result<()> {
        let fault_result = self.disk.check_faults(|fault| {
            if let DiskFault::SyncError(countdown) = fault { Some((countdown, io::ErrorKind::Other)) } else { None }
        });
        let mut state = self.disk.state.lock();
        if state.generation != self.disk.generation {
            return fault_result;
        }

        state.sync_count += 1;
        let has_failed = fault_result.is_err();
        let rng = state.rng.clone();
        self.content.lock().write_back(|| !has_failed || rng.below(2) == 0);
        fault_result
    }

    fn evict_cached(&self, range: Range<u64>) -> io::Result<()> {
        self.disk.check_faults(|_| None)?;
        let FileContent { cache, medium, dirty_sectors } = &mut *self.content.lock();
        let end = to_usize(range.end)?.min(cache.len());
        let Some(affected_sectors) = sector_range(to_usize(range.start)?, end) else { return Ok(()) };

        // As in a kernel, dirty sectors stay cached.
        for sector in affected_sectors.filter(|sector| !dirty_sectors.contains(sector)) {
            let from = sector * SECTOR_BYTES;
            let to = ((sector + 1) * SECTOR_BYTES).min(cache.len());
            let durable_end = to.min(medium.len()).max(from);
            cache[from..to].fill(0);
            cache[from..durable_end].copy_from_slice(&medium[from..durable_end]);
        }

        Ok(())
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        let fault_result = self.disk.check_write_faults();
        let len = self.len()?;
        let missing_bytes = range.end.saturating_sub(len);

        // As on ext4, a failed allocation keeps the space that it had already allocated.
        let allocated_bytes =
            self.disk.free_bytes()?.min(if fault_result.is_ok() { missing_bytes } else { missing_bytes / 2 });
        self.set_len(len + allocated_bytes)?;
        fault_result?;
        if allocated_bytes == missing_bytes { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.check_faults(|_| None)?;
        let content = &mut *self.content.lock();
        let len = to_usize(len)?;
        let old_len = content.cache.len();
        resize(&mut content.cache, len);
        content.dirty_sectors.retain(|sector| sector * SECTOR_BYTES < len);
        content.dirty_sectors.extend(sector_range(old_len, len).into_iter().flatten());
        Ok(())
    }
}
