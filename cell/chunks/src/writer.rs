//! The single thread that writes chunks to a disk's extents (append-only files). It takes all queued chunks, writes
//! them, and acknowledges them after a single fdatasync (group commit). A finished extent is sealed by writing a footer
//! that lists its records.
//!
//! - Chunks that compaction moves are written after tenants' chunks, with a sync of their own. They are written when
//!   nothing else is queued or when they have waited for [`COMPACTION_WRITE_DELAY_MAX`], so that space is reclaimed
//!   regardless of tenant load.
//! - A chunk is acknowledged, and enters the chunk index, only after the sync that covers it has succeeded.
//! - A write or sync error fails the batch and closes the extent. The next batch goes to another extent. A sync is
//!   never retried.
//! - Space for records and their footer is allocated before they are written, so neither a write nor sealing runs out
//!   of space. A disk with little data allocates an extent in steps.
//! - Ordinary writes never allocate from the disk's reserve, the last free space that is kept for the metadata index
//!   and for compaction. An extent that cannot grow is sealed early.
//! - Only compaction may use a part of the reserve. An extent created there accepts no other chunks until the disk has
//!   space again.
//! - Shards and full copies go to separate open extents, because the full copies of erasure-coded chunks are freed much
//!   sooner than their shards. Both kinds share one extent while the disk has no space for a second, so the reserve
//!   needs only one extent.

use crate::{
    ReplicaWriteError,
    disk::Disk,
    extent::{Extent, ExtentId, ExtentIdAllocator},
    format::{
        FooterEntry, PAGE_BYTES, RecordHeader, encode_crc_table, footer_bytes, header_and_crc_table_bytes, record_bytes,
    },
    health::DiskHealth,
    index::{ChunkIndex, ExtentEntry, ExtentState, ExtentUsage, RecordLocation},
    payload::Chunk,
    pending_writes::PendingWrite,
    spares::SpareExtents,
};
use bulkhead_cell_limits::{
    CHUNK_BATCH_BYTES_MAX, COMPACTION_WRITE_DELAY_MAX, EXTENT_GROWTH_BYTES_MIN, EXTENT_GROWTH_DIVISOR,
    PREFILL_TRIGGER_FILL_TIME,
};
use bulkhead_model::NodeId;
use bulkhead_service::{
    env::{Clock, Rng, Tasks},
    fail_point::FailPoint,
    simulated_wait,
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
    /// Current location of a chunk that compaction moves. Compaction points the chunk index to the copy after verifying
    /// it.
    pub moved_from: Option<RecordLocation>,
    /// Receives the outcome. If the receiver has been dropped, the chunk is not written.
    pub reply: oneshot::Sender<Result<WriteOutcome, ReplicaWriteError>>,
    /// The permits that count the chunk's bytes against the queue's memory limit.
    pub memory_permit: OwnedSemaphorePermit,
    pub(super) pending_write: PendingWrite,
}

/// Outcome of a successful write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    WrittenAt(RecordLocation),
    /// The chunk was not written, because it is already stored or because a chunk that was to be moved is no longer at
    /// its old location.
    Skipped,
}

pub enum WriterMessage {
    Write(WriteRequest),
    /// Write the earlier requests, then seal this extent if it is open.
    Seal(ExtentId, oneshot::Sender<()>),
    /// Write the earlier requests, then write the next batch of zeros into a spare (a file that is prepared to become
    /// an extent). The reply reports whether there was a spare to fill.
    Prefill(oneshot::Sender<bool>),
    /// Write the earlier requests, seal the open extents, and stop.
    Stop,
}

/// State of the writer thread.
pub struct ExtentWriter {
    pub disk: Arc<dyn Disk>,
    pub chunk_index: Arc<ChunkIndex>,
    pub health: Arc<DiskHealth>,
    pub(super) spare_extents: Arc<SpareExtents>,
    pub node: NodeId,
    pub extent_bytes: u64,
    /// Ordinary writes create no extent that would leave fewer than this many bytes free.
    pub reserve_bytes: u64,
    /// The part of `reserve_bytes` that compaction must leave free for the metadata index.
    pub compaction_reserve_bytes: u64,
    /// Whether the node's metadata index is on this disk.
    pub has_metadata_index: bool,
    pub clock: Clock,
    pub rng: Rng,
    pub queue: mpsc::Receiver<WriterMessage>,
    /// Compaction writes that were taken from the queue and deferred. `deferred_since` is the time when the first of
    /// them was deferred.
    pub deferred_writes: Vec<WriteRequest>,
    pub deferred_since: Option<Instant>,
    /// The open extent for the kind of record that is being written: shards if `is_writing_shards`, and otherwise full
    /// copies.
    pub active_extent: Option<OpenExtent>,
    /// The open extent for the other kind of record: full copies if `is_writing_shards`, and otherwise shards.
    pub inactive_extent: Option<OpenExtent>,
    pub is_writing_shards: bool,
    pub(super) extent_id_allocator: Arc<ExtentIdAllocator>,
    /// Whether puts of full copies have filled an extent in a short time, and no spare file has been prepared for the
    /// next such burst yet.
    pub had_write_burst: bool,
}

/// An extent to which the writer is appending.
pub struct OpenExtent {
    extent: Arc<Extent>,
    /// Size of the file, all of which is allocated.
    len: u64,
    /// The offset at which the next record is written.
    next_record_offset: u64,
    entries: Vec<FooterEntry>,
    /// Whether the extent was created in the disk's reserved space, in which case it accepts only compaction writes.
    uses_reserved_space: bool,
    created_at: Instant,
}

impl OpenExtent {
    fn has_space(&self, record_count: usize, bytes: u64) -> bool {
        self.required_len(record_count, bytes) <= self.len
    }

    /// Returns the file size that is needed to add `record_count` records with a total size of `bytes`.
    fn required_len(&self, record_count: usize, bytes: u64) -> u64 {
        self.next_record_offset + bytes + footer_bytes(self.entries.len() + record_count)
    }
}

/// A write request, with the header and the CRC table of its record.
struct PreparedWrite {
    request: WriteRequest,
    header: RecordHeader,
    crc_table: Vec<u8>,
}

impl PreparedWrite {
    fn is_compaction_write(&self) -> bool {
        self.request.moved_from.is_some()
    }

    fn is_shard(&self) -> bool {
        self.header.id.as_shard().is_some()
    }
}

impl ExtentWriter {
    /// Runs until it receives [`WriterMessage::Stop`] or all senders are dropped.
    pub fn run(mut self) {
        while let Some(first) = self.queue.blocking_recv() {
            if !self.process_batch(first) {
                break;
            }
        }
        self.queue.close();
        self.seal_where(|_| true);
    }

    /// Processes the queued messages, starting with `first`. Returns whether to continue.
    fn process_batch(&mut self, first: WriterMessage) -> bool {
        let (requests, control_message) = self.collect_batch(first);
        self.write_requests(requests);
        let are_deferred_writes_due =
            self.deferred_since.is_some_and(|since| self.clock.now() >= since + COMPACTION_WRITE_DELAY_MAX);
        if control_message.is_some() || are_deferred_writes_due || self.queue.is_empty() {
            self.deferred_since = None;
            let deferred_writes = std::mem::take(&mut self.deferred_writes);
            self.write_requests(deferred_writes);
        }

        match control_message {
            Some(WriterMessage::Seal(extent, reply)) => {
                self.seal_where(|open_extent| open_extent.extent.id == extent);
                if reply.send(()).is_err() {
                    tracing::debug!(%extent, "the caller that asked to seal the extent has left");
                }
                true
            }
            Some(WriterMessage::Prefill(reply)) => {
                let prefill_result = self.prefill().inspect_err(|error| self.report_error("prefilling a spare", error));
                if reply.send(prefill_result.unwrap_or(false)).is_err() {
                    tracing::debug!("the caller that asked to prefill a spare has left");
                }
                true
            }
            Some(WriterMessage::Stop) => false,
            Some(WriterMessage::Write(_)) | None => true,
        }
    }

    /// Like [`ExtentWriter::run`], but as an async task. Used in simulations.
    pub async fn run_as_task(mut self, tasks: Tasks) {
        while let Some(first) = self.queue.recv().await {
            let batch = tasks.run_blocking_work(move || (self.process_batch(first), self));
            let Ok((should_continue, writer)) = batch.await else { return };
            self = writer;
            if !should_continue {
                break;
            }
        }

        self.queue.close();
        self.seal_where(|_| true);
    }

    /// Takes queued writes until the batch is full or a message is not a write. Puts the writes of compaction into
    /// `deferred_writes`.
    fn collect_batch(&mut self, first: WriterMessage) -> (Vec<WriteRequest>, Option<WriterMessage>) {
        let mut requests = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(message) = next {
            let WriterMessage::Write(request) = message else { return (requests, Some(message)) };
            bytes += request.chunk.payload.data().len();
            if request.moved_from.is_some() {
                self.deferred_since = self.deferred_since.or_else(|| Some(self.clock.now()));
                self.deferred_writes.push(request);
            } else {
                requests.push(request);
            }

            next = if bytes < CHUNK_BATCH_BYTES_MAX { self.queue.try_recv().ok() } else { None };
        }

        (requests, None)
    }

    fn write_requests(&mut self, mut requests: Vec<WriteRequest>) {
        while !requests.is_empty() {
            let (records, duplicates) = self.prepare_records(requests);
            let (shards, copies) = records.into_iter().partition(PreparedWrite::is_shard);
            self.write_across_extents(copies);
            self.write_across_extents(shards);
            requests = duplicates;
        }
    }

    /// Writes records of one kind (shards or full copies) to as many extents as they need. The records must be either
    /// all compaction writes or all ordinary writes, since only compaction may use the reserve.
    fn write_across_extents(&mut self, mut records: Vec<PreparedWrite>) {
        while let Some(first) = records.first() {
            if let Err(error) = self.ensure_space(first) {
                return fail_all(records, &error);
            }
            let fitting_count =
                self.active_extent.as_ref().map_or(0, |open_extent| open_extent.count_fitting(&records));
            let rest = records.split_off(fitting_count);
            self.write_and_sync(std::mem::replace(&mut records, rest));
        }
    }

    /// Responds to requests that need no write, and prepares the records of the others. Also returns the requests that
    /// repeat a chunk id of this batch, so that they can be handled once the first write of that id has finished.
    fn prepare_records(&self, requests: Vec<WriteRequest>) -> (Vec<PreparedWrite>, Vec<WriteRequest>) {
        let now = self.clock.now();
        let mut records = Vec::with_capacity(requests.len());
        let mut duplicates = Vec::new();
        let mut ids = HashSet::new();
        for request in requests {
            let crc_table = encode_crc_table(request.chunk.payload.crcs());
            let Chunk { id, account, ref payload } = request.chunk;
            let len = u32::try_from(payload.data().len()).expect("the store checked the chunk's size");
            let header = RecordHeader { id, account, len, crc_table_checksum: crc_fast::crc32_iscsi(&crc_table) };
            if request.reply.is_closed() {
                metrics::counter!("bulkhead_chunk_writes_abandoned_total").increment(1);
            } else if request.deadline <= now {
                respond(request, Err(ReplicaWriteError::DeadlineExceeded));
            } else if request.moved_from.is_some() && self.chunk_index.get(id) != request.moved_from {
                respond(request, Ok(WriteOutcome::Skipped));
            } else if let (None, Some((existing, extent))) = (request.moved_from, self.chunk_index.get_with_extent(id))
            {
                let has_same_content = (existing.len, existing.crc_table_checksum) == (len, header.crc_table_checksum);
                let file_exists_result = extent.check_present(&*self.disk).map_err(|error| to_write_error(&error));
                respond(
                    request,
                    if has_same_content {
                        file_exists_result.map(|()| WriteOutcome::Skipped)
                    } else {
                        Err(ReplicaWriteError::ContentConflict)
                    },
                );
            } else if ids.insert(id) {
                records.push(PreparedWrite { request, header, crc_table });
            } else {
                duplicates.push(request);
            }
        }

        (records, duplicates)
    }

    /// Ensures that the open extent has space for the record. An empty extent always has enough.
    fn ensure_space(&mut self, record: &PreparedWrite) -> Result<(), ReplicaWriteError> {
        if self.is_writing_shards != record.is_shard() {
            self.swap_open_extents();
        }

        self.grow_or_seal(record);
        let may_share_other_extent = self.active_extent.is_none() && self.inactive_extent.is_some();
        if may_share_other_extent
            && self.disk.free_bytes().is_ok_and(|free_bytes| self.new_extent_needs_reserve(free_bytes))
        {
            self.active_extent = self.inactive_extent.take();
            self.grow_or_seal(record);
        }

        if self.active_extent.is_none() {
            self.active_extent = Some(self.create_extent(record)?);
        }

        self.update_reserve_status();
        let uses_reserved_space =
            self.active_extent.as_ref().is_some_and(|open_extent| open_extent.uses_reserved_space);
        if uses_reserved_space && !record.is_compaction_write() { Err(ReplicaWriteError::DiskFull) } else { Ok(()) }
    }

    /// Lets an extent that was created in the reserve accept all writes, once the disk's free space is at least the
    /// reserve again.
    fn update_reserve_status(&mut self) {
        if let Some(open_extent) = self.active_extent.as_mut().filter(|open_extent| open_extent.uses_reserved_space) {
            open_extent.uses_reserved_space =
                !self.disk.free_bytes().is_ok_and(|free_bytes| free_bytes >= self.reserve_bytes);
            self.health.set_full(open_extent.uses_reserved_space);
        }
    }

    fn swap_open_extents(&mut self) {
        std::mem::swap(&mut self.active_extent, &mut self.inactive_extent);
        self.is_writing_shards = !self.is_writing_shards;
    }

    /// Grows the open extent if the record does not fit, and seals it if that does not help.
    fn grow_or_seal(&mut self, record: &PreparedWrite) {
        self.grow(record);
        if let Some(full_extent) =
            self.active_extent.as_ref().filter(|open_extent| !open_extent.has_space(1, record_bytes(record.header.len)))
        {
            let is_full_copy_put = !record.is_compaction_write() && !record.is_shard();
            let has_full_size = full_extent.len == self.extent_bytes;
            self.had_write_burst |= is_full_copy_put
                && has_full_size
                && self.clock.now() <= full_extent.created_at + PREFILL_TRIGGER_FILL_TIME;
            self.seal();
        }
    }

    fn grow(&mut self, record: &PreparedWrite) {
        let Some(open_extent) = &self.active_extent else { return };
        let required_bytes = open_extent.required_len(1, record_bytes(record.header.len));
        if required_bytes <= open_extent.len || required_bytes > self.extent_bytes {
            return;
        }

        let len = self.len_with_preallocation(required_bytes);
        if !self.disk.free_bytes().is_ok_and(|free_bytes| free_bytes >= self.reserve_bytes + (len - open_extent.len)) {
            return;
        }
        if let Err(error) = open_extent.extent.file.allocate(open_extent.len..len) {
            return self.report_error("growing an extent", &error);
        }

        // Make the new length durable before writing records. When the disk is opened, the file's last page is read as
        // a possible footer. After a crash the file must therefore not end inside a record's payload, where a tenant
        // could forge a footer.
        let Some(mut open_extent) = self.active_extent.take() else { return };
        open_extent.len = len;
        match open_extent.extent.file.sync() {
            Ok(()) => self.active_extent = Some(open_extent),
            Err(error) => {
                self.report_error("growing an extent", &error);
                self.mark_failed(&open_extent);
            }
        }
    }

    /// Returns the size to allocate for an extent that needs `required_bytes` now.
    fn len_with_preallocation(&self, required_bytes: u64) -> u64 {
        let extra_bytes = (self.chunk_index.live_bytes() / EXTENT_GROWTH_DIVISOR).max(EXTENT_GROWTH_BYTES_MIN);
        (required_bytes + extra_bytes).next_multiple_of(PAGE_BYTES).min(self.extent_bytes)
    }

    /// Returns whether a new extent would use the reserve of a disk that has `free_bytes` of free space.
    fn new_extent_needs_reserve(&self, free_bytes: u64) -> bool {
        free_bytes < self.extent_bytes.saturating_add(self.reserve_bytes)
    }

    fn create_extent(&mut self, first: &PreparedWrite) -> Result<OpenExtent, ReplicaWriteError> {
        self.health.check_writable()?;
        let result = self.try_create_extent(first);
        if let Err(error) = &result {
            self.report_error("creating an extent", error);
        }
        result.map_err(|error| to_write_error(&error))
    }

    fn try_create_extent(&mut self, first: &PreparedWrite) -> io::Result<OpenExtent> {
        let free_bytes = self.disk.free_bytes()?;
        let uses_reserved_space = self.new_extent_needs_reserve(free_bytes);
        self.health.set_full(uses_reserved_space);

        let len = match (uses_reserved_space, first.is_compaction_write()) {
            (false, _) => self.extent_bytes,
            (true, true) => self.compaction_extent_len(free_bytes),
            (true, false) => 0,
        };

        let required_bytes = PAGE_BYTES + record_bytes(first.header.len) + footer_bytes(1);
        if len < required_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let id = self.extent_id_allocator.next();
        // Use spare files only for full copies. Spares make syncs faster, which matters for the writes that tenants
        // wait for but not for shards.
        let spare = if first.is_shard() { None } else { self.spare_extents.take() };

        // Allocate the whole length now if the extent is in the reserve, because it cannot grow later. Do the same for
        // a spare, because truncating it would discard the already written blocks that make it fast.
        let len =
            if uses_reserved_space || spare.is_some() { len } else { self.len_with_preallocation(required_bytes) };
        let nonce = self.rng.u64();
        let extent = Arc::new(Extent::create(&*self.disk, self.node, id, nonce, len, spare)?);
        self.chunk_index.add_extent(ExtentEntry::new(Arc::clone(&extent), ExtentUsage::new(ExtentState::Open, 0)));

        Ok(OpenExtent {
            extent,
            len,
            next_record_offset: PAGE_BYTES,
            entries: Vec::new(),
            uses_reserved_space,
            created_at: self.clock.now(),
        })
    }

    /// Returns the size in bytes of the extent that compaction may create in the reserve, or 0 if there is too little
    /// space.
    fn compaction_extent_len(&self, free_bytes: u64) -> u64 {
        if self.has_metadata_index {
            return if free_bytes >= self.extent_bytes + self.compaction_reserve_bytes { self.extent_bytes } else { 0 };
        }
        // Allow a smaller extent. Older builds shared one reserve between all disks, and may have left less than a full
        // extent free on this one.
        let usable_bytes = free_bytes.saturating_sub(self.extent_bytes / 64);
        (usable_bytes / PAGE_BYTES * PAGE_BYTES).min(self.extent_bytes)
    }

    fn prefill(&mut self) -> io::Result<bool> {
        if std::mem::take(&mut self.had_write_burst) && self.health.check_writable().is_ok() {
            self.spare_extents.create(self.extent_id_allocator.next().temporary_file_name(), &*self.disk)?;
        }
        self.spare_extents.prefill(&*self.disk)
    }

    /// Writes records that fit the open extent, syncs once, and responds to their requests.
    fn write_and_sync(&mut self, records: Vec<PreparedWrite>) {
        let Some(mut open_extent) = self.active_extent.take() else {
            return fail_all(records, &ReplicaWriteError::Stopping);
        };
        let bytes = records.iter().map(|record| u64::from(record.header.len)).sum::<u64>();
        let entries = open_extent.assign_offsets(&records);
        let write_result =
            self.timed("bulkhead_chunk_write_seconds", || write_records(&open_extent.extent, &entries, &records));
        FailPoint::ChunkWritten.hit();

        let sync_result = write_result.and_then(|()| self.sync(&open_extent.extent));
        if let Err(error) = sync_result {
            // The extent is not used again, because its contents after the last acknowledged record are unknown.
            self.report_error("writing chunks", &error);
            self.mark_failed(&open_extent);
            return fail_all(records, &to_write_error(&error));
        }

        FailPoint::ChunkSynced.hit();
        metrics::counter!("bulkhead_chunk_syncs_total").increment(1);
        metrics::counter!("bulkhead_chunk_bytes_written_total").increment(bytes);
        metrics::histogram!("bulkhead_chunk_batch_chunks").record(u32::try_from(records.len()).unwrap_or(u32::MAX));
        if let Some(last) = entries.last() {
            open_extent.next_record_offset = last.offset + record_bytes(last.header.len);
            self.chunk_index.update_extent(
                open_extent.extent.id,
                ExtentState::Open,
                open_extent.next_record_offset - PAGE_BYTES,
            );
        }

        let id = open_extent.extent.id;
        for (record, entry) in records.iter().zip(&entries).filter(|(record, _)| !record.is_compaction_write()) {
            let location = RecordLocation::new(id, entry);
            self.chunk_index.insert(record.header.id, location);
            if record.request.chunk.payload.has_lost_blocks() {
                self.chunk_index.mark_damaged(record.header.id, location);
                self.chunk_index.mark_partly_intact(record.header.id, location);
            }
        }

        open_extent.entries.extend(&entries);
        self.active_extent = Some(open_extent);
        for (record, entry) in records.into_iter().zip(&entries) {
            respond(record.request, Ok(WriteOutcome::WrittenAt(RecordLocation::new(id, entry))));
        }
    }

    /// Seals the open extents, of either kind, for which `should_seal` returns true.
    fn seal_where(&mut self, should_seal: impl Fn(&OpenExtent) -> bool) {
        for _ in 0..2 {
            if self.active_extent.as_ref().is_some_and(&should_seal) {
                self.seal();
            }
            self.swap_open_extents();
        }
    }

    /// Seals the open extent. Its records are durable even if this fails.
    fn seal(&mut self) {
        let Some(open_extent) = self.active_extent.take() else { return };
        match open_extent.extent.seal(&open_extent.entries, open_extent.next_record_offset) {
            Ok(()) => self.chunk_index.update_extent(
                open_extent.extent.id,
                ExtentState::Sealed,
                open_extent.next_record_offset - PAGE_BYTES,
            ),
            Err(error) => {
                self.report_error("sealing an extent", &error);
                self.mark_failed(&open_extent);
            }
        }
    }

    /// Marks an extent as failed. The rest of its preallocated space counts as used.
    fn mark_failed(&self, open_extent: &OpenExtent) {
        self.chunk_index.mark_extent_failed(open_extent.extent.id, open_extent.len - PAGE_BYTES, &open_extent.entries);
    }

    fn report_error(&self, operation: &'static str, error: &io::Error) {
        if error.kind() == io::ErrorKind::StorageFull {
            tracing::debug!(what = operation, "the disk has no room");
        } else {
            self.health.record_error(operation, error);
        }
    }

    fn sync(&self, extent: &Extent) -> io::Result<()> {
        let started_at = self.clock.now();
        let outcome = self.timed("bulkhead_chunk_sync_seconds", || extent.file.sync());
        let now = self.clock.now();
        self.health.sync_latencies.record(now, now.duration_since(started_at));
        outcome.and_then(|()| extent.check_present(&*self.disk))
    }

    fn timed<T>(&self, histogram: &'static str, work: impl FnOnce() -> T) -> T {
        let started_at = self.clock.now();
        let outcome = work();
        metrics::histogram!(histogram).record(self.clock.now().duration_since(started_at));
        outcome
    }
}

impl OpenExtent {
    /// Returns how many records from the start of `records` fit into the extent.
    fn count_fitting(&self, records: &[PreparedWrite]) -> usize {
        let mut bytes = 0;
        let fits = |(index, record): &(usize, &PreparedWrite)| {
            bytes += record_bytes(record.header.len);
            self.has_space(index + 1, bytes)
        };
        records.iter().enumerate().take_while(fits).count()
    }

    /// Assigns each record its offset.
    fn assign_offsets(&self, records: &[PreparedWrite]) -> Vec<FooterEntry> {
        let mut offset = self.next_record_offset;
        let next_entry = |record: &PreparedWrite| {
            let entry = FooterEntry { header: record.header, offset };
            offset += record_bytes(record.header.len);
            entry
        };
        records.iter().map(next_entry).collect()
    }
}

fn write_records(extent: &Extent, entries: &[FooterEntry], records: &[PreparedWrite]) -> io::Result<()> {
    const ZEROS: &[u8] = &[0; PAGE_BYTES as usize];
    let Some(first) = entries.first() else { return Ok(()) };
    let encoded_headers: Vec<_> = entries.iter().map(|entry| entry.header.encode(extent.nonce, entry.offset)).collect();
    let mut buffers = Vec::with_capacity(records.len() * 4);
    for (record, encoded_header) in records.iter().zip(&encoded_headers) {
        let payload = record.request.chunk.payload.data();
        let used_bytes = header_and_crc_table_bytes(record.header.len) + payload.len();
        let padding = used_bytes.next_multiple_of(ZEROS.len()) - used_bytes;
        buffers.extend([&encoded_header[..], &record.crc_table, payload, &ZEROS[..padding]].map(IoSlice::new));
    }

    extent.file.write_at(&mut buffers, first.offset)
}

fn to_write_error(error: &io::Error) -> ReplicaWriteError {
    match error.kind() {
        io::ErrorKind::StorageFull => ReplicaWriteError::DiskFull,
        _ => ReplicaWriteError::DiskFailed(error.to_string()),
    }
}

fn fail_all(records: Vec<PreparedWrite>, error: &ReplicaWriteError) {
    for record in records {
        respond(record.request, Err(error.clone()));
    }
}

fn respond(request: WriteRequest, outcome: Result<WriteOutcome, ReplicaWriteError>) {
    let WriteRequest { reply, memory_permit, pending_write, .. } = request;
    simulated_wait::defer_until_simulated_waits_finish(move || {
        drop(pending_write);
        // Ignore a send error, because the caller may have stopped waiting.
        drop(reply.send(outcome));
        drop(memory_permit);
    });
}
