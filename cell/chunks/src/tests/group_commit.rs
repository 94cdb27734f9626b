//! Tests group commit, in which all queued writes share one sync.

use super::*;
use crate::{
    ReplicaWriteError,
    health::DiskHealth,
    index::{ChunkIndex, RecordLocation},
    pending_writes::PendingWrites,
    spares::SpareExtents,
    writer::{ExtentWriter, WriteOutcome, WriteRequest, WriterMessage},
};
use bulkhead_cell_limits::{COMPACTION_RESERVE_BYTES, DISK_RESERVE_BYTES, PENDING_WRITE_BYTES_MAX};
use tokio::sync::{Semaphore, mpsc, oneshot};

type OutcomeReceiver = oneshot::Receiver<Result<WriteOutcome, ReplicaWriteError>>;

/// Runs a disk's writer loop over these chunks, which are all queued before it starts.
fn run_writer(
    disk: &FaultyDisk,
    chunks: Vec<Chunk>,
    before_run: impl FnOnce(&mut Vec<OutcomeReceiver>),
) -> Vec<OutcomeReceiver> {
    let (queue, mut outcome_receivers) = build_queue(chunks.into_iter().map(|chunk| (chunk, None)).collect());
    before_run(&mut outcome_receivers);
    writer(disk, Arc::default(), queue, &Env::for_tests(0)).run();
    outcome_receivers
}

/// Builds a queue with a write request for each chunk, followed by a stop message. A chunk with a location is queued as
/// a compaction write that moves it from there.
fn build_queue(chunks: Vec<(Chunk, Option<RecordLocation>)>) -> (mpsc::Receiver<WriterMessage>, Vec<OutcomeReceiver>) {
    let (sender, queue) = mpsc::channel(chunks.len() + 1);
    let memory_permits = Arc::new(Semaphore::new(PENDING_WRITE_BYTES_MAX));
    let mut outcome_receivers = Vec::new();
    for (chunk, moved_from) in chunks {
        let (reply, outcome_receiver) = oneshot::channel();
        let memory_permit =
            Arc::clone(&memory_permits).try_acquire_many_owned(1).expect("the semaphore has enough permits");
        let pending_write = Arc::<PendingWrites>::default().add(&chunk);
        let request = WriteRequest { chunk, deadline: deadline(), moved_from, reply, memory_permit, pending_write };
        sender.try_send(WriterMessage::Write(request)).expect("the queue has capacity for all messages");
        outcome_receivers.push(outcome_receiver);
    }

    sender.try_send(WriterMessage::Stop).expect("the queue has capacity for all messages");
    (queue, outcome_receivers)
}

fn writer(
    disk: &FaultyDisk,
    chunk_index: Arc<ChunkIndex>,
    queue: mpsc::Receiver<WriterMessage>,
    env: &Env,
) -> ExtentWriter {
    ExtentWriter {
        has_metadata_index: true,
        disk: Arc::new(disk.clone()),
        chunk_index,
        health: Arc::new(DiskHealth::new("chunks".as_ref(), env.clock.now())),
        spare_extents: Arc::new(SpareExtents::new(EXTENT_BYTES, DISK_RESERVE_BYTES)),
        node: NodeId(1),
        extent_bytes: EXTENT_BYTES,
        reserve_bytes: DISK_RESERVE_BYTES,
        compaction_reserve_bytes: COMPACTION_RESERVE_BYTES,
        clock: env.clock.clone(),
        rng: env.rng.clone(),
        queue,
        deferred_writes: Vec::new(),
        deferred_since: None,
        active_extent: None,
        inactive_extent: None,
        is_writing_shards: false,
        extent_id_allocator: Arc::default(),
        had_write_burst: false,
    }
}

fn assert_all_written(disk: &FaultyDisk, chunks: Vec<Chunk>) {
    for mut outcome_receiver in run_writer(disk, chunks, |_| {}) {
        assert!(matches!(outcome_receiver.try_recv(), Ok(Ok(_))));
    }
}

/// The number of syncs that each extent needs apart from those for its chunks: one when it is created, and two when it
/// is sealed (one after its footer is written and one after it is truncated).
const SYNCS_PER_EXTENT: u64 = 3;

#[test]
fn queued_writes_share_one_sync() {
    let disk = new_disk(0);
    assert_all_written(&disk, (0..40).map(|number| chunk(number, 5_000)).collect());
    assert_eq!(disk.sync_count(), SYNCS_PER_EXTENT + 1);
}

#[test]
fn batch_that_spans_extents_syncs_each_once() {
    let disk = new_disk(0);
    assert_all_written(&disk, (0..8).map(|number| chunk(number, CHUNK_BYTES)).collect());
    assert_eq!(disk.sync_count(), 2 * (SYNCS_PER_EXTENT + 1));
}

#[test]
fn duplicate_id_in_one_batch_is_written_once() {
    let disk = new_disk(0);
    assert_all_written(&disk, vec![chunk(1, 5_000), chunk(1, 5_000)]);
    assert_eq!(disk.sync_count(), SYNCS_PER_EXTENT + 1);
}

#[test]
fn put_whose_caller_has_stopped_waiting_is_not_written() {
    let disk = new_disk(0);
    let outcome_receivers = run_writer(&disk, vec![chunk(1, 5_000)], |outcome_receivers| outcome_receivers.clear());
    assert!(outcome_receivers.is_empty());
    assert_eq!(disk.sync_count(), 0);
}

#[test]
fn compaction_writes_follow_tenant_writes_with_their_own_sync() {
    let disk = new_disk(0);
    let chunk_index = Arc::<ChunkIndex>::default();
    let env = Env::for_tests(0);
    let written_location = |mut outcome_receiver: OutcomeReceiver| match outcome_receiver.try_recv() {
        Ok(Ok(WriteOutcome::WrittenAt(location))) => location,
        other => panic!("not stored: {other:?}"),
    };

    let (queue, mut outcome_receivers) = build_queue(vec![(chunk(1, 5_000), None)]);
    writer(&disk, Arc::clone(&chunk_index), queue, &env).run();
    let original_location = written_location(outcome_receivers.remove(0));
    let syncs_before = disk.sync_count();
    let (queue, mut outcome_receivers) =
        build_queue(vec![(chunk(1, 5_000), Some(original_location)), (chunk(2, 5_000), None)]);
    let second_writer = writer(&disk, chunk_index, queue, &env);
    second_writer.extent_id_allocator.advance_past(original_location.extent_id);
    second_writer.run();

    let moved_location = written_location(outcome_receivers.remove(0));
    let put_location = written_location(outcome_receivers.remove(0));
    assert!(
        put_location.offset() < moved_location.offset(),
        "the tenant's put is written first although it was queued later"
    );
    assert_eq!(disk.sync_count() - syncs_before, SYNCS_PER_EXTENT + 2);
}
