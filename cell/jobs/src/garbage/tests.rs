//! Checks that garbage collection never frees referenced data, even if writers stall or jobs act on stale views of the
//! index. Also checks that unreferenced data is eventually freed.

use super::*;
use crate::census::{self, ChunkPage};
use bulkhead_cell_index::{
    apply::IndexStateMachine,
    command::{CommandEnvelope, CommandResponse, Outcome},
    format,
    record::{BucketId, Layout},
    view::IndexView,
};
use bulkhead_cell_limits::UPLOAD_EPOCHS_PER_NODE_MAX;
use bulkhead_index_testing::{build_put, create_bucket, delete_objects, put_account};
use bulkhead_model::blueprint::Capacity;
use bulkhead_raft_store::{MemoryStore, StateMachine as _};
use proptest::prelude::*;

const GRACE_PERIOD: Duration = Duration::from_secs(60);
const CHUNK_BYTES: u32 = 100;
const START_MS: u64 = 1_750_000_000_000;
const KEYS: [&str; 3] = ["a", "b", "c"];

/// An upload that has a blob id and is writing its chunks.
#[derive(Debug, Clone, Copy)]
struct UploadInProgress {
    blob: BlobId,
    len: u64,
    written_chunks: u64,
}

/// A model of a cell: its index, one node that stores every chunk, and the uploads in progress.
struct TestCell {
    state_machine: IndexStateMachine,
    store: MemoryStore,
    time_ms: u64,
    bucket: BucketId,
    /// All upload epochs that each of two simulated writer nodes has opened, the newest last.
    epochs: [Vec<UploadEpoch>; 2],
    stored_chunks: BTreeSet<ChunkId>,
    uploads: Vec<UploadInProgress>,
    last_blob_number: u64,
}

impl TestCell {
    fn new() -> Self {
        let state_machine = IndexStateMachine::new(Capacity::storage_only(1 << 40, 1 << 40, 10));
        let mut test_cell = Self {
            state_machine,
            store: MemoryStore::default(),
            time_ms: START_MS,
            bucket: BucketId(0),
            epochs: [vec![], vec![]],
            stored_chunks: BTreeSet::new(),
            uploads: vec![],
            last_blob_number: 0,
        };

        test_cell.run_ok(put_account(0, 1));
        let CommandResponse::BucketCreated { bucket } = test_cell.run_ok(create_bucket("b", 0, 1)) else {
            panic!("expected a BucketCreated response")
        };
        test_cell.bucket = bucket;
        test_cell.open_epoch(0);
        test_cell.open_epoch(1);
        test_cell
    }

    fn run(&mut self, command: Command) -> Outcome {
        let envelope = CommandEnvelope::new(Timestamp(self.time_ms), command);
        let applied = self.state_machine.apply(&self.store, &format::encode(&envelope)).expect("in-memory read");
        self.store.write(applied.mutations);
        format::decode(&applied.outcome).expect("the outcome decodes")
    }

    fn run_ok(&mut self, command: Command) -> CommandResponse {
        self.run(command).expect("the command succeeds")
    }

    fn run_open_epoch(&mut self, node: usize, command: Command) {
        let CommandResponse::UploadEpochOpened { epoch } = self.run_ok(command) else {
            panic!("expected an UploadEpochOpened response")
        };
        self.epochs[node].push(epoch);
    }

    /// Opens a new epoch, as a node does when it restarts.
    fn open_epoch(&mut self, node: usize) {
        self.run_open_epoch(node, Command::OpenUploadEpoch { node: NodeId(node as u64 + 1) });
    }

    /// Rotates the node's epoch and keeps open the epochs that `keep_flags` selects, newest first. The selection
    /// ignores which epochs have uploads in progress, to simulate a node that chooses incorrectly.
    fn rotate_epoch(&mut self, node: usize, keep_flags: &[bool]) {
        let newest_epoch = *self.epochs[node].last().expect("the node has opened an epoch");
        let flagged_epochs = self.epochs[node].iter().rev().zip(keep_flags);
        let keep = flagged_epochs.filter(|(_, keep)| **keep).map(|(epoch, _)| *epoch).collect();
        self.run_open_epoch(
            node,
            Command::RotateUploadEpoch { node: NodeId(node as u64 + 1), close_up_to: newest_epoch, keep_open: keep },
        );
    }

    fn start_upload(&mut self, node: usize, total_chunks: u64) {
        let epoch = *self.epochs[node].last().expect("the node has opened an epoch");
        self.last_blob_number += 1;
        let blob = BlobId { epoch, number: self.last_blob_number };
        self.uploads.push(UploadInProgress { blob, len: total_chunks * u64::from(CHUNK_BYTES), written_chunks: 0 });
    }

    fn write_chunk(&mut self, upload_index: usize) {
        let count = self.uploads.len();
        if let Some(upload) = self.uploads.get_mut(upload_index % count.max(1))
            && upload.written_chunks < chunk_count(upload.len, CHUNK_BYTES)
        {
            let index = u32::try_from(upload.written_chunks).expect("the chunk index fits in u32");
            self.stored_chunks.insert(ChunkId { blob: upload.blob.into(), index });
            upload.written_chunks += 1;
        }
    }

    /// Puts an object with an upload's blob, if the blob is completely written. The upload keeps its blob, and may
    /// retry later.
    fn commit_object(&mut self, upload_index: usize, key_index: usize) {
        let Some(upload) = self.uploads.get(upload_index % self.uploads.len().max(1)).copied() else { return };
        if upload.written_chunks < chunk_count(upload.len, CHUNK_BYTES) {
            return;
        }
        let segment = Segment { blob: upload.blob, len: upload.len, chunk_bytes: CHUNK_BYTES };
        let put = build_put(self.bucket, KEYS[key_index], 0, upload.len, Layout::Segments(vec![segment]), None);
        // Ignore the outcome, because the command may legitimately be rejected, for example if the blob's upload epoch
        // has been closed.
        let _ = self.run(Command::PutObject(put));
    }

    fn delete(&mut self, key_index: usize) {
        self.run_ok(delete_objects(self.bucket, &[KEYS[key_index]]));
    }

    fn view(&self) -> MemoryStore {
        self.store.clone()
    }

    /// Checks that every referenced chunk is stored.
    fn check_referenced_chunks_exist(&self) -> Result<(), TestCaseError> {
        let view = IndexView::new(self.store.clone());
        for key in KEYS {
            let Some(object) = view.object(self.bucket, key).expect("in-memory read") else { continue };
            let Layout::Segments(segments) = object.layout else { panic!("the layout must consist of segments") };
            for chunk in segments.iter().flat_map(chunks_of) {
                prop_assert!(
                    self.stored_chunks.contains(&chunk),
                    "{} of {key} was freed but is still referenced",
                    chunk
                );
            }
        }

        Ok(())
    }

    fn free(&mut self, chunks: impl IntoIterator<Item = ChunkId>) {
        for chunk in chunks {
            self.stored_chunks.remove(&chunk);
        }
    }

    /// Frees the chunks of garbage rows as the garbage collector does, based on the given state of the index.
    fn free_garbage(&mut self, state: MemoryStore) {
        let page = read_garbage_page(&liveness(state), GarbagePosition::default(), GarbageAction::FreeChunks)
            .expect("in-memory read");
        let chunks: Vec<_> = page.due_rows.iter().flat_map(|(_, segment)| chunks_of(segment)).collect();
        self.free(chunks);
    }

    fn chunk_page(&self) -> ChunkPage {
        ChunkPage { chunks: self.stored_chunks.iter().copied().collect(), is_last: true }
    }

    /// Runs the census on a page of chunks against the given state of the index.
    fn run_census(&mut self, state: MemoryStore, stored_chunks: &ChunkPage) {
        let comparison = census::compare_page(&liveness(state), None, stored_chunks, |_| true).expect("in-memory read");
        assert_eq!(comparison.last_covered, None);
        self.free(comparison.to_free);
    }

    /// Deletes garbage rows as the leader does, based on the given state of the index.
    fn delete_rows(&mut self, state: MemoryStore) {
        let page = read_garbage_page(&liveness(state), GarbagePosition::default(), GarbageAction::DeleteRows)
            .expect("in-memory read");
        let rows = page.due_rows.iter().map(|(released_at, segment)| (*released_at, segment.blob)).collect();
        self.run_ok(Command::ExpireGarbage { rows });
    }
}

fn liveness(state: MemoryStore) -> BlobLiveness<MemoryStore> {
    BlobLiveness::new(IndexView::new(state), GRACE_PERIOD).expect("in-memory read")
}

#[derive(Debug, Clone)]
enum Step {
    StartUpload {
        node: usize,
        chunks: u64,
    },
    Write {
        upload_index: usize,
    },
    CommitObject {
        upload_index: usize,
        key: usize,
    },
    Delete {
        key: usize,
    },
    RotateEpoch {
        node: usize,
        keep_flags: Vec<bool>,
    },
    Restart {
        node: usize,
    },
    CloseAllEpochs,
    Wait {
        seconds: u64,
    },
    /// `SaveIndexView` saves the state of the index and `SaveChunkPage` the list of chunks, so that a later step can
    /// use stale data.
    SaveIndexView,
    SaveChunkPage,
    FreeGarbage {
        is_stale: bool,
    },
    Census {
        is_view_stale: bool,
        is_page_stale: bool,
    },
    DeleteRows {
        is_stale: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let flag = any::<bool>;
    prop_oneof![
        4 => (0..2usize, 1..4u64).prop_map(|(node, chunks)| Step::StartUpload { node, chunks }),
        8 => (0..8usize).prop_map(|upload_index| Step::Write { upload_index }),
        6 => (0..8usize, 0..KEYS.len()).prop_map(|(upload_index, key)| Step::CommitObject { upload_index, key }),
        2 => (0..KEYS.len()).prop_map(|key| Step::Delete { key }),
        3 => (0..2usize, prop::collection::vec(flag(), 0..6)).prop_map(|(node, keep_flags)| Step::RotateEpoch { node, keep_flags }),
        1 => (0..2usize).prop_map(|node| Step::Restart { node }),
        1 => Just(Step::CloseAllEpochs),
        3 => prop_oneof![Just(1u64), Just(61), Just(3_600)].prop_map(|seconds| Step::Wait { seconds }),
        2 => Just(Step::SaveIndexView),
        2 => Just(Step::SaveChunkPage),
        3 => flag().prop_map(|is_stale| Step::FreeGarbage { is_stale }),
        4 => (flag(), flag()).prop_map(|(is_view_stale, is_page_stale)| Step::Census { is_view_stale, is_page_stale }),
        2 => flag().prop_map(|is_stale| Step::DeleteRows { is_stale }),
    ]
}

/// Returns the value that was saved earlier if `is_stale` is set, or else the current one.
fn stale_or_current<T>(is_stale: bool, old: Option<T>, current: T) -> T {
    old.filter(|_| is_stale).unwrap_or(current)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn freed_bytes_are_never_referenced_however_long_a_writer_stalls(steps in prop::collection::vec(step(), 1..120)) {
        let mut test_cell = TestCell::new();
        let mut old_view = None;
        let mut old_page = None;
        for step in steps {
            match step {
                Step::StartUpload { node, chunks } => test_cell.start_upload(node, chunks),
                Step::Write { upload_index } => test_cell.write_chunk(upload_index),
                Step::CommitObject { upload_index, key } => test_cell.commit_object(upload_index, key),
                Step::Delete { key } => test_cell.delete(key),
                Step::RotateEpoch { node, keep_flags } => test_cell.rotate_epoch(node, &keep_flags),
                Step::Restart { node } => test_cell.open_epoch(node),
                Step::CloseAllEpochs => {
                    let epochs = test_cell.epochs.concat();
                    test_cell.run_ok(Command::CloseUploadEpochs { epochs });
                    test_cell.open_epoch(0);
                    test_cell.open_epoch(1);
                }
                Step::Wait { seconds } => test_cell.time_ms += seconds * 1_000,
                Step::SaveIndexView => old_view = Some(test_cell.view()),
                Step::SaveChunkPage => old_page = Some(test_cell.chunk_page()),
                Step::FreeGarbage { is_stale } => test_cell.free_garbage(stale_or_current(is_stale, old_view.clone(), test_cell.view())),
                Step::Census { is_view_stale, is_page_stale } => {
                    let page = stale_or_current(is_page_stale, old_page.clone(), test_cell.chunk_page());
                    test_cell.run_census(stale_or_current(is_view_stale, old_view.clone(), test_cell.view()), &page);
                }
                Step::DeleteRows { is_stale } => test_cell.delete_rows(stale_or_current(is_stale, old_view.clone(), test_cell.view())),
            }
            test_cell.check_referenced_chunks_exist()?;
        }
        check_final_state(&mut test_cell)?;
    }
}

/// Once all epochs are closed and the grace period has passed, exactly the referenced chunks are left.
fn check_final_state(test_cell: &mut TestCell) -> Result<(), TestCaseError> {
    let epochs = test_cell.epochs.concat();
    test_cell.run_ok(Command::CloseUploadEpochs { epochs });
    test_cell.time_ms += 24 * 3_600 * 1_000;
    test_cell.open_epoch(0);
    test_cell.free_garbage(test_cell.view());
    test_cell.delete_rows(test_cell.view());
    test_cell.run_census(test_cell.view(), &test_cell.chunk_page());
    test_cell.check_referenced_chunks_exist()?;

    let view = IndexView::new(test_cell.store.clone());
    let mut referenced = BTreeSet::new();
    for key in KEYS {
        if let Some(Layout::Segments(segments)) =
            view.object(test_cell.bucket, key).expect("in-memory read").map(|object| object.layout)
        {
            referenced.extend(segments.iter().flat_map(chunks_of));
        }
    }

    prop_assert_eq!(&test_cell.stored_chunks, &referenced);
    prop_assert!(test_cell.store.is_empty(bulkhead_cell_index::keys::garbage::FAMILY));
    Ok(())
}

#[test]
fn stalled_writer_keeps_bytes_until_epoch_closes_then_is_rejected() {
    let mut test_cell = TestCell::new();
    test_cell.start_upload(0, 2);
    test_cell.write_chunk(0);
    test_cell.write_chunk(0);
    test_cell.rotate_epoch(0, &[true]);
    test_cell.time_ms += 23 * 3_600 * 1_000;
    test_cell.run_census(test_cell.view(), &test_cell.chunk_page());
    assert_eq!(test_cell.stored_chunks.len(), 2, "the chunks are kept while their epoch is open");
    test_cell.rotate_epoch(0, &[true, false]);
    test_cell.run_census(test_cell.view(), &test_cell.chunk_page());
    assert_eq!(test_cell.stored_chunks.len(), 0, "the epoch is closed and the blob was never referenced");
    test_cell.commit_object(0, 0);

    let view = IndexView::new(test_cell.store.clone());
    assert_eq!(view.object(test_cell.bucket, KEYS[0]).expect("in-memory read"), None, "too late");
}

#[test]
fn deleted_bytes_are_kept_until_grace_ends_and_cannot_be_referenced_again() {
    let mut test_cell = TestCell::new();
    test_cell.start_upload(0, 1);
    test_cell.write_chunk(0);
    let upload = test_cell.uploads[0];
    test_cell.commit_object(0, 0);
    test_cell.delete(0);
    test_cell.free_garbage(test_cell.view());
    assert_eq!(test_cell.stored_chunks.len(), 1, "the chunk is kept for the grace period");

    test_cell.time_ms += 61_000;
    test_cell.rotate_epoch(0, &[true]);
    test_cell.free_garbage(test_cell.view());
    assert_eq!(test_cell.stored_chunks.len(), 0, "the chunk is freed although its epoch is open");
    test_cell.uploads = vec![upload];
    test_cell.commit_object(0, 0);
    test_cell.check_referenced_chunks_exist().expect("a repeated commit is rejected");

    test_cell.rotate_epoch(0, &[true]);
    test_cell.delete_rows(test_cell.view());

    assert_eq!(
        test_cell.store.len(bulkhead_cell_index::keys::garbage::FAMILY),
        1,
        "the row is kept until the other nodes have had time to see it"
    );

    test_cell.time_ms +=
        u64::try_from(GARBAGE_ROW_RETENTION.as_millis()).expect("the retention in milliseconds fits in u64");
    test_cell.rotate_epoch(0, &[true]);
    test_cell.delete_rows(test_cell.view());
    assert!(test_cell.store.is_empty(bulkhead_cell_index::keys::garbage::FAMILY));
    assert!(test_cell.store.is_empty(bulkhead_cell_index::keys::blobs::FAMILY));
}

#[test]
fn epoch_unknown_to_stale_view_is_not_treated_as_closed() {
    let mut test_cell = TestCell::new();
    let stale_view = test_cell.view();
    test_cell.rotate_epoch(0, &[true]);
    test_cell.start_upload(0, 1);
    test_cell.write_chunk(0);
    test_cell.run_census(stale_view, &test_cell.chunk_page());
    assert_eq!(test_cell.stored_chunks.len(), 1);
}

#[test]
fn leader_closes_epochs_abandoned_by_absent_nodes() {
    let now = Timestamp(START_MS);
    let open_epoch = |number: u64, node: u64, age_hours: u64| {
        let opened_at = Timestamp(START_MS - age_hours * 3_600 * 1_000 - 1);
        (UploadEpoch(number), OpenUploadEpoch { node: NodeId(node), opened_at })
    };

    let epochs =
        [open_epoch(1, 1, 25), open_epoch(2, 1, 24), open_epoch(3, 1, 0), open_epoch(4, 9, 1), open_epoch(5, 9, 0)];
    let members = [NodeId(1), NodeId(2)].into();
    assert_eq!(abandoned_epochs(&epochs, &members, now), [UploadEpoch(1), UploadEpoch(4)]);
    assert!(epochs.len() < UPLOAD_EPOCHS_PER_NODE_MAX);
}
