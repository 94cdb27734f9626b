//! The one thread that writes to a disk. It takes everything queued, writes it, and acknowledges it after a single fdatasync (group
//! commit).
//!
//! - Chunks that compaction moves have a sync of their own, after tenants' chunks: when nothing else is queued, or when they have waited
//!   for [`BACKGROUND_WRITE_AGE_MAX`], so that space comes back whatever tenants do.
//! - A chunk is acknowledged, and enters the chunk index, only after the sync that covers it has succeeded.
//! - An error of a write or a sync fails the batch and ends the extent: the next batch goes to another. A sync is never repeated.
//! - Space for records and their footer is allocated before they are written, so neither a write nor sealing runs out
//!   of space. A disk with little data allocates an extent in steps.
//! - Ordinary writes allocate nothing in the disk's reserve. An extent that cannot grow is sealed early.
//! - Only compaction may use a part of the reserve. An extent created there accepts no other chunks until the disk has room again.
//! - Shards and whole copies have an open extent each, because the copies of coded chunks are freed much sooner. They
//!   share one while the disk has no room for another, so the reserve needs only one extent.

use crate::{
    NodeError,
    disk::Disk,
    extent::{Extent, ExtentId, ExtentNumbers},
    format::{FooterEntry, PAGE_BYTES, RecordHead, encode_table, footer_bytes, head_and_table_bytes, record_bytes},
    health::DiskHealth,
    index::{ChunkIndex, ExtentEntry, ExtentState, Location, Usage},
    payload::Chunk,
    pending::PendingWrite,
    spares::Spares,
};
use bulkhead_cell_limits::{
    BACKGROUND_WRITE_AGE_MAX, CHUNK_BATCH_BYTES_MAX, COMPACTION_RESERVE_BYTES, EXTENT_GROWTH_BYTES_MIN,
    EXTENT_GROWTH_FRACTION, PREFILL_AFTER_BURST_MAX,
};
use bulkhead_model::NodeId;
use bulkhead_service::{
    env::{Clock, Rng, Tasks},
    fail_point::FailPoint,
    stall,
};
use std::{
    collections::HashSet,
    io::{self, IoSlice},
    sync::Arc,
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, oneshot},
    time::Instant,
};

/// A chunk to be written.
pub struct WriteRequest {
    pub chunk: Chunk,
    pub deadline: Instant,
    /// Current location of a chunk that compaction moves. Compaction points the chunk index to the copy after verifying it.
    pub moved_from: Option<Location>,
    /// Receives the outcome. When its receiver is gone, the chunk is not written.
    pub done: oneshot::Sender<Result<Stored, NodeError>>,
    /// Permits for the chunk's bytes in the queue.
    pub budget: OwnedSemaphorePermit,
    pub(super) pending: PendingWrite,
}

/// Outcome of a successful write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stored {
    At(Location),
    /// Not written: the chunk is here already, or one that was to be moved is no longer at its old location.
    Unneeded,
}

pub enum Message {
    Write(WriteRequest),
    /// Write what came before, then seal this extent if it is open.
    Seal(ExtentId, oneshot::Sender<()>),
    /// Write what came before, then prefill a part of a spare. The answer says whether there was one.
    Prefill(oneshot::Sender<bool>),
    /// Write what came before, seal the open extents, and end.
    Stop,
}

/// State of the writer thread.
pub struct Writer {
    pub disk: Arc<dyn Disk>,
    pub index: Arc<ChunkIndex>,
    pub health: Arc<DiskHealth>,
    pub(super) spares: Arc<Spares>,
    pub node: NodeId,
    pub extent_bytes: u64,
    /// No extent is created for ordinary writes that would leave fewer free bytes.
    pub reserve_bytes: u64,
    /// Whether the node's index is on this disk.
    pub has_index: bool,
    pub clock: Clock,
    pub rng: Rng,
    pub queue: mpsc::Receiver<Message>,
    /// Chunks of compaction taken from the queue, and since when the first of them waits.
    pub behind: Vec<WriteRequest>,
    pub behind_since: Option<Instant>,
    /// The extent for the kind of record that is being written: shards if `writes_shards`, or else whole copies.
    pub open: Option<OpenExtent>,
    /// The open extent for the other kind.
    pub parked: Option<OpenExtent>,
    pub writes_shards: bool,
    pub(super) numbers: Arc<ExtentNumbers>,
    /// Tenants have filled an extent quickly, and no spare was made for the next such burst yet.
    pub had_burst: bool,
}

/// An extent that is written to.
pub struct OpenExtent {
    extent: Arc<Extent>,
    /// Size of the file, all of which is allocated.
    len: u64,
    /// Offset of the next record.
    tail: u64,
    entries: Vec<FooterEntry>,
    /// It was created in the disk's reserve.
    reserved: bool,
    begun: Instant,
}

impl OpenExtent {
    fn has_room(&self, records: usize, bytes: u64) -> bool {
        self.len_with(records, bytes) <= self.len
    }

    /// The size that the file needs for further records with a total of `bytes`.
    fn len_with(&self, records: usize, bytes: u64) -> u64 {
        self.tail + bytes + footer_bytes(self.entries.len() + records)
    }
}

/// A job, with the head and the CRC table of its record.
struct Record {
    job: WriteRequest,
    head: RecordHead,
    table: Vec<u8>,
}

impl Record {
    fn is_moved(&self) -> bool {
        self.job.moved_from.is_some()
    }

    fn is_shard(&self) -> bool {
        self.head.id.as_shard().is_some()
    }
}

impl Writer {
    /// Runs until it is told to stop, or until every sender is gone.
    pub fn run(mut self) {
        while let Some(first) = self.queue.blocking_recv() {
            if !self.serve(first) {
                break;
            }
        }
        self.queue.close();
        self.seal_where(|_| true);
    }

    /// Processes what is queued, from `first` on. Returns whether to go on.
    fn serve(&mut self, first: Message) -> bool {
        let (jobs, command) = self.gather(first);
        self.commit(jobs);
        let is_late = self.behind_since.is_some_and(|since| self.clock.now() >= since + BACKGROUND_WRITE_AGE_MAX);
        if command.is_some() || is_late || self.queue.is_empty() {
            self.behind_since = None;
            let behind = std::mem::take(&mut self.behind);
            self.commit(behind);
        }
        match command {
            Some(Message::Seal(extent, done)) => {
                self.seal_where(|open| open.extent.id == extent);
                if done.send(()).is_err() {
                    tracing::debug!(%extent, "the caller that asked to seal the extent has left");
                }
                true
            }
            Some(Message::Prefill(done)) => {
                let prefilled = self.prefill().inspect_err(|error| self.report("prefilling a spare", error));
                if done.send(prefilled.unwrap_or(false)).is_err() {
                    tracing::debug!("the caller that asked to prefill a spare has left");
                }
                true
            }
            Some(Message::Stop) => false,
            Some(Message::Write(_)) | None => true,
        }
    }

    /// [`Writer::run`] as a task, for simulations.
    pub async fn run_as_task(mut self, tasks: Tasks) {
        while let Some(first) = self.queue.recv().await {
            let done = tasks.blocking(move || (self.serve(first), self));
            let Ok((goes_on, writer)) = done.await else { return };
            self = writer;
            if !goes_on {
                break;
            }
        }
        self.queue.close();
        self.seal_where(|_| true);
    }

    /// Takes what is queued, up to the size of a batch or to a message that is not a write. Puts compaction's chunks into `behind`.
    fn gather(&mut self, first: Message) -> (Vec<WriteRequest>, Option<Message>) {
        let mut jobs = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(message) = next {
            let Message::Write(job) = message else { return (jobs, Some(message)) };
            bytes += job.chunk.payload.data().len();
            if job.moved_from.is_some() {
                self.behind_since = self.behind_since.or_else(|| Some(self.clock.now()));
                self.behind.push(job);
            } else {
                jobs.push(job);
            }
            next = if bytes < CHUNK_BATCH_BYTES_MAX { self.queue.try_recv().ok() } else { None };
        }
        (jobs, None)
    }

    fn commit(&mut self, mut jobs: Vec<WriteRequest>) {
        while !jobs.is_empty() {
            let (records, repeated) = self.admit(jobs);
            let (shards, copies) = records.into_iter().partition(Record::is_shard);
            self.store(copies);
            self.store(shards);
            jobs = repeated;
        }
    }

    /// Writes records of one kind to as many extents as they need. Either all come from compaction or none, since only
    /// compaction may use the reserve.
    fn store(&mut self, mut records: Vec<Record>) {
        while let Some(first) = records.first() {
            if let Err(error) = self.make_room(first) {
                return fail(records, &error);
            }
            let taken = self.open.as_ref().map_or(0, |open| open.fitting(&records));
            let rest = records.split_off(taken);
            self.write(std::mem::replace(&mut records, rest));
        }
    }

    /// Answers jobs that need no write, and prepares the others. A second put of an id in one batch waits for the outcome of the first.
    fn admit(&self, jobs: Vec<WriteRequest>) -> (Vec<Record>, Vec<WriteRequest>) {
        let now = self.clock.now();
        let mut records = Vec::with_capacity(jobs.len());
        let mut repeated = Vec::new();
        let mut ids = HashSet::new();
        for job in jobs {
            let table = encode_table(job.chunk.payload.crcs());
            let Chunk { id, account, ref payload } = job.chunk;
            let len = u32::try_from(payload.data().len()).expect("the store checked the chunk's size");
            let head = RecordHead { id, account, len, table_crc: crc_fast::crc32_iscsi(&table) };
            if job.done.is_closed() {
                metrics::counter!("bulkhead_chunk_writes_abandoned_total").increment(1);
            } else if job.deadline <= now {
                answer(job, Err(NodeError::Deadline));
            } else if job.moved_from.is_some() && self.index.get(id) != job.moved_from {
                answer(job, Ok(Stored::Unneeded));
            } else if let (None, Some((present, extent))) = (job.moved_from, self.index.find(id)) {
                let same = (present.len, present.table_crc) == (len, head.table_crc);
                let kept = extent.check_present(&*self.disk).map_err(|error| copy_error(&error));
                answer(job, if same { kept.map(|()| Stored::Unneeded) } else { Err(NodeError::Conflict) });
            } else if ids.insert(id) {
                records.push(Record { job, head, table });
            } else {
                repeated.push(job);
            }
        }
        (records, repeated)
    }

    /// Makes sure that the open extent has room for the record. An empty one always has.
    fn make_room(&mut self, record: &Record) -> Result<(), NodeError> {
        if self.writes_shards != record.is_shard() {
            self.switch_kind();
        }
        self.grow_or_seal(record);
        let may_share = self.open.is_none() && self.parked.is_some();
        if may_share && self.disk.free_bytes().is_ok_and(|free| self.needs_reserve(free)) {
            self.open = self.parked.take();
            self.grow_or_seal(record);
        }
        if self.open.is_none() {
            self.open = Some(self.begin(record)?);
        }
        self.leave_reserve();
        let reserved = self.open.as_ref().is_some_and(|open| open.reserved);
        if reserved && !record.is_moved() { Err(NodeError::Full) } else { Ok(()) }
    }

    /// An extent created in the reserve accepts all writes once the disk has room again.
    fn leave_reserve(&mut self) {
        if let Some(open) = self.open.as_mut().filter(|open| open.reserved) {
            open.reserved = !self.disk.free_bytes().is_ok_and(|free| free >= self.reserve_bytes);
            self.health.set_full(open.reserved);
        }
    }

    fn switch_kind(&mut self) {
        std::mem::swap(&mut self.open, &mut self.parked);
        self.writes_shards = !self.writes_shards;
    }

    /// Grows the open extent if the record does not fit, and seals it if that does not help.
    fn grow_or_seal(&mut self, record: &Record) {
        self.grow(record);
        if let Some(full) = self.open.as_ref().filter(|open| !open.has_room(1, record_bytes(record.head.len))) {
            let is_from_tenant = !record.is_moved() && !record.is_shard();
            let has_full_size = full.len == self.extent_bytes;
            self.had_burst |=
                is_from_tenant && has_full_size && self.clock.now() <= full.begun + PREFILL_AFTER_BURST_MAX;
            self.seal();
        }
    }

    fn grow(&mut self, record: &Record) {
        let Some(open) = &self.open else { return };
        let needed = open.len_with(1, record_bytes(record.head.len));
        if needed <= open.len || needed > self.extent_bytes {
            return;
        }

        let len = self.with_preallocation(needed);
        if !self.disk.free_bytes().is_ok_and(|free| free >= self.reserve_bytes + (len - open.len)) {
            return;
        }
        if let Err(error) = open.extent.file.allocate(open.len..len) {
            return self.report("growing an extent", &error);
        }

        // After a crash, the file must not end inside a record: recovery looks for a footer in the last page.
        let Some(mut open) = self.open.take() else { return };
        open.len = len;
        match open.extent.file.sync() {
            Ok(()) => self.open = Some(open),
            Err(error) => {
                self.report("growing an extent", &error);
                self.fails(&open);
            }
        }
    }

    /// The size to allocate for an extent that needs `needed` bytes now.
    fn with_preallocation(&self, needed: u64) -> u64 {
        let ahead = (self.index.live_bytes() / EXTENT_GROWTH_FRACTION).max(EXTENT_GROWTH_BYTES_MIN);
        (needed + ahead).next_multiple_of(PAGE_BYTES).min(self.extent_bytes)
    }

    /// Whether a new extent would use the reserve of a disk with `free` bytes.
    fn needs_reserve(&self, free: u64) -> bool {
        free < self.extent_bytes.saturating_add(self.reserve_bytes)
    }

    fn begin(&mut self, first: &Record) -> Result<OpenExtent, NodeError> {
        self.health.writable()?;
        let begun = self.try_begin(first);
        if let Err(error) = &begun {
            self.report("creating an extent", error);
        }
        begun.map_err(|error| copy_error(&error))
    }

    fn try_begin(&mut self, first: &Record) -> io::Result<OpenExtent> {
        let free = self.disk.free_bytes()?;
        let reserved = self.needs_reserve(free);
        self.health.set_full(reserved);
        let len = match (reserved, first.is_moved()) {
            (false, _) => self.extent_bytes,
            (true, true) => self.bytes_for_compaction(free),
            (true, false) => 0,
        };
        let needed = PAGE_BYTES + record_bytes(first.head.len) + footer_bytes(1);
        if len < needed {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let id = self.numbers.next();
        // Spares make syncs faster, so they are left to the writes that tenants wait for.
        let spare = if first.is_shard() { None } else { self.spares.take() };
        // An extent in the reserve cannot grow, and a shortened spare would lose its written blocks.
        let len = if reserved || spare.is_some() { len } else { self.with_preallocation(needed) };
        let nonce = self.rng.u64();
        let extent = Arc::new(Extent::create(&*self.disk, self.node, id, nonce, len, spare)?);
        self.index.add_extent(ExtentEntry::new(Arc::clone(&extent), Usage::new(ExtentState::Open, 0)));
        Ok(OpenExtent { extent, len, tail: PAGE_BYTES, entries: Vec::new(), reserved, begun: self.clock.now() })
    }

    /// The size of the extent that compaction may create in the reserve.
    fn bytes_for_compaction(&self, free: u64) -> u64 {
        if self.has_index {
            return if free >= self.extent_bytes + COMPACTION_RESERVE_BYTES { self.extent_bytes } else { 0 };
        }
        // Older builds shared one reserve between the disks, and may have left less than an extent on this one.
        let usable = free.saturating_sub(self.extent_bytes / 64);
        (usable / PAGE_BYTES * PAGE_BYTES).min(self.extent_bytes)
    }

    fn prefill(&mut self) -> io::Result<bool> {
        if std::mem::take(&mut self.had_burst) && self.health.writable().is_ok() {
            self.spares.create(self.numbers.next().unfinished(), &*self.disk)?;
        }
        self.spares.prefill(&*self.disk)
    }

    /// Writes records that fit the open extent, syncs once, and answers them.
    fn write(&mut self, records: Vec<Record>) {
        let Some(mut open) = self.open.take() else { return fail(records, &NodeError::Stopping) };
        let bytes = records.iter().map(|record| u64::from(record.head.len)).sum::<u64>();
        let entries = open.place(&records);
        let written = self.timed("bulkhead_chunk_write_seconds", || write_records(&open.extent, &entries, &records));
        FailPoint::ChunkWritten.pass();
        let synced = written.and_then(|()| self.sync(&open.extent));
        if let Err(error) = synced {
            // The extent is not used again: what it holds after the last acknowledged record is unknown.
            self.report("writing chunks", &error);
            self.fails(&open);
            return fail(records, &copy_error(&error));
        }
        FailPoint::ChunkSynced.pass();
        metrics::counter!("bulkhead_chunk_syncs_total").increment(1);
        metrics::counter!("bulkhead_chunk_bytes_written_total").increment(bytes);
        metrics::histogram!("bulkhead_chunk_batch_chunks").record(u32::try_from(records.len()).unwrap_or(u32::MAX));
        if let Some(last) = entries.last() {
            open.tail = last.offset + record_bytes(last.head.len);
            self.index.set_extent(open.extent.id, ExtentState::Open, open.tail - PAGE_BYTES);
        }
        let id = open.extent.id;
        for (record, entry) in records.iter().zip(&entries).filter(|(record, _)| !record.is_moved()) {
            self.index.insert(record.head.id, Location::new(id, entry));
        }
        open.entries.extend(&entries);
        self.open = Some(open);
        for (record, entry) in records.into_iter().zip(&entries) {
            answer(record.job, Ok(Stored::At(Location::new(id, entry))));
        }
    }

    /// Seals the chosen open extents of both kinds.
    fn seal_where(&mut self, is_chosen: impl Fn(&OpenExtent) -> bool) {
        for _ in 0..2 {
            if self.open.as_ref().is_some_and(&is_chosen) {
                self.seal();
            }
            self.switch_kind();
        }
    }

    /// Seals the open extent. Its records are durable even if this fails.
    fn seal(&mut self) {
        let Some(open) = self.open.take() else { return };
        match open.extent.seal(&open.entries, open.tail) {
            Ok(()) => self.index.set_extent(open.extent.id, ExtentState::Sealed, open.tail - PAGE_BYTES),
            Err(error) => {
                self.report("sealing an extent", &error);
                self.fails(&open);
            }
        }
    }

    /// Marks an extent as failed. The rest of its preallocated space counts as used.
    fn fails(&self, open: &OpenExtent) {
        self.index.extent_failed(open.extent.id, open.len - PAGE_BYTES, &open.entries);
    }

    fn report(&self, what: &'static str, error: &io::Error) {
        if error.kind() == io::ErrorKind::StorageFull {
            tracing::debug!(what, "the disk has no room");
        } else {
            self.health.failed(what, error);
        }
    }

    fn sync(&self, extent: &Extent) -> io::Result<()> {
        let begun = self.clock.now();
        let outcome = self.timed("bulkhead_chunk_sync_seconds", || extent.file.sync());
        let now = self.clock.now();
        self.health.syncs.record(now, now.duration_since(begun));
        outcome.and_then(|()| extent.check_present(&*self.disk))
    }

    fn timed<T>(&self, histogram: &'static str, work: impl FnOnce() -> T) -> T {
        let begun = self.clock.now();
        let outcome = work();
        metrics::histogram!(histogram).record(self.clock.now().duration_since(begun));
        outcome
    }
}

impl OpenExtent {
    /// How many of `records`, from the first on, fit into the extent.
    fn fitting(&self, records: &[Record]) -> usize {
        let mut bytes = 0;
        let fits = |(before, record): &(usize, &Record)| {
            bytes += record_bytes(record.head.len);
            self.has_room(before + 1, bytes)
        };
        records.iter().enumerate().take_while(fits).count()
    }

    /// Assigns each record its offset.
    fn place(&self, records: &[Record]) -> Vec<FooterEntry> {
        let mut offset = self.tail;
        let next = |record: &Record| {
            let entry = FooterEntry { head: record.head, offset };
            offset += record_bytes(record.head.len);
            entry
        };
        records.iter().map(next).collect()
    }
}

fn write_records(extent: &Extent, entries: &[FooterEntry], records: &[Record]) -> io::Result<()> {
    const ZEROS: &[u8] = &[0; PAGE_BYTES as usize];
    let Some(first) = entries.first() else { return Ok(()) };
    let heads: Vec<_> = entries.iter().map(|entry| entry.head.encode(extent.nonce, entry.offset)).collect();
    let mut buffers = Vec::with_capacity(records.len() * 4);
    for (record, head) in records.iter().zip(&heads) {
        let payload = record.job.chunk.payload.data();
        let used = head_and_table_bytes(record.head.len) + payload.len();
        let padding = used.next_multiple_of(ZEROS.len()) - used;
        buffers.extend([&head[..], &record.table, payload, &ZEROS[..padding]].map(IoSlice::new));
    }
    extent.file.write_at(&mut buffers, first.offset)
}

fn copy_error(error: &io::Error) -> NodeError {
    match error.kind() {
        io::ErrorKind::StorageFull => NodeError::Full,
        _ => NodeError::Disk(error.to_string()),
    }
}

fn fail(records: Vec<Record>, error: &NodeError) {
    for record in records {
        answer(record.job, Err(error.clone()));
    }
}

fn answer(job: WriteRequest, outcome: Result<Stored, NodeError>) {
    let WriteRequest { done, budget, pending, .. } = job;
    stall::then(move || {
        drop(pending);
        // The receiver may be gone.
        drop(done.send(outcome));
        drop(budget);
    });
}
