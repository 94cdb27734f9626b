//! Tracks the calls that are running on a disk, so that a hang is detected without accessing the disk. A disk whose
//! calls make no progress counts as *stalled* after a short time, and as *hung* after a longer time.
//!
//! Time is counted in ticks, the iterations of the task that monitors the disk, so that pausing the process does not
//! make its disks appear hung.

use super::{Disk, DiskFile};
use bulkhead_cell_limits::{DISK_HUNG_TICKS, DISK_IO_CALL_TICKS_MAX, DISK_STALLED_TICKS};
use bulkhead_service::simulated_wait;
use bytes::Bytes;
use parking_lot::Mutex;
use std::{
    io::{self, IoSlice},
    ops::Range,
    sync::Arc,
};

/// A disk whose calls are tracked. Clones share their state.
#[derive(Clone)]
pub(crate) struct WatchedDisk {
    pub inner: Arc<dyn Disk>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    tick: u64,
    /// The tick at which each running call started, oldest first.
    call_start_ticks: Vec<u64>,
    /// The last tick at which a call finished that had started in an earlier tick. Faster calls do not count as
    /// progress, because a cache may have served them.
    last_progress_tick: u64,
    is_closed: bool,
    free_bytes: Option<u64>,
    total_bytes: Option<u64>,
}

impl State {
    fn ticks_without_progress(&self) -> u64 {
        self.call_start_ticks
            .first()
            .map_or(0, |oldest_start_tick| self.tick - self.last_progress_tick.max(*oldest_start_tick))
    }

    fn record_call_finished(&mut self, start_tick: u64) {
        if let Ok(position) = self.call_start_ticks.binary_search(&start_tick) {
            self.call_start_ticks.remove(position);
        }
        if start_tick < self.tick {
            self.last_progress_tick = self.tick;
        }
    }
}

impl WatchedDisk {
    pub fn new(inner: Arc<dyn Disk>) -> Self {
        Self { inner, state: Arc::default() }
    }

    pub fn tick(&self) {
        self.state.lock().tick += 1;
    }

    pub fn is_idle(&self) -> bool {
        self.state.lock().call_start_ticks.is_empty()
    }

    pub fn is_stalled(&self) -> bool {
        self.is_stuck_for(DISK_STALLED_TICKS)
    }

    pub fn is_hung(&self) -> bool {
        self.is_stuck_for(DISK_HUNG_TICKS)
    }

    fn is_stuck_for(&self, ticks: u64) -> bool {
        let state = self.state.lock();
        state.ticks_without_progress() >= ticks
            || state
                .call_start_ticks
                .first()
                .is_some_and(|oldest_start_tick| state.tick - oldest_start_tick >= DISK_IO_CALL_TICKS_MAX)
    }

    /// Rejects all later calls, including those on open files. Once the running calls have finished, the underlying
    /// disk may be opened again.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Returns the result of the last call to [`Disk::free_bytes`], without accessing the disk.
    pub fn last_free_bytes(&self) -> Option<u64> {
        self.state.lock().free_bytes
    }

    fn track_call<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(io::Error::other("the disk is out of service"));
        }

        let start_tick = state.tick;
        state.call_start_ticks.push(start_tick);
        drop(state);

        let outcome = call();
        let state = Arc::clone(&self.state);
        simulated_wait::defer_until_simulated_waits_finish(move || state.lock().record_call_finished(start_tick));
        outcome
    }

    fn open_watched(&self, open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(WatchedFile { file: self.track_call(open)?, disk: self.clone() }))
    }
}

impl Disk for WatchedDisk {
    fn attach(&self, create_if_missing: bool) -> io::Result<()> {
        let total_bytes =
            self.track_call(|| self.inner.attach(create_if_missing).map(|()| self.inner.total_bytes()))?;
        self.state.lock().total_bytes = total_bytes;
        Ok(())
    }

    fn detach(&self) {
        self.inner.detach();
    }

    fn is_read_only(&self) -> bool {
        self.inner.is_read_only()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.track_call(|| self.inner.list())
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.open_watched(|| self.inner.create(name, len))
    }

    fn open_for_reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.open_watched(|| self.inner.open_for_reuse(name, len))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.open_watched(|| self.inner.open(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.track_call(|| self.inner.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.track_call(|| self.inner.remove(name))
    }

    /// Also updates the total size, because a file system can be enlarged while it is in use.
    fn free_bytes(&self) -> io::Result<u64> {
        let result = self.track_call(|| Ok((self.inner.free_bytes()?, self.inner.total_bytes())));
        let (free_bytes, total_bytes) = result.as_ref().ok().copied().unzip();
        let mut state = self.state.lock();
        state.free_bytes = free_bytes;
        state.total_bytes = state.total_bytes.max(total_bytes.flatten());
        result.map(|(free_bytes, _)| free_bytes)
    }

    fn total_bytes(&self) -> Option<u64> {
        self.state.lock().total_bytes
    }

    fn check_present(&self) -> io::Result<()> {
        self.track_call(|| self.inner.check_present())
    }

    fn probe_write(&self) -> io::Result<()> {
        let total_bytes = self.track_call(|| self.inner.probe_write().map(|()| self.inner.total_bytes()))?;
        self.state.lock().total_bytes = total_bytes;
        Ok(())
    }
}

struct WatchedFile {
    file: Arc<dyn DiskFile>,
    disk: WatchedDisk,
}

impl DiskFile for WatchedFile {
    fn len(&self) -> io::Result<u64> {
        self.disk.track_call(|| self.file.len())
    }

    fn is_deleted(&self) -> io::Result<bool> {
        self.disk.track_call(|| self.file.is_deleted())
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.disk.track_call(|| self.file.write_at(buffers, offset))
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        self.disk.track_call(|| self.file.read_at(buffer, len, offset))
    }

    fn read_cached(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        self.file.read_cached(len, offset)
    }

    fn read_uncached(&self, len: usize, offset: u64) -> io::Result<Bytes> {
        self.disk.track_call(|| self.file.read_uncached(len, offset))
    }

    fn written_end_offset(&self) -> io::Result<u64> {
        self.disk.track_call(|| self.file.written_end_offset())
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.track_call(|| self.file.sync())
    }

    fn evict_cached(&self, range: Range<u64>) -> io::Result<()> {
        self.disk.track_call(|| self.file.evict_cached(range))
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        self.disk.track_call(|| self.file.allocate(range))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.track_call(|| self.file.set_len(len))
    }
}
