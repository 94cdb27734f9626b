//! Tests the search for mostly unused blobs, and the relocation of their data, against an in-memory index.

use super::plan::{self, PackScan, RewriteCandidate};
use bulkhead_cell_index::{
    command::{BucketChange, Command, PutObject, Rejection},
    encryption::{AccountKey, AccountKeyCommand, AccountKeyId, Encryption, EncryptionKeyKind, RootKeyName},
    feed::{self, FeedCommand, FeedPage},
    keys,
    manifest::{AssembledLayout, Run, SourceBlob},
    record::{BucketId, Layout},
    relocation::{BlobReplacement, ByteRanges, PackCommand},
    sharing::{self, BlobReferences, SharedWriteCommand},
};
use bulkhead_cell_limits::packs::{RELOCATED_VERSIONS_PER_COMMAND, SCAN_FIRST_VERSION_BYTES, SCAN_MEMORY_BYTES_MAX};
use bulkhead_index_testing::{
    MIB, TestIndex, account, build_put, consistency::assert_consistent, delete_objects, undo,
};
use std::{collections::BTreeSet, ops::Range};

const ACCOUNT_KEY_ID: AccountKeyId = AccountKeyId([1; 8]);

/// An index with one bucket, which belongs to account 1. Sizes and offsets are in MiB. The fingerprint index lists each
/// pack under its blob number, which stands in for a fingerprint.
struct Fixture {
    test_index: TestIndex,
    bucket: BucketId,
}

impl Fixture {
    fn new(mut test_index: TestIndex) -> Self {
        let key =
            AccountKey { id: ACCOUNT_KEY_ID, root_key_name: RootKeyName("a".into()), wrapped_key: vec![1].into() };
        test_index.run_ok(Command::EncryptionKey(AccountKeyCommand::Create { account: account(1), key }));
        Self { bucket: test_index.create_bucket("one", 1), test_index }
    }

    fn new_pack(&mut self, len: u64) -> SourceBlob {
        let segment = self.test_index.new_segments(len * MIB)[0];
        SourceBlob { segment, origin_blob_id: segment.blob, piece_count: 1 }
    }

    fn put(&mut self, key: &str, pack: SourceBlob, range: Range<u64>) {
        let blob = pack.segment.blob;
        let len = (range.end - range.start) * MIB;
        let AssembledLayout { segments, manifest, .. } =
            [Run { source: Some(pack), offset: range.start * MIB, len }].into_iter().collect();
        let base_put = build_put(self.bucket, key, 1, len, Layout::Segments(segments), None);
        let put = Box::new(PutObject {
            encryption: Some(Encryption::new(ACCOUNT_KEY_ID, EncryptionKeyKind::Account)),
            ..base_put
        });
        let new_blobs = (!self.is_live(pack)).then(|| (blob, vec![blob.number])).into_iter().collect();
        let references = BlobReferences { new_blobs, source_bucket: None };
        self.test_index.run_ok(Command::WriteWithSharedBlobs(SharedWriteCommand::PutObject {
            put,
            manifest,
            references,
        }));
    }

    fn is_live(&self, pack: SourceBlob) -> bool {
        sharing::live_shared_blob(&self.test_index.store, account(1), pack.segment.blob)
            .expect("in-memory read")
            .is_some()
    }

    fn is_indexed(&self, pack: SourceBlob) -> bool {
        sharing::find_pack_by_fingerprint(&self.test_index.store, account(1), pack.segment.blob.number)
            .expect("in-memory read")
            == Some(pack)
    }

    fn first_blob_and_offset(&self, key: &str) -> (SourceBlob, u64) {
        let object =
            keys::objects::row(self.bucket, key).get(&self.test_index.store).expect("in-memory read").expect("exists");
        let run = object.runs(0..1)[0];
        (run.source.expect("the run has a source blob"), run.offset / MIB)
    }

    /// Runs a complete [`PackScan`]. Returns the blobs to rewrite and the number of rounds that it needed.
    fn scan(&self, memory_bytes_max: usize) -> (Vec<RewriteCandidate>, usize) {
        let store = &self.test_index.store;
        let mut candidates = Vec::new();
        let mut rounds = 0;
        let mut next = Some(PackScan::new(store, account(1), memory_bytes_max).expect("in-memory read"));
        while let Some(mut scan) = next {
            while let Some(batch) = scan.advance(store).expect("in-memory read") {
                candidates.extend(batch);
            }
            next = scan.next_round(store).expect("in-memory read");
            rounds += 1;
        }

        (candidates, rounds)
    }

    /// Returns a replacement for the first mostly unused blob, and the commands that make its versions reference the
    /// replacement.
    fn plan_relocation(&mut self) -> (SourceBlob, Vec<Command>) {
        let RewriteCandidate { source, used_ranges, referencing_versions: mut versions, .. } =
            self.scan(SCAN_MEMORY_BYTES_MAX).0.remove(0);
        let new_pack = self.new_pack(used_ranges.total_bytes() / MIB);
        let mut commands = Vec::new();
        let replacement = BlobReplacement {
            kept_ranges: used_ranges,
            new_blob: new_pack,
            fingerprint_prefixes: vec![new_pack.segment.blob.number],
        };

        while !versions.is_empty() {
            let replacements = [(source.segment.blob, replacement.clone())].into();
            let versions = plan::take_version_batch(&mut versions);
            commands
                .push(Command::MaintainPacks(PackCommand::Relocate { replacements, referencing_versions: versions }));
        }

        (new_pack, commands)
    }

    fn run_twice(&mut self, commands: &[Command]) {
        for command in commands.iter().chain(commands) {
            self.test_index.run_ok(command.clone());
        }
        assert_consistent(&self.test_index.store);
    }
}

#[test]
fn only_blobs_that_are_less_than_half_used_are_rewritten() {
    let mut fixture = Fixture::new(TestIndex::new());
    let fully_used = fixture.new_pack(16);
    fixture.put("a", fully_used, 0..16);
    fixture.put("b", fully_used, 0..16);
    assert_eq!(plan::next_account_with_manifests(&fixture.test_index.store, None).expect("in-memory read"), None);

    let half_used = fixture.new_pack(16);
    let mostly_unused = fixture.new_pack(16);
    for (key, pack, range) in [
        ("c", fully_used, 0..1),
        ("d", half_used, 0..4),
        ("e", half_used, 9..13),
        ("f", mostly_unused, 0..6),
        ("g", mostly_unused, 1..7),
    ] {
        fixture.put(key, pack, range);
    }

    let candidates = fixture.scan(SCAN_MEMORY_BYTES_MAX).0;
    assert_eq!(
        candidates.iter().map(|candidate| (candidate.source, candidate.used_ranges.total_bytes())).collect::<Vec<_>>(),
        [(mostly_unused, 7 * MIB)]
    );
}

#[test]
fn scan_that_runs_out_of_memory_continues_in_further_rounds() {
    let mut fixture = Fixture::new(TestIndex::new());
    let packs: Vec<_> = (0..100).map(|_| fixture.new_pack(16)).collect();
    // The long keys fill more than one page.
    for n in 0..300 {
        fixture.put(&format!("{n:01000}"), packs[n * 37 % 100], 1..2);
    }

    let (candidates, rounds) = fixture.scan(50 * SCAN_FIRST_VERSION_BYTES);
    assert_eq!(candidates.iter().map(|candidate| candidate.source).collect::<Vec<_>>(), packs);
    assert!(rounds > 5, "{rounds}");
    assert!(fixture.scan(SCAN_FIRST_VERSION_BYTES).0.is_empty());
}

#[test]
fn all_versions_share_the_replacement() {
    let mut fixture = Fixture::new(TestIndex::new());
    let change = BucketChange::Versioning { enabled: true };
    fixture.test_index.run_ok(Command::ChangeBucket { bucket: fixture.bucket, change });

    let old_pack = fixture.new_pack(16);
    (0..RELOCATED_VERSIONS_PER_COMMAND).for_each(|_| fixture.put("a", old_pack, 3..5));
    fixture.put("b", old_pack, 9..11);
    fixture.put("c", old_pack, 10..12);

    let (new_pack, commands) = fixture.plan_relocation();
    fixture.test_index.run_ok(delete_objects(fixture.bucket, &["b"]));
    fixture.run_twice(&commands);
    assert_eq!(
        [fixture.first_blob_and_offset("a"), fixture.first_blob_and_offset("c")],
        [(new_pack, 0), (new_pack, 3)]
    );
    assert!(!fixture.is_live(old_pack) && fixture.is_indexed(new_pack));
    assert!(fixture.scan(SCAN_MEMORY_BYTES_MAX).0.is_empty());
}

#[test]
fn outdated_plan_loses_no_bytes_and_cannot_reuse_a_released_blob() {
    let mut fixture = Fixture::new(TestIndex::new());
    let old_pack = fixture.new_pack(16);
    for key in ["before", "behind", "deleted", "same"] {
        fixture.put(key, old_pack, 3..5);
    }

    let (new_pack, commands) = fixture.plan_relocation();
    // The clock does not advance, so the new objects have the version ids of the old ones.
    fixture.put("before", old_pack, 2..4);
    fixture.put("behind", old_pack, 4..6);
    fixture.test_index.run_ok(delete_objects(fixture.bucket, &["deleted"]));
    fixture.run_twice(&commands);
    assert_eq!(
        ["before", "behind", "same"].map(|key| fixture.first_blob_and_offset(key)),
        [(old_pack, 2), (old_pack, 4), (new_pack, 0)]
    );
    fixture.put("same", old_pack, 3..5);
    assert_eq!(fixture.test_index.run_rejected(commands[0].clone()), Rejection::BlobNotShareable);
}

#[test]
fn relocation_adds_no_undo_record_and_is_marked_in_the_change_feed() {
    let mut fixture = Fixture::new(undo::with_undo_log(TestIndex::new()));
    let old_pack = fixture.new_pack(16);
    fixture.put("deleted", old_pack, 0..15);
    fixture.put("kept", old_pack, 3..5);

    let rewind_time = undo::advance_time(&mut fixture.test_index);
    fixture.test_index.run_ok(Command::Feed(FeedCommand::AddConsumer { account: account(1), consumer: "f".into() }));
    let first_sequence = feed::next_entry_number(&fixture.test_index.store, account(1))
        .expect("in-memory read")
        .expect("the account has a change feed");
    fixture.test_index.run_ok(delete_objects(fixture.bucket, &["deleted"]));

    let undo_record_count = undo::undo_log_size(&fixture.test_index, 1).records;
    let (new_pack, commands) = fixture.plan_relocation();
    fixture.run_twice(&commands);
    assert_eq!(undo::undo_log_size(&fixture.test_index, 1).records, undo_record_count);
    assert!(fixture.is_live(old_pack) && !fixture.is_indexed(old_pack));

    let Ok(FeedPage::Entries(entries)) =
        feed::read_page(&fixture.test_index.store, account(1), first_sequence, 1 << 20)
    else {
        panic!("the account has a feed consumer")
    };

    assert_eq!(entries.iter().map(|(_, entry)| entry.is_storage_maintenance).collect::<Vec<_>>(), [false, true]);
    assert_eq!(undo::run_rewind(&mut fixture.test_index, undo::whole_account_scope(rewind_time)).counts.restored, 1);
    assert_eq!(
        [fixture.first_blob_and_offset("deleted"), fixture.first_blob_and_offset("kept")],
        [(old_pack, 0), (new_pack, 0)]
    );
}

proptest::proptest! {
    #[test]
    fn byte_ranges_behave_like_a_set_of_offsets(added in proptest::collection::vec((0..60u64, 1..9u64), 0..20)) {
        let mut ranges = ByteRanges::default();
        let mut bytes = BTreeSet::new();
        for (start, len) in added {
            let new = (start..start + len).filter(|byte| bytes.insert(*byte)).count() as u64;
            proptest::prop_assert_eq!(ranges.overlaps(&(start..start + len)), new < len);
            proptest::prop_assert_eq!(ranges.add(start..start + len), new);
        }
        proptest::prop_assert!(ranges.as_slice().is_sorted_by(|range, next| range.end < next.start));
        proptest::prop_assert!(ranges.as_slice().iter().flat_map(Clone::clone).eq(bytes));
    }
}
