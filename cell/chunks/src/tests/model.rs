//! Compares the store with a model that tracks which chunks were acknowledged, which may exist and which were freed.
//!
//! The following must hold under any disk fault, with or without compaction:
//!
//! - An acknowledged chunk that was not freed is intact.
//! - A chunk that was not acknowledged is intact or missing.
//! - A freed chunk is missing, at least until a restart.
//! - A reopened store keeps the chunks that it found. A freed one may vanish again after a directory error, because a
//!   rename that failed to take its extent out of the trash can be undone by a crash.

use super::{
    compaction::{FakeReferenceChecker, UNLIMITED_BUDGET},
    *,
};
use crate::{CopyHealth, disk::DiskFault};
use bulkhead_cell_limits::DISK_RESERVE_BYTES;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
enum Step {
    /// Puts `count` new chunks of `len` bytes concurrently.
    Put {
        count: u64,
        len: u32,
    },
    /// Repeats the put of one of the referenced chunks.
    PutAgain(u64),
    /// Frees every chunk for which `number % divisor == remainder`.
    Free {
        divisor: u64,
        remainder: u64,
    },
    /// Compacts while `put_count` new chunks are put concurrently.
    Compact {
        put_count: u64,
    },
    /// Compacts with a silent corruption scheduled: the `n`th write from now reports success but flips a bit.
    CompactWithSilentCorruption(u64),
    EmptyTrash,
    Verify(u64),
    /// Flips a bit in the stored bytes of one of the referenced chunks.
    FlipBit {
        selector: u64,
        bit: u64,
    },
    ScheduleFault(DiskFault),
    PowerLoss,
    ProcessKill,
    CleanRestart,
}

fn step_strategy() -> impl Strategy<Value = Step> {
    let fault = (0..5_u64, 0..6).prop_map(|(countdown, kind)| match kind {
        0 => DiskFault::WriteError(countdown),
        1 => DiskFault::WriteNoSpace(countdown),
        2 => DiskFault::DirectoryError(countdown),
        3 => DiskFault::ReadError(countdown * 3),
        4 => DiskFault::PowerLoss(countdown * 11),
        _ => DiskFault::SyncError(countdown),
    });

    let len = prop_oneof![1..=CHUNK_BYTES, 1..10_000_u32, 180_000..=CHUNK_BYTES];
    prop_oneof![
        8 => (1..6_u64, len).prop_map(|(count, len)| Step::Put { count, len }),
        1 => any::<u64>().prop_map(Step::PutAgain),
        3 => (2..5_u64, 0..5_u64).prop_map(|(divisor, remainder)| Step::Free { divisor, remainder }),
        5 => (0..4_u64).prop_map(|put_count| Step::Compact { put_count  }),
        1 => (0..4_u64).prop_map(Step::CompactWithSilentCorruption),
        3 => Just(Step::EmptyTrash),
        1 => any::<u64>().prop_map(Step::Verify),
        1 => any::<(u64, u64)>().prop_map(|(selector, bit)| Step::FlipBit { selector, bit }),
        4 => fault.prop_map(Step::ScheduleFault),
        2 => Just(Step::PowerLoss),
        1 => Just(Step::ProcessKill),
        1 => Just(Step::CleanRestart),
    ]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChunkState {
    /// The chunk was acknowledged, or was found when the store was reopened.
    Durable,
    /// The chunk may or may not exist: its put failed, its stored bytes were damaged, or it was freed before a restart.
    Unknown,
    /// Freed since the last restart.
    Freed,
}

#[derive(Debug, Clone, Copy)]
struct ExpectedChunk {
    len: u32,
    state: ChunkState,
    /// Whether the chunk is still referenced.
    is_referenced: bool,
}

/// The state that each chunk of the store is expected to be in.
#[derive(Default)]
struct Model {
    chunks: BTreeMap<u64, ExpectedChunk>,
    /// Whether a read may have failed since the last restart. If so, the store may have dropped durable chunks from its
    /// chunk index.
    may_have_read_errors: bool,
    /// Whether a bit was flipped. If that damaged the copy that compaction made of a chunk, the original may have to be
    /// restored from the trash (the extents that compaction has emptied).
    has_flipped_bit: bool,
    may_have_directory_errors: bool,
}

impl Model {
    async fn put(&mut self, store: &LocalStore, count: u64, len: u32) {
        let first = self.chunks.len() as u64;
        let puts = (first..first + count)
            .map(|number| async move { (number, store.put(chunk(number, len), deadline()).await) });
        for (number, outcome) in futures::future::join_all(puts).await {
            let state = if outcome.is_ok() { ChunkState::Durable } else { ChunkState::Unknown };
            self.chunks.insert(number, ExpectedChunk { len, state, is_referenced: true });
        }
    }

    /// Selects one of the referenced chunks, using the arbitrary value `selector` as a position. Returns the chunk's
    /// number and its expected state.
    fn pick_referenced(&mut self, selector: u64) -> Option<(u64, &mut ExpectedChunk)> {
        let mut referenced_chunks: Vec<_> =
            self.chunks.iter_mut().filter(|(_, expected_chunk)| expected_chunk.is_referenced).collect();
        let position = usize::try_from(selector % (referenced_chunks.len() as u64).max(1)).expect("few");
        (position < referenced_chunks.len())
            .then(|| referenced_chunks.swap_remove(position))
            .map(|(number, expected_chunk)| (*number, expected_chunk))
    }

    async fn put_again(&mut self, store: &LocalStore, selector: u64) {
        if let Some((number, expected_chunk)) = self.pick_referenced(selector)
            && store.put(chunk(number, expected_chunk.len), deadline()).await.is_ok()
        {
            expected_chunk.state = ChunkState::Durable;
        }
    }

    fn free(&mut self, store: &LocalStore, divisor: u64, remainder: u64) {
        let selected_chunks = self.chunks.iter_mut().filter(|(number, _)| *number % divisor == remainder);
        let ids: Vec<_> = selected_chunks
            .map(|(number, expected_chunk)| {
                expected_chunk.state = ChunkState::Freed;
                expected_chunk.is_referenced = false;
                chunk_id(*number)
            })
            .collect();

        store.free_chunks(&ids);
    }

    fn reference_checker(&self) -> FakeReferenceChecker {
        let referenced_chunks = self.chunks.iter().filter(|(_, expected_chunk)| expected_chunk.is_referenced);
        FakeReferenceChecker(Ok(referenced_chunks.map(|(number, _)| chunk_id(*number)).collect()))
    }

    async fn empty_trash(&self, store: &LocalStore) -> Result<(), TestCaseError> {
        let trash_report = store.empty_trash(&self.reference_checker()).await;
        let may_restore_from_trash = self.may_have_read_errors || self.has_flipped_bit;
        prop_assert!(
            may_restore_from_trash || trash_report.restored_records == 0,
            "a referenced chunk was moved to the trash"
        );
        Ok(())
    }

    async fn verify(&mut self, store: &LocalStore, selector: u64) -> Result<(), TestCaseError> {
        let Some((number, ExpectedChunk { len, .. })) = self.pick_referenced(selector) else { return Ok(()) };
        let len = *len;
        let was_present = store.has_chunk(chunk_id(number));
        let health = store.verify(chunk_id(number), deadline()).await.expect("in time");
        let is_intact = read_chunk(store, number, len).await == Ok(chunk_data(number, len));
        if !self.may_have_read_errors {
            prop_assert_eq!(health == CopyHealth::Intact { bytes: len }, is_intact, "chunk {}: {:?}", number, health);
            prop_assert_eq!(health == CopyHealth::Missing, !was_present);
        }
        Ok(())
    }

    /// Flips a bit of the chunk's header, CRC table or payload. From now on, a read must either return the correct
    /// bytes or fail.
    fn flip_bit(&mut self, store: &LocalStore, disk: &FaultyDisk, selector: u64, bit: u64) {
        if let Some((number, expected_chunk)) = self.pick_referenced(selector)
            && let Some(location) = store.first_disk().components.chunk_index.get(chunk_id(number))
        {
            let bit_offset = location.offset() * 8 + bit % ((u64::from(expected_chunk.len) + 64) * 8);
            disk.flip_bit(&location.extent_id.to_string(), usize::try_from(bit_offset).expect("small"));
            expected_chunk.state = ChunkState::Unknown;
            self.has_flipped_bit = true;
        }
    }

    fn on_reopen(&mut self, may_have_read_errors: bool) {
        self.may_have_read_errors = may_have_read_errors;
        for expected_chunk in
            self.chunks.values_mut().filter(|expected_chunk| expected_chunk.state == ChunkState::Freed)
        {
            expected_chunk.state = ChunkState::Unknown;
        }
    }

    async fn check(&mut self, store: &LocalStore) -> Result<(), TestCaseError> {
        for (number, ExpectedChunk { len, state, is_referenced }) in &mut self.chunks {
            match (read_chunk(store, *number, *len).await, *state) {
                (Ok(_), ChunkState::Freed) => return Err(TestCaseError::fail(format!("chunk {number} was freed"))),
                (Ok(actual), ChunkState::Durable | ChunkState::Unknown) => {
                    prop_assert_eq!(actual, chunk_data(*number, *len), "chunk {} has the wrong bytes", number);
                    if *is_referenced || !self.may_have_directory_errors {
                        *state = ChunkState::Durable;
                    }
                }
                (Err(ReplicaReadError::Missing), ChunkState::Unknown | ChunkState::Freed) => {}
                (Err(ReplicaReadError::Damaged(_)), ChunkState::Unknown) => {}
                (Err(ReplicaReadError::Missing | ReplicaReadError::Damaged(_)), _) if self.may_have_read_errors => {}
                (Err(error), _) => return Err(TestCaseError::fail(format!("chunk {number} is lost: {error}"))),
            }
        }

        let present_ids: Vec<_> = self.chunks.keys().copied().map(chunk_id).filter(|id| store.has_chunk(*id)).collect();
        prop_assert_eq!(store.list_page(None, usize::MAX), present_ids);
        let recomputed_usage = store.first_disk().components.chunk_index.recompute_usage();
        for extent in store.stats().extents {
            prop_assert_eq!(
                recomputed_usage.get(&extent.id),
                Some(&(extent.live_bytes, extent.damaged_records)),
                "{:?}",
                extent
            );
        }
        Ok(())
    }
}

/// Opens the store, and retries if the power fails during the attempt.
async fn reopen(disk: &mut FaultyDisk, model: &mut Model) -> LocalStore {
    loop {
        let may_fail_read = disk.may_fail_a_read();
        let result = LocalStore::open(config(1), Arc::new(disk.clone()), &Env::for_tests(7)).await;
        if !disk.has_crashed() {
            model.on_reopen(may_fail_read);
            return result.expect("the store opens");
        }
        *disk = disk.simulate_power_loss();
    }
}

async fn compact_with_silent_corruption(store: &LocalStore, disk: &FaultyDisk, write_number: u64) {
    disk.schedule_fault(DiskFault::SilentCorruption(write_number));
    store.compact_once(UNLIMITED_BUDGET).await;
    disk.cancel_silent_corruptions();
}

async fn run(seed: u64, capacity_extents: u64, steps: Vec<Step>) -> Result<(), TestCaseError> {
    let mut disk = FaultyDisk::new(seed, DISK_RESERVE_BYTES + capacity_extents * EXTENT_BYTES);
    let mut store = open_store(&disk).await;
    let mut model = Model::default();
    for step in
        steps.into_iter().chain([Step::PowerLoss, Step::Compact { put_count: 0 }, Step::EmptyTrash, Step::PowerLoss])
    {
        match step {
            Step::Put { count, len } => model.put(&store, count, len).await,
            Step::PutAgain(selector) => model.put_again(&store, selector).await,
            Step::Free { divisor, remainder } => model.free(&store, divisor, remainder),
            Step::Compact { put_count } => {
                futures::future::join(store.compact_once(UNLIMITED_BUDGET), model.put(&store, put_count, 50_000)).await;
            }
            Step::CompactWithSilentCorruption(write_number) => {
                compact_with_silent_corruption(&store, &disk, write_number).await
            }
            Step::EmptyTrash => model.empty_trash(&store).await?,
            Step::Verify(selector) => model.verify(&store, selector).await?,
            Step::FlipBit { selector, bit } => model.flip_bit(&store, &disk, selector, bit),
            Step::ScheduleFault(fault) => {
                model.may_have_read_errors |= matches!(fault, DiskFault::ReadError(_) | DiskFault::PowerLoss(_));
                model.may_have_directory_errors |= matches!(fault, DiskFault::DirectoryError(_));
                disk.schedule_fault(fault);
                continue;
            }
            Step::PowerLoss | Step::ProcessKill | Step::CleanRestart => {
                if let Step::CleanRestart = step {
                    store.shutdown().await;
                }
                disk =
                    if let Step::PowerLoss = step { disk.simulate_power_loss() } else { disk.simulate_process_kill() };
                store = reopen(&mut disk, &mut model).await;
            }
        }

        model.check(&store).await?;
        if disk.has_crashed() {
            disk = disk.simulate_power_loss();
            store = reopen(&mut disk, &mut model).await;
            model.check(&store).await?;
        }
    }

    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("SIM_LONG").is_some() { 256 } else { 64 }))]

    #[test]
    fn nothing_acknowledged_is_lost_and_no_wrong_byte_is_read(
        seed: u64,
        capacity_extents in prop_oneof![4..10_u64, Just(1_000)],
        steps in prop::collection::vec(step_strategy(), 1..35),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        runtime.block_on(run(seed, capacity_extents, steps))?;
    }
}
