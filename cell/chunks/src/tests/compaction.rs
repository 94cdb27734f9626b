//! Tests that compaction reclaims the space of freed chunks and never loses other chunks. Compaction moves emptied
//! extents to the *trash*, and may use the *reserve*, the free space that ordinary writes must leave.

use super::*;
use crate::{
    CompactionBudget, CompactionReport, ReferenceChecker, ReplicaWriteError, TrashReport,
    compact::CompactionOutcome,
    disk::{Disk as _, DiskFault},
    extent::ExtentId,
    format::record_bytes,
    health::DiskState,
    index::ExtentState,
};
use async_trait::async_trait;
use bulkhead_cell_limits::{
    COMPACTION_BYTES_PER_SECOND_MAX, COMPACTION_RESERVE_BYTES, DISK_RESERVE_BYTES, TRASH_EXTENTS_MAX,
};
use std::{collections::BTreeSet, ops::Range};

/// The length of test chunks. Five of them fill an extent.
pub const CHUNK_LEN: u32 = 190_000;
pub const UNLIMITED_BUDGET: CompactionBudget =
    CompactionBudget { bytes_max: u64::MAX, bytes_per_second_max: COMPACTION_BYTES_PER_SECOND_MAX };

/// A fake [`ReferenceChecker`] that reports a fixed set of chunks as needed, or always fails.
pub struct FakeReferenceChecker(pub Result<BTreeSet<ChunkId>, String>);

impl FakeReferenceChecker {
    pub fn new(numbers: impl IntoIterator<Item = u64>) -> Self {
        Self(Ok(numbers.into_iter().map(chunk_id).collect()))
    }
}

#[async_trait]
impl ReferenceChecker for FakeReferenceChecker {
    async fn needed_chunks(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>, String> {
        let needed_ids = self.0.clone()?;
        Ok(ids.iter().copied().filter(|id| needed_ids.contains(id)).collect())
    }
}

pub async fn store_with_chunks(disk: &FaultyDisk, numbers: Range<u64>) -> LocalStore {
    let store = open_store(disk).await;
    put_all(&store, numbers, CHUNK_LEN).await;
    store
}

pub fn free_chunks(store: &LocalStore, numbers: impl IntoIterator<Item = u64>) {
    store.free_chunks(&numbers.into_iter().map(chunk_id).collect::<Vec<_>>());
}

/// Compacts and empties the trash until nothing is left to do. Returns the bytes that were copied, and the totals from
/// emptying the trash.
pub async fn compact_all(store: &LocalStore, reference_checker: &FakeReferenceChecker) -> (u64, TrashReport) {
    let mut copied_bytes = 0;
    let mut total = TrashReport::default();
    for _ in 0..100 {
        let CompactionReport { outcome, moved_bytes: bytes, .. } = store.compact_once(UNLIMITED_BUDGET).await;
        copied_bytes += bytes;
        let trash_report = store.empty_trash(reference_checker).await;
        assert_eq!(trash_report.blocked_reason, None);
        total.removed_extents += trash_report.removed_extents;
        total.reclaimed_bytes += trash_report.reclaimed_bytes;
        total.dead_records += trash_report.dead_records;
        total.dead_bytes += trash_report.dead_bytes;
        total.moved_records += trash_report.moved_records;

        match outcome {
            CompactionOutcome::NothingToCompact => return (copied_bytes, total),
            CompactionOutcome::Sealed(_)
            | CompactionOutcome::BudgetExhausted(_)
            | CompactionOutcome::Trashed(_)
            | CompactionOutcome::TrashFull => {}
            CompactionOutcome::DiskFull | CompactionOutcome::Failed { .. } => panic!("{outcome:?}"),
        }
    }

    panic!("compaction did not finish");
}

async fn assert_readable(store: &LocalStore, numbers: impl IntoIterator<Item = u64>, failure_context: &str) {
    assert_intact(store, numbers, CHUNK_LEN, failure_context).await;
}

fn every_tenth(numbers: Range<u64>) -> impl Iterator<Item = u64> {
    numbers.step_by(10)
}

#[tokio::test]
async fn compaction_reclaims_freed_space_and_keeps_live_chunks() {
    let (disk, store) = new_store_with_chunks(5, 0..60, CHUNK_LEN).await;
    let free_bytes = || store.stats().free_bytes.expect("known");
    let free_bytes_before = free_bytes();
    free_chunks(&store, (0..60).filter(|number| number % 10 != 0));

    let (copied_bytes, trash_report) = compact_all(&store, &FakeReferenceChecker::new(every_tenth(0..60))).await;
    let live_bytes = 6 * u64::from(CHUNK_LEN);
    assert!(copied_bytes <= live_bytes, "{copied_bytes} bytes were copied for {live_bytes} live bytes");

    let dead_bytes = 54 * record_bytes(CHUNK_LEN);
    assert_eq!(
        (trash_report.dead_records, trash_report.dead_bytes, trash_report.restored_records),
        (54, dead_bytes, 0)
    );

    let reclaimed_bytes = free_bytes() - free_bytes_before;
    // There were twelve extents, and at most three remain: two with the copied chunks and one that is open.
    assert!(reclaimed_bytes >= 9 * EXTENT_BYTES, "only {reclaimed_bytes} bytes were reclaimed");
    assert_readable(&store, every_tenth(0..60), "after compaction").await;

    let store = open_store(&disk.simulate_power_loss()).await;
    assert_readable(&store, every_tenth(0..60), "after a crash").await;
    // The crash may undo the removal of the last extent, which brings back its five chunks, but not any earlier
    // removal.
    assert!(store.stats().chunk_count <= 6 + 5, "chunks of earlier removed extents reappeared");
}

#[tokio::test]
async fn power_failure_at_any_compaction_step_loses_no_live_chunk() {
    let live_chunks = || (0..20).step_by(4);
    for failing_operation_index in 0.. {
        let (disk, store) = new_store_with_chunks(failing_operation_index, 0..20, CHUNK_LEN).await;
        free_chunks(&store, (0..20).filter(|number| number % 4 != 0));
        disk.schedule_fault(DiskFault::PowerLoss(failing_operation_index));
        for _ in 0..8 {
            store.compact_once(UNLIMITED_BUDGET).await;
            store.empty_trash(&FakeReferenceChecker::new(live_chunks())).await;
        }

        let finished_before_power_loss = !disk.has_crashed();
        drop(store);
        let disk = disk.simulate_power_loss();
        disk.cancel_faults();

        let store = open_store(&disk).await;
        assert_readable(
            &store,
            live_chunks(),
            &format!("after the power failed at operation {failing_operation_index}"),
        )
        .await;
        free_chunks(&store, (0..20).filter(|number| number % 4 != 0));
        compact_all(&store, &FakeReferenceChecker::new(live_chunks())).await;

        let store = open_store(&disk.simulate_power_loss()).await;
        assert_readable(&store, live_chunks(), "after a second crash").await;
        if finished_before_power_loss {
            assert!(failing_operation_index > 50, "compaction was done after {failing_operation_index} operations");
            return;
        }
    }
}

#[tokio::test]
async fn copy_that_fails_verification_does_not_replace_the_original() {
    for seed in 0..10 {
        let (disk, store) = new_store_with_chunks(seed, 0..6, CHUNK_LEN).await;
        free_chunks(&store, 1..5);

        // Corrupt the next write, which is compaction's copy of the only live chunk in the extent.
        disk.schedule_fault(DiskFault::SilentCorruption(0));
        let report = store.compact_once(UNLIMITED_BUDGET).await;
        if let CompactionOutcome::Failed { .. } = report.outcome {
            assert!(matches!(store.stats().state, DiskState::Suspect { .. }));
        }

        assert_readable(&store, [0, 5], "after a write that lied").await;
        assert_readable(&open_store(&disk.simulate_power_loss()).await, [0, 5], "after a crash").await;
    }
}

#[tokio::test]
async fn chunk_freed_during_its_copy_stays_freed() {
    let (_disk, store) = new_store_with_chunks(0, 0..6, CHUNK_LEN).await;
    let from = store.first_disk().components.chunk_index.get(chunk_id(0)).expect("the chunk is indexed");
    let to = store.first_disk().components.chunk_index.get(chunk_id(5)).expect("the chunk is indexed");
    free_chunks(&store, [0]);
    assert!(!store.first_disk().components.chunk_index.relocate(chunk_id(0), from, to));
    assert!(!store.has_chunk(chunk_id(0)));
}

#[tokio::test]
async fn extent_with_damaged_chunk_is_kept_until_it_is_replaced_or_freed() {
    for is_replaced in [true, false] {
        let (disk, store) = new_store_with_chunks(0, 0..6, CHUNK_LEN).await;
        free_chunks(&store, 1..5);
        disk.flip_bit(&ExtentId(0).to_string(), 8 * 10_000);

        let report = store.compact_once(UNLIMITED_BUDGET).await;
        assert!(matches!(report.outcome, CompactionOutcome::Failed { .. }), "{report:?}");
        assert_eq!((report.damaged_chunks, store.stats().damaged_chunk_count), (vec![chunk_id(0)], 1));
        assert_eq!(
            store.compact_once(UNLIMITED_BUDGET).await.outcome,
            CompactionOutcome::NothingToCompact,
            "compaction skips the extent with the damaged chunk"
        );

        assert!(disk.file_names().contains(&ExtentId(0).to_string()));
        if is_replaced {
            store.put(chunk(0, CHUNK_LEN), deadline()).await.expect("the replacement copy is stored");
        } else {
            free_chunks(&store, [0]);
        }

        assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(ExtentId(0)));
        let reference_checker =
            if is_replaced { FakeReferenceChecker::new([0, 5]) } else { FakeReferenceChecker::new([5]) };
        assert_eq!(store.empty_trash(&reference_checker).await.removed_extents, 1);
        assert_eq!(read_chunk(&store, 0, CHUNK_LEN).await.is_ok(), is_replaced);
    }
}

#[tokio::test]
async fn chunk_freed_by_mistake_is_restored_from_trash() {
    let (disk, store) = new_store_with_chunks(0, 0..6, CHUNK_LEN).await;
    free_chunks(&store, 0..5);
    assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(ExtentId(0)));
    assert_eq!(read_chunk(&store, 3, CHUNK_LEN).await, Err(ReplicaReadError::Missing));

    let trash_report = store.empty_trash(&FakeReferenceChecker::new([3, 5])).await;
    assert_eq!((trash_report.removed_extents, trash_report.restored_records), (0, 1));
    assert_readable(&store, [3, 5], "after its rescue").await;
    compact_all(&store, &FakeReferenceChecker::new([3, 5])).await;
    assert!(!disk.file_names().contains(&ExtentId(0).to_string()), "the restored chunk was moved to another extent");
    assert_readable(&open_store(&disk.simulate_power_loss()).await, [3, 5], "after a crash").await;
}

#[tokio::test]
async fn trash_is_not_emptied_while_references_cannot_be_checked() {
    let disk = new_disk(0);
    let extent_count = TRASH_EXTENTS_MAX as u64 + 2;
    let store = store_with_chunks(&disk, 0..5 * extent_count + 1).await;
    free_chunks(&store, 0..5 * extent_count);

    let failing_checker = FakeReferenceChecker(Err("no leader".to_owned()));
    for _ in 0..TRASH_EXTENTS_MAX {
        assert!(matches!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(_)));
        assert_eq!(store.empty_trash(&failing_checker).await.blocked_reason, Some("no leader".to_owned()));
    }

    assert_eq!(
        store.compact_once(UNLIMITED_BUDGET).await.outcome,
        CompactionOutcome::TrashFull,
        "the trash is bounded"
    );
    let stats = store.stats();
    assert_eq!(stats.trash_extents, TRASH_EXTENTS_MAX);
    assert!(stats.trash_bytes > 5 * u64::from(CHUNK_LEN) * TRASH_EXTENTS_MAX as u64);

    let trash_report = store.empty_trash(&FakeReferenceChecker::new([5 * extent_count])).await;
    assert_eq!((trash_report.removed_extents, trash_report.dead_records), (TRASH_EXTENTS_MAX, 5 * TRASH_EXTENTS_MAX));
    assert_eq!(store.stats().trash_bytes, 0);
}

#[tokio::test]
async fn restart_restores_trashed_extents_and_prefers_newer_copies() {
    let (disk, store) = new_store_with_chunks(0, 0..6, CHUNK_LEN).await;
    free_chunks(&store, 1..5);
    assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(ExtentId(0)));
    drop(store);

    let disk = disk.simulate_power_loss();
    // Damage the old copy of the chunk that compaction moved.
    disk.flip_bit(&ExtentId(0).trash_file_name(), 8 * 10_000);

    let store = open_store(&disk).await;
    assert_readable(&store, 0..6, "after the restart").await;
    assert!(disk.file_names().iter().all(|name| !name.ends_with(".trash")), "{:?}", disk.file_names());
    free_chunks(&store, 1..5);
    compact_all(&store, &FakeReferenceChecker::new([0, 5])).await;
    assert_readable(&open_store(&disk.simulate_power_loss()).await, [0, 5], "in the end").await;
}

/// The steps that remove an extent do not become durable immediately, so a crash can leave the file in any intermediate
/// state.
#[tokio::test]
async fn restart_finishes_the_removal_of_an_extent() {
    let mut reappeared_count = 0;
    for seed in 0..16 {
        let (disk, store) = new_store_with_chunks(seed, 0..6, CHUNK_LEN).await;
        free_chunks(&store, 0..5);
        compact_all(&store, &FakeReferenceChecker::new([5])).await;
        drop(store);

        let disk = disk.simulate_power_loss();
        reappeared_count += usize::from(disk.file_names().contains(&ExtentId(0).temporary_file_name()));
        let store = open_store(&disk).await;
        assert_readable(&store, [5], "beside the one that was removed").await;
        assert_eq!(store.stats().chunk_count, 1, "no chunk of the removed extent is indexed again");

        let extent_files = disk.file_names().into_iter().filter(|name| !name.ends_with(".new"));
        assert_eq!(extent_files.count(), 1, "{:?}", disk.file_names());
    }

    assert!(reappeared_count > 0, "no crash brought an extent back");
}

#[tokio::test]
async fn full_disk_rejects_writes_and_compaction_uses_the_reserve() {
    let disk = FaultyDisk::new(0, DISK_RESERVE_BYTES + 4 * EXTENT_BYTES);
    let store = open_store(&disk).await;
    let mut stored_count = 0;
    while store.put(chunk(stored_count, CHUNK_LEN), deadline()).await.is_ok() {
        stored_count += 1;
    }

    assert!(store.stats().is_full);
    assert!(disk.free_bytes().expect("known") >= DISK_RESERVE_BYTES + EXTENT_BYTES, "the reserve was not touched");
    free_chunks(&store, (0..stored_count).filter(|number| number % 5 > 1));

    let live_chunks: Vec<_> = (0..stored_count).filter(|number| number % 5 <= 1).collect();
    let reference_checker = FakeReferenceChecker::new(live_chunks.clone());
    // The disk is full, so compaction has to write its first copies into the reserved space.
    assert!(matches!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(_)));
    assert_eq!(
        store.put(chunk(99, CHUNK_LEN), deadline()).await,
        Err(ReplicaWriteError::DiskFull),
        "ordinary writes may not use the reserve"
    );

    compact_all(&store, &reference_checker).await;
    store.put(chunk(99, CHUNK_LEN), deadline()).await.expect("compaction freed enough space");
    assert!(!store.stats().is_full);
    assert_readable(&store, live_chunks, "on a disk that was full").await;
}

#[tokio::test]
async fn compaction_runs_when_other_files_use_half_the_reserve() {
    let disk = FaultyDisk::new(0, DISK_RESERVE_BYTES + 3 * EXTENT_BYTES);
    let store = store_with_chunks(&disk, 0..10).await;
    disk.set_capacity(DISK_RESERVE_BYTES / 2 + 3 * EXTENT_BYTES);
    free_chunks(&store, [1, 2, 3, 4]);
    assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(ExtentId(0)));
    assert_readable(&store, [0], "which was moved to the reserve").await;
}

#[tokio::test]
async fn exhausted_reserve_stops_copying_but_dead_extents_still_go_to_trash() {
    let disk = FaultyDisk::new(0, DISK_RESERVE_BYTES + 3 * EXTENT_BYTES);
    let store = store_with_chunks(&disk, 0..10).await;
    disk.set_capacity(COMPACTION_RESERVE_BYTES + 5 * EXTENT_BYTES / 2);
    free_chunks(&store, [1, 2, 3, 4]);
    assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::DiskFull);
    assert_readable(&store, [0], "which found no room").await;
    free_chunks(&store, [0]);
    assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(ExtentId(0)));
}

#[tokio::test]
async fn mostly_dead_open_extent_is_reclaimed() {
    let (_disk, store) = new_store_with_chunks(0, 0..3, CHUNK_LEN).await;
    free_chunks(&store, 0..2);
    assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Sealed(ExtentId(0)));
    assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(ExtentId(0)));
    assert_readable(&store, [2], "of the open extent").await;
}

#[tokio::test]
async fn preallocated_space_of_failed_extent_is_reclaimed() {
    let (disk, store) = new_store_with_chunks(0, 0..2, CHUNK_LEN).await;
    disk.schedule_fault(DiskFault::SyncError(0));
    store.put(chunk(2, CHUNK_LEN), deadline()).await.expect_err("the sync failed");

    let [failed_extent] = store.stats().extents[..] else { panic!("one extent") };
    assert_eq!(failed_extent.state, ExtentState::Failed);
    assert_eq!(failed_extent.live_bytes + failed_extent.dead_bytes, EXTENT_BYTES - 4_096);
    compact_all(&store, &FakeReferenceChecker::new([0, 1])).await;
    assert!(!disk.file_names().contains(&ExtentId(0).to_string()));
    assert_readable(&open_store(&disk.simulate_power_loss()).await, [0, 1], "of the failed extent").await;
}

#[tokio::test]
async fn failed_directory_operation_loses_no_chunk() {
    for failing_operation_index in 0..3 {
        let (disk, store) = new_store_with_chunks(0, 0..6, CHUNK_LEN).await;
        free_chunks(&store, 1..5);
        disk.schedule_fault(DiskFault::DirectoryError(failing_operation_index));
        for _ in 0..3 {
            store.compact_once(UNLIMITED_BUDGET).await;
            store.empty_trash(&FakeReferenceChecker::new([0, 5])).await;
        }

        assert_readable(&store, [0, 5], "while the directory failed").await;
        assert_readable(&open_store(&disk.simulate_power_loss()).await, [0, 5], "after a crash").await;
    }
}

#[tokio::test]
async fn budget_limits_bytes_and_rate_of_one_call() {
    let store = store_with_chunks(&new_disk(0), 0..6).await;
    free_chunks(&store, [1, 3, 4]);
    let slow_budget = CompactionBudget { bytes_max: 1, bytes_per_second_max: u64::from(CHUNK_LEN) * 5 };
    let started_at = store.first_disk().clock.now();
    let report = store.compact_once(slow_budget).await;
    assert_eq!(
        (report.outcome, report.moved_chunks, report.moved_bytes),
        (CompactionOutcome::BudgetExhausted(ExtentId(0)), 1, u64::from(CHUNK_LEN))
    );

    assert!(
        store.first_disk().clock.now() - started_at >= Duration::from_millis(199),
        "copying one chunk at five chunks per second takes 200 ms"
    );
    assert_eq!(store.compact_once(UNLIMITED_BUDGET).await.outcome, CompactionOutcome::Trashed(ExtentId(0)));
}

#[tokio::test]
async fn extent_stats_match_a_recount() {
    let (disk, store) = new_store_with_chunks(9, 0..23, CHUNK_LEN).await;
    free_chunks(&store, (0..23).filter(|number| number % 3 != 0));
    disk.flip_bit(&ExtentId(1).to_string(), 8 * 300_000);
    for number in 0..23 {
        drop(read_chunk(&store, number, CHUNK_LEN).await);
    }

    store.compact_once(UNLIMITED_BUDGET).await;
    store.put(chunk(40, 1), deadline()).await.expect("stored");
    let recomputed_usage = store.first_disk().components.chunk_index.recompute_usage();
    for extent in store.stats().extents {
        assert_eq!(recomputed_usage.get(&extent.id), Some(&(extent.live_bytes, extent.damaged_records)), "{extent:?}");
    }
}
