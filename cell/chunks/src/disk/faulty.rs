//! An in-memory disk for tests that fails as real disks may: it loses, tears and reorders what was not synced, flips bits, and returns
//! errors.
//!
//! Each file has two contents, the cached one and the one on the medium, and a set of sectors in which they differ. A crash or a failed
//! sync keeps or loses each of those sectors by a seeded random choice. Of the directory changes that were not synced, a crash keeps the
//! first few, as a journal does: a removed file may be back, a renamed one may have its old name.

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

/// The unit that is kept or lost as a whole.
const SECTOR: usize = 512;

/// A planned fault. Each happens once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The `n`th write from now (0 is the next) writes a part and fails with EIO.
    Write(u64),
    /// The `n`th write from now writes a part and fails with ENOSPC.
    WriteNoSpace(u64),
    /// The `n`th sync from now fails with EIO. Any part of what it had to write is durable, and the rest is lost.
    Sync(u64),
    /// The `n`th creation, renaming or removal from now fails with EIO.
    Directory(u64),
    /// The `n`th write from now reports success but writes one wrong bit.
    Lie(u64),
    /// The power fails at the `n`th operation of any kind from now: it and all later ones fail, until [`FaultyDisk::crash`].
    Power(u64),
    /// The `n`th read from now fails with EIO.
    Read(u64),
}

/// Its state is shared by all handles and survives [`FaultyDisk::crash`].
#[derive(Clone)]
pub struct FaultyDisk {
    state: Arc<Mutex<State>>,
    /// Handles of an earlier generation fail.
    generation: u64,
}

struct State {
    fails_probes: bool,
    rng: Rng,
    generation: u64,
    files: Files,
    /// The directory before each change since it was last synced.
    past: Vec<Files>,
    faults: Vec<Fault>,
    space: u64,
    syncs: u64,
    is_mounted: bool,
    is_emptied: bool,
}

type Files = BTreeMap<String, Arc<Mutex<Content>>>;

#[derive(Default)]
struct Content {
    memory: Vec<u8>,
    medium: Vec<u8>,
    /// Sectors in which the two differ and which the next sync has to write.
    dirty: BTreeSet<usize>,
}

impl FaultyDisk {
    /// An empty disk with room for `space` bytes.
    pub fn new(seed: u64, space: u64) -> Self {
        let state = State {
            fails_probes: false,
            rng: Rng::from_seed(seed),
            generation: 0,
            files: BTreeMap::new(),
            past: Vec::new(),
            faults: Vec::new(),
            space,
            syncs: 0,
            is_mounted: true,
            is_emptied: false,
        };
        Self { state: Arc::new(Mutex::new(state)), generation: 0 }
    }

    /// Sets the size of the disk, as if something else used more or less of it.
    pub fn set_space(&self, space: u64) {
        self.state.lock().space = space;
    }

    /// Deletes the directory until [`Disk::attach`] creates it again. Open files keep working.
    pub fn empty(&self) {
        let mut state = self.state.lock();
        state.files.clear();
        state.past.clear();
        state.is_emptied = true;
    }

    /// The directory of an unmounted disk cannot be listed or changed. Its files are kept.
    pub fn set_mounted(&self, is_mounted: bool) {
        self.state.lock().is_mounted = is_mounted;
    }

    /// Makes [`Disk::probe`] fail from now on.
    pub fn fail_probes(&self) {
        self.state.lock().fails_probes = true;
    }

    /// Plans a fault. It may happen after a restart.
    pub fn plan(&self, fault: Fault) {
        self.state.lock().faults.push(fault);
    }

    /// A power failure: every handle fails from now on, and each sector that was not synced is kept or lost by chance. Returns the disk as
    /// it is afterwards.
    pub fn crash(&self) -> Self {
        let mut state = self.state.lock();
        state.generation += 1;
        let rng = state.rng.clone();
        let past = std::mem::take(&mut state.past);
        let kept = usize::try_from(rng.below(past.len() as u64 + 1)).expect("few changes");
        if let Some(before) = past.into_iter().nth(kept) {
            state.files = before;
        }
        for content in state.files.values() {
            let mut content = content.lock();
            content.write_back(|| rng.below(2) == 0);
            content.memory = content.medium.clone();
        }
        Self { state: Arc::clone(&self.state), generation: state.generation }
    }

    /// The process is killed and the machine runs on: every handle fails from now on, but no byte is lost.
    pub fn kill(&self) -> Self {
        let mut state = self.state.lock();
        state.generation += 1;
        Self { state: Arc::clone(&self.state), generation: state.generation }
    }

    /// Cancels the faults that have not happened yet.
    pub fn heal(&self) {
        self.state.lock().faults.clear();
    }

    /// Cancels the [`Fault::Lie`]s that have not happened yet.
    pub fn forget_lies(&self) {
        self.state.lock().faults.retain(|fault| !matches!(fault, Fault::Lie(_)));
    }

    /// Whether a failing read or a power failure is still planned.
    pub fn will_fail_a_read(&self) -> bool {
        self.state.lock().faults.iter().any(|fault| matches!(fault, Fault::Read(_) | Fault::Power(_)))
    }

    /// Flips a bit of a file, in the cache and on the medium. Does nothing when the file is shorter.
    pub fn flip(&self, name: &str, bit: usize) {
        if let Some(content) = self.state.lock().files.get(name) {
            let Content { memory, medium, .. } = &mut *content.lock();
            for bytes in [memory, medium] {
                if let Some(byte) = bytes.get_mut(bit / 8) {
                    *byte ^= 1 << (bit % 8);
                }
            }
        }
    }

    /// Flips a bit on the medium only. Reads do not see it while the page is cached.
    pub fn flip_medium(&self, name: &str, bit: usize) {
        if let Some(content) = self.state.lock().files.get(name)
            && let Some(byte) = content.lock().medium.get_mut(bit / 8)
        {
            *byte ^= 1 << (bit % 8);
        }
    }

    /// Number of syncs of files.
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }

    /// Fails when this handle is dead, or when a fault that `pick` selects is due. Counts the others down.
    fn enter(&self, pick: impl Fn(&mut Fault) -> Option<(&mut u64, io::ErrorKind)>) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.generation != self.generation {
            return Err(io::Error::other("the disk is gone"));
        }
        let power =
            state.faults.iter_mut().find_map(|fault| if let Fault::Power(left) = fault { Some(left) } else { None });
        if let Some(left) = power {
            if *left == 0 {
                state.faults.retain(|fault| !matches!(fault, Fault::Power(_)));
                state.generation += 1;
                return Err(io::Error::other("the power failed"));
            }
            *left -= 1;
        }
        let mut due = None;
        state.faults.retain_mut(|fault| match pick(fault) {
            Some((0, kind)) if due.is_none() => {
                due = Some(kind);
                false
            }
            Some((left, _)) => {
                *left = left.saturating_sub(1);
                true
            }
            None => true,
        });
        due.map_or(Ok(()), |kind| {
            Err(if kind == io::ErrorKind::Other { io::Error::from_raw_os_error(5) } else { kind.into() })
        })
    }

    /// Begins a write or an allocation.
    fn enter_write(&self) -> io::Result<()> {
        self.enter(|fault| match fault {
            Fault::Write(left) => Some((left, io::ErrorKind::Other)),
            Fault::WriteNoSpace(left) => Some((left, io::ErrorKind::StorageFull)),
            Fault::Sync(_) | Fault::Directory(_) | Fault::Read(_) | Fault::Lie(_) | Fault::Power(_) => None,
        })
    }

    fn enter_directory(&self) -> io::Result<()> {
        self.check()?;
        self.enter(|fault| if let Fault::Directory(left) = fault { Some((left, io::ErrorKind::Other)) } else { None })
    }

    /// Whether the write that begins now is to report success with a wrong bit.
    fn lies(&self) -> bool {
        let mut state = self.state.lock();
        let mut due = false;
        state.faults.retain_mut(|fault| match fault {
            Fault::Lie(0) if !due => {
                due = true;
                false
            }
            Fault::Lie(left) => {
                *left = left.saturating_sub(1);
                true
            }
            Fault::Write(_)
            | Fault::WriteNoSpace(_)
            | Fault::Sync(_)
            | Fault::Directory(_)
            | Fault::Read(_)
            | Fault::Power(_) => true,
        });
        due
    }

    /// Whether a planned power failure has happened, so that every handle fails.
    pub fn is_dead(&self) -> bool {
        self.state.lock().generation != self.generation
    }

    /// The names of all files, for tests: not an operation of the disk.
    pub fn names(&self) -> Vec<String> {
        self.state.lock().files.keys().cloned().collect()
    }

    fn used(state: &State) -> u64 {
        state.files.values().map(|content| content.lock().memory.len() as u64).sum()
    }
}

impl State {
    /// Applies `change` to the directory, and keeps the state before it if it changed anything.
    fn change(&mut self, change: impl FnOnce(&mut Files) -> bool) -> bool {
        let before = self.files.clone();
        let changed = change(&mut self.files);
        if changed {
            self.past.push(before);
        }
        changed
    }
}

/// Truncates or appends zeros. In test builds, [`Vec::resize`] appends one byte at a time.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    let zeros = vec![0; len - bytes.len()];
    bytes.extend_from_slice(&zeros);
}

impl Content {
    /// Writes the dirty sectors that `kept` selects to the medium and drops the others. The length always becomes durable.
    fn write_back(&mut self, mut kept: impl FnMut() -> bool) {
        resize(&mut self.medium, self.memory.len());
        for sector in std::mem::take(&mut self.dirty) {
            let from = sector * SECTOR;
            let to = (from + SECTOR).min(self.memory.len());
            if from < to && kept() {
                self.medium[from..to].copy_from_slice(&self.memory[from..to]);
            }
        }
    }

    fn write(&mut self, bytes: &[u8], at: usize) {
        let end = at + bytes.len();
        if self.memory.len() < end {
            resize(&mut self.memory, end);
        }
        self.memory[at..end].copy_from_slice(bytes);
        if let Some(sectors) = sectors(at, end) {
            self.dirty.extend(sectors);
        }
    }
}

fn sectors(from: usize, to: usize) -> Option<RangeInclusive<usize>> {
    (from < to).then(|| from / SECTOR..=(to - 1) / SECTOR)
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput.into())
}

impl Disk for FaultyDisk {
    fn probe(&self) -> io::Result<()> {
        if self.state.lock().fails_probes { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
    }

    fn attach(&self, create: bool) -> io::Result<()> {
        self.state.lock().is_emptied &= !create;
        self.check()
    }

    fn check(&self) -> io::Result<()> {
        let state = self.state.lock();
        if state.is_mounted && !state.is_emptied { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.check()?;
        self.enter(|_| None)?;
        Ok(self.state.lock().files.keys().cloned().collect())
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.enter_directory()?;
        let mut state = self.state.lock();
        if state.files.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if Self::used(&state) + len > state.space {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let zeros = vec![0; position(len)?];
        let content = Arc::new(Mutex::new(Content { memory: zeros.clone(), medium: zeros, dirty: BTreeSet::new() }));
        state.change(|files| files.insert(name.to_owned(), Arc::clone(&content)).is_none());
        Ok(Arc::new(FaultyFile { disk: self.clone(), content }))
    }

    fn reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.open(name)?;
        let old = file.len()?;
        if self.free_bytes()? < len.saturating_sub(old) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.set_len(old.min(len - PAGE_BYTES))?;
        file.set_len(len)?;
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.enter(|_| None)?;
        let content = self.state.lock().files.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(FaultyFile { disk: self.clone(), content }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.check()?;
        let outcome = self.enter_directory();
        let mut state = self.state.lock();
        if state.generation != self.generation {
            return outcome;
        }
        let renamed = state.change(|files| {
            let content = files.remove(from);
            content.map(|content| files.insert(to.to_owned(), content)).is_some()
        });
        if !renamed {
            return Err(io::ErrorKind::NotFound.into());
        }
        if outcome.is_ok() {
            // A rename syncs the directory, which makes all earlier changes durable as well.
            state.past.clear();
        }
        outcome
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.enter_directory()?;
        let mut state = self.state.lock();
        let removed = state.change(|files| files.remove(name).is_some());
        if removed { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn total_bytes(&self) -> Option<u64> {
        Some(self.state.lock().space)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.enter(|_| None)?;
        let state = self.state.lock();
        Ok(state.space.saturating_sub(Self::used(&state)))
    }
}

struct FaultyFile {
    disk: FaultyDisk,
    content: Arc<Mutex<Content>>,
}

impl DiskFile for FaultyFile {
    fn is_deleted(&self) -> io::Result<bool> {
        Ok(!self.disk.state.lock().files.values().any(|content| Arc::ptr_eq(content, &self.content)))
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.enter(|_| None)?;
        Ok(self.content.lock().memory.len() as u64)
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let lies = self.disk.lies();
        let outcome = self.disk.enter_write();
        let state = self.disk.state.lock();
        if state.generation != self.disk.generation {
            return outcome;
        }
        let buffers: Vec<&[u8]> = buffers.iter().map(|buffer| &**buffer).collect();
        let mut bytes = buffers.concat();
        if outcome.is_err() {
            bytes.truncate(position(state.rng.below(bytes.len() as u64))?);
        }
        if outcome.is_ok() && lies {
            let bit = position(state.rng.below(bytes.len() as u64 * 8))?;
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        self.content.lock().write(&bytes, position(offset)?);
        outcome
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        self.disk
            .enter(|fault| if let Fault::Read(left) = fault { Some((left, io::ErrorKind::Other)) } else { None })?;
        let from = position(offset)?;
        let content = self.content.lock();
        let bytes = content.memory.get(from..from.saturating_add(len)).ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn written_end(&self) -> io::Result<u64> {
        self.disk.enter(|_| None)?;
        let memory = &self.content.lock().memory;
        // Compares whole sectors first, which is much faster.
        let last = memory.chunks(SECTOR).rposition(|sector| *sector != [0; SECTOR][..sector.len()]);
        let sectors = last.map_or(0, |last| (last + 1) * SECTOR).min(memory.len());
        let end = memory[..sectors].iter().rposition(|byte| *byte != 0);
        Ok(end.map_or(0, |last| last as u64 + 1))
    }

    fn sync(&self) -> io::Result<()> {
        let outcome = self
            .disk
            .enter(|fault| if let Fault::Sync(left) = fault { Some((left, io::ErrorKind::Other)) } else { None });
        let mut state = self.disk.state.lock();
        if state.generation != self.disk.generation {
            return outcome;
        }
        state.syncs += 1;
        let failed = outcome.is_err();
        let rng = state.rng.clone();
        self.content.lock().write_back(|| !failed || rng.below(2) == 0);
        outcome
    }

    fn forget_cached(&self, range: Range<u64>) -> io::Result<()> {
        self.disk.enter(|_| None)?;
        let Content { memory, medium, dirty } = &mut *self.content.lock();
        let end = position(range.end)?.min(memory.len());
        let Some(touched) = sectors(position(range.start)?, end) else { return Ok(()) };
        // As in a kernel, dirty sectors stay cached.
        for sector in touched.filter(|sector| !dirty.contains(sector)) {
            let from = sector * SECTOR;
            let to = ((sector + 1) * SECTOR).min(memory.len());
            let durable = to.min(medium.len()).max(from);
            memory[from..to].fill(0);
            memory[from..durable].copy_from_slice(&medium[from..durable]);
        }
        Ok(())
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        let outcome = self.disk.enter_write();
        let len = self.len()?;
        let missing = range.end.saturating_sub(len);

        // As on ext4, an allocation that fails keeps the space that it has found.
        let found = self.disk.free_bytes()?.min(if outcome.is_ok() { missing } else { missing / 2 });
        self.set_len(len + found)?;
        outcome?;
        if found == missing { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.enter(|_| None)?;
        let content = &mut *self.content.lock();
        let len = position(len)?;
        let before = content.memory.len();
        resize(&mut content.memory, len);
        content.dirty.retain(|sector| sector * SECTOR < len);
        content.dirty.extend(sectors(before, len).into_iter().flatten());
        Ok(())
    }
}
