//! Tests that an account's undo log is transferred with the account when it moves to another cell.

use super::{
    bucket_histories::erase_command,
    bucket_id, clean_up_deleted_buckets,
    encryption::{account_key, account_key_encryption, create_key_command},
    expire_undo_records_early,
    imports::{apply_config_or_tag_change, encrypt_some_writes},
    moves::{AccountCopier, change_presence_command, target_cell},
    random_histories::{ReferenceModel, step_strategy},
};
use bulkhead_cell_index::{
    account_scan,
    apply::{IndexStateMachine, ref_counts},
    command::{BucketChange, Command, ObjectChange, PutObject, Rejection},
    format, keys, move_state,
    point_in_time::{ComparisonCursor, PointInTimeBucket},
    record::{BlobId, Layout, Object},
    rewind,
    undo::{self, UndoCommand, UndoSize, transfer::UndoLogTransfer},
};
use bulkhead_cell_transfer::{
    origins::ReusableBlobs,
    undo::{export, translate, undo_transfer_command},
};
use bulkhead_index_testing::{
    MIB, START_TIME, TestIndex, account, create_bucket, delete_bucket, delete_objects,
    undo::{
        DAY, advance_time, expire_due_undo_records, finish_rewind_with_taken_names, start_rewind, undo_log_size,
        whole_account_scope, with_undo_log,
    },
};
use bulkhead_model::{Epoch, Timestamp, blueprint::Capacity};
use bulkhead_transfer::PresenceCommand;
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Simulates a move of account 1 by performing the steps of the control plane and of both cells.
struct TestMove<'w> {
    from: &'w mut TestIndex,
    to: &'w mut TestIndex,
    epoch: Epoch,
    row_copier: AccountCopier,
    /// The number of undo records sent, and the number of blobs copied for them.
    sent_record_and_blob_counts: (usize, usize),
}

impl<'w> TestMove<'w> {
    /// Copies the account's rows. Every move after the first starts from the copy that the previous move left behind.
    fn start(from: &'w mut TestIndex, to: &'w mut TestIndex, epoch: u64) -> Self {
        advance_time(from);
        to.time = to.time.max(from.time);
        let mut row_copier = AccountCopier::start(from, to, epoch, (epoch > 1).then(|| Epoch(epoch - 1)));
        row_copier.catch_up(from, to);
        Self { from, to, epoch: Epoch(epoch), row_copier, sent_record_and_blob_counts: (0, 0) }
    }

    /// Returns the next command that transfers the undo log to the destination, and whether it imports the last page.
    /// Returns `None` if the destination has all undo records.
    fn next_undo_transfer_command(&mut self) -> Option<(Command, bool)> {
        let log_position = keys::undo::log_position(account(1)).get(&self.to.store).expect("in-memory read");
        let exported =
            export::export_page(&self.from.store, account(1), log_position).expect("the source has the account");
        if exported.must_advance_time {
            self.from.run_ok(undo_transfer_command(account(1), UndoLogTransfer::AdvanceTime));
            return self.next_undo_transfer_command();
        }

        let transfer_page = exported.transfer_page?;
        self.to.time = self.to.time.max(transfer_page.page.source_time);
        if let Some(clear_log) =
            translate::build_clear_log_command(&self.to.store, (account(1), self.epoch), &transfer_page)
                .expect("the destination has a copy of the account")
        {
            return Some((undo_transfer_command(account(1), clear_log), false));
        }

        self.sent_record_and_blob_counts.0 += transfer_page.page.records.len();
        let new_blobs = (0..translate::new_blob_ids_max(&transfer_page.page).expect("the exported page is valid"))
            .map(|_| self.to.new_blob_id())
            .collect();
        let reusable_blobs = ReusableBlobs::new(account(1), [].into());
        let (page, missing_blobs) =
            translate::translate_page(&self.to.store, transfer_page.page, new_blobs, reusable_blobs)
                .expect("the exported page is valid");
        self.sent_record_and_blob_counts.1 += missing_blobs.len();
        Some((
            undo_transfer_command(account(1), UndoLogTransfer::Import { copy_epoch: self.epoch, page: Box::new(page) }),
            exported.is_last,
        ))
    }

    /// Copies all undo records. Every command is applied twice, to simulate a retry.
    fn copy_undo_records(&mut self) {
        for _ in 0..1_000 {
            let Some((command, is_last)) = self.next_undo_transfer_command() else { return };
            self.to.run_ok(command.clone());
            self.to.run_ok(command);
            if is_last {
                return;
            }
        }

        panic!("the transfer of the undo log does not finish");
    }

    fn catch_up(&mut self) {
        self.copy_undo_records();
        self.to.time = self.to.time.max(self.from.view().last_command_time().expect("in-memory read"));
        self.row_copier.catch_up(self.from, self.to);
    }

    fn fence(&mut self) {
        self.from.run_ok(change_presence_command(PresenceCommand::Fence { epoch: self.epoch }, 0));
    }

    fn activate(&mut self, epoch: u64) {
        self.to.run_ok(change_presence_command(
            PresenceCommand::Activate { start_epoch: self.epoch, epoch: Epoch(epoch) },
            0,
        ));
    }

    fn finish(mut self) -> (usize, usize) {
        self.fence();
        self.catch_up();
        let log_position =
            keys::undo::log_position(account(1)).get(&self.to.store).expect("in-memory read").expect("it has a log");
        self.activate(self.epoch.0 + 1);
        self.from.run_ok(undo_transfer_command(account(1), UndoLogTransfer::StorePosition(log_position)));

        let first_served_feed_entry =
            move_state::load(&self.to.store, account(1)).expect("in-memory read").first_served_feed_entry;
        self.from.run_ok(change_presence_command(
            PresenceCommand::KeepAsCopy { epoch: self.epoch },
            first_served_feed_entry,
        ));
        advance_time(self.to);
        self.sent_record_and_blob_counts
    }
}

/// Returns a source cell with an account key, and a destination cell in which undo logs are enabled a day later.
fn source_and_destination() -> (TestIndex, TestIndex) {
    let mut source = with_undo_log(TestIndex::new());
    let mut destination = target_cell();
    source.run_ok(create_key_command(1, account_key(1, "root")));
    destination.time = START_TIME.plus(DAY);
    (source, with_undo_log(destination))
}

fn earliest_rewind_time(test_index: &TestIndex) -> Timestamp {
    undo::window(&test_index.store, account(1)).expect("in-memory read").expect("it has a log").complete_since
}

/// A form of an object that can be compared between cells: the object without its blob ids, the ids that its blobs had
/// when they were first written (decryption needs them), and its inline body.
type PortableObject = (Object, Vec<BlobId>, Option<Bytes>);

/// Returns account 1's objects as they were at `time`, by bucket and key.
fn objects_at(test_index: &TestIndex, time: Timestamp) -> BTreeMap<(String, String), PortableObject> {
    assert_eq!(
        undo::past_read_rejection_reason(&test_index.store, account(1), time, test_index.time).expect("in-memory read"),
        None
    );
    let mut objects = BTreeMap::new();
    let mut start_name = String::new();
    while let Some(name) = rewind::next_bucket(&test_index.store, account(1), &start_name).expect("in-memory read") {
        let [_, current_bucket] =
            rewind::past_and_current_bucket(&test_index.store, account(1), &name, time).expect("in-memory read");
        let bucket = PointInTimeBucket {
            account: account(1),
            name: name.clone(),
            id: current_bucket.map(|current_bucket| current_bucket.id),
            as_of: time,
        };

        let mut comparison_cursor = ComparisonCursor::new(&test_index.store, &bucket);
        comparison_cursor.seek(b"").expect("in-memory read");
        while let Some(comparison) = comparison_cursor.next_comparison().expect("in-memory read") {
            let Some(past_bytes) = comparison.past_value else { continue };
            let mut object: Object = format::decode(&past_bytes).expect("the stored object can be decoded");
            let blobs = ref_counts::blob_refs(&std::mem::replace(&mut object.layout, Layout::Segments(Vec::new())));
            let body = blobs.iter().find(|(_, segment)| segment.is_none());
            let body = body.map(|(blob, _)| test_index.view().inline_body(*blob).expect("it is referenced"));
            let origin_blob_ids = object
                .encryption
                .take()
                .map(|encryption| blobs.iter().map(|(blob, _)| encryption.origin_blob_id(*blob)).collect());
            objects.insert((name.clone(), comparison.key), (object, origin_blob_ids.unwrap_or_default(), body));
        }

        start_name = format!("{name}\0");
    }

    objects
}

fn put(test_index: &mut TestIndex, key: &str, etag_byte: u8) {
    let bucket = bucket_id(test_index, "b");
    let put = PutObject {
        encryption: Some(account_key_encryption(1)),
        ..test_index.build_chunked_put(bucket, key, etag_byte, MIB)
    };
    test_index.run_ok(Command::PutObject(put));
}

/// Rewinds account 1 in `cell`. Bucket names are unique in a fleet, so names that other accounts own in `source` are
/// treated as taken.
fn rewind_after_move(cell: &mut TestIndex, source: &TestIndex, time: Timestamp) -> rewind::Rewind {
    start_rewind(cell, whole_account_scope(time)).expect("within the window");
    finish_rewind_with_taken_names(cell, |name| {
        source.view().bucket(name).expect("in-memory read").is_some_and(|bucket| bucket.owner != account(1))
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn undo_log_survives_move_and_move_back_and_blobs_are_freed(
        steps in prop::collection::vec((step_strategy(), prop::option::of((0..2_usize, 0..4_usize, 0..6_u8)), 0..4_u8), 1..60),
        rewind_index in any::<prop::sample::Index>(),
    ) {
        let (mut source, mut destination) = source_and_destination();
        let mut model = ReferenceModel::default();
        let mut account_move = TestMove::start(&mut source, &mut destination, 1);
        let mut rewind_points = vec![START_TIME];
        for (step, extra_change, move_action) in &steps {
            let (mut command, _) = model.next_command(account_move.from, step);
            encrypt_some_writes(&mut command);
            let outcome = account_move.from.run(command);
            model.record_ids(account_move.from, step, &outcome);
            extra_change.iter().for_each(|change| apply_config_or_tag_change(account_move.from, *change));
            match move_action {
                0 => {}
                1 => account_move.catch_up(),
                _ => rewind_points.push(advance_time(account_move.from)),
            }
        }
        let objects_at_rewind_points = |test_index: &TestIndex| rewind_points.iter().map(|time| objects_at(test_index, *time)).collect::<Vec<_>>();
        let expected = objects_at_rewind_points(account_move.from);
        account_move.finish();
        expire_due_undo_records(&mut destination, None);
        prop_assert_eq!(&objects_at_rewind_points(&destination), &expected);
        rewind_after_move(&mut destination, &source, *rewind_index.get(&rewind_points));
        expire_due_undo_records(&mut source, None);
        TestMove::start(&mut destination, &mut source, 2).finish();
        prop_assert_eq!(&objects_at_rewind_points(&source), &expected);
        destination.run_ok(change_presence_command(PresenceCommand::Discard { start_epoch: Epoch(2) }, 0));
        for cell in [&mut source, &mut destination] {
            clean_up_deleted_buckets(cell);
            cell.time = cell.time.plus(8 * DAY);
            expire_due_undo_records(cell, None);
            clean_up_deleted_buckets(cell);
            prop_assert_eq!(undo_log_size(cell, 1), UndoSize::default());
        }
    }
}

#[test]
fn undo_records_share_blobs_and_move_back_sends_only_new_ones() {
    let (mut source, mut destination) = source_and_destination();
    let bucket = source.create_bucket("b", 1);
    for (key, etag_byte) in [("overwritten", 1), ("versioned", 2)] {
        put(&mut source, key, etag_byte);
    }

    for n in 0..600 {
        advance_time(&mut source);
        let change = ObjectChange::Tags(vec![("n".into(), n.to_string())]);
        source.run_ok(Command::ChangeObject { bucket, key: "overwritten".into(), version: None, change });
    }

    let rewind_point = advance_time(&mut source);
    put(&mut source, "overwritten", 3);
    source.run_ok(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    put(&mut source, "versioned", 4);

    let expected = objects_at(&source, rewind_point);
    assert_eq!(TestMove::start(&mut source, &mut destination, 1).finish(), (603, 1));
    assert_eq!(undo_log_size(&destination, 1).bytes, MIB);
    put(&mut destination, "versioned", 5);
    expire_due_undo_records(&mut source, None);
    assert_eq!(TestMove::start(&mut destination, &mut source, 2).finish(), (1, 0));
    assert_eq!(objects_at(&source, rewind_point), expected);
    clean_up_deleted_buckets(&mut source);
    clean_up_deleted_buckets(&mut destination);
}

/// Returns a source in which an object has been overwritten, a destination, and a time before the overwrite.
fn cells_with_overwrite() -> (TestIndex, TestIndex, Timestamp) {
    let (mut source, destination) = source_and_destination();
    source.create_bucket("b", 1);
    put(&mut source, "k", 1);
    let rewind_point = advance_time(&mut source);
    put(&mut source, "k", 2);
    (source, destination, rewind_point)
}

#[test]
fn deleted_bucket_keeps_undo_records_when_its_name_is_taken() {
    let (mut source, mut destination, rewind_point) = cells_with_overwrite();
    let expected = objects_at(&source, rewind_point);
    let bucket = bucket_id(&source, "b");
    source.run_ok(delete_objects(bucket, &["k"]));
    source.run_ok(delete_bucket(bucket, "b"));
    source.run_ok(create_bucket("b", 2, 500));

    let other_bucket = bucket_id(&source, "b");
    TestMove::start(&mut source, &mut destination, 1).finish();
    let rewind_result = rewind_after_move(&mut destination, &source, rewind_point);
    TestMove::start(&mut destination, &mut source, 2).finish();
    assert_eq!(rewind_result.counts.failed, 1);
    assert_eq!(bucket_id(&source, "b"), other_bucket);
    assert_eq!(objects_at(&source, rewind_point), expected);
}

#[test]
fn copy_activated_without_complete_undo_log_cannot_rewind() {
    let failover_setups: [fn(&mut TestMove<'_>) -> u64; 3] = [
        |account_move| {
            account_move.catch_up();
            2
        },
        |account_move| {
            put(account_move.from, "k", 3);
            account_move.fence();
            account_move.copy_undo_records();
            2
        },
        |account_move| {
            account_move.fence();
            account_move.catch_up();
            account_move.from.run_ok(change_presence_command(PresenceCommand::Resume { epoch: Epoch(3) }, 0));
            4
        },
    ];

    for prepare_failover in failover_setups {
        let (mut source, mut destination, _) = cells_with_overwrite();
        let mut account_move = TestMove::start(&mut source, &mut destination, 1);
        let activation_epoch = prepare_failover(&mut account_move);
        account_move.activate(activation_epoch);
        assert_eq!(earliest_rewind_time(&destination), destination.view().last_command_time().expect("in-memory read"));
        destination.time = destination.time.plus(DAY);
        expire_due_undo_records(&mut destination, None);
        assert_eq!(undo_log_size(&destination, 1), UndoSize::default());
    }
}

#[test]
fn trimmed_or_discarded_log_is_copied_again_in_full() {
    for is_discarded in [false, true] {
        let (mut source, mut destination, rewind_point) = cells_with_overwrite();
        let expected = objects_at(&source, rewind_point);
        TestMove::start(&mut source, &mut destination, 1).finish();
        if is_discarded {
            source.run_ok(change_presence_command(PresenceCommand::Discard { start_epoch: Epoch(1) }, 0));
        } else {
            expire_due_undo_records(&mut source, Some(UndoSize::default()));
        }

        TestMove::start(&mut destination, &mut source, 2).finish();
        assert_eq!(objects_at(&source, rewind_point), expected);
        clean_up_deleted_buckets(&mut source);
    }
}

#[test]
fn stale_page_from_before_trim_does_not_clear_copied_undo_log() {
    let (mut source, mut destination, _) = cells_with_overwrite();
    let mut account_move = TestMove::start(&mut source, &mut destination, 1);
    let stale_page = export::export_page(&account_move.from.store, account(1), None)
        .expect("the source serves the account")
        .transfer_page
        .expect("a first page");

    let trim_up_to = advance_time(account_move.from);
    account_move.from.run_ok(expire_undo_records_early(trim_up_to));
    put(account_move.from, "k", 3);
    account_move.fence();
    account_move.catch_up();
    assert_eq!(undo_log_size(&destination, 1).records, 1);
    assert!(
        translate::build_clear_log_command(&destination.store, (account(1), Epoch(1)), &stale_page)
            .expect("the destination has a copy of the account")
            .is_none()
    );
}

#[test]
fn page_whose_shared_blob_was_released_is_not_imported() {
    let (mut source, mut destination, _) = cells_with_overwrite();
    let mut account_move = TestMove::start(&mut source, &mut destination, 1);
    let rewind_point = advance_time(account_move.from);
    put(account_move.from, "k", 3);
    advance_time(account_move.from);
    account_move.fence();

    let (stale_import, _) = account_move.next_undo_transfer_command().expect("there are records");
    account_move.row_copier.catch_up(account_move.from, account_move.to);
    account_move.to.run_ok(stale_import);
    assert_eq!(undo_log_size(account_move.to, 1), UndoSize::default());
    account_move.finish();
    assert_eq!(objects_at(&destination, rewind_point), objects_at(&source, rewind_point));
    clean_up_deleted_buckets(&mut destination);
}

#[test]
fn cell_with_shorter_retention_or_no_space_rejects_undo_log() {
    let (mut source, mut destination, _) = cells_with_overwrite();
    destination.state_machine = IndexStateMachine::new(Capacity::storage_only(MIB, 1_000, 100));
    let mut account_move = TestMove::start(&mut source, &mut destination, 1);
    account_move.fence();
    let (import, _) = account_move.next_undo_transfer_command().expect("there are records");
    assert!(matches!(destination.run_rejected(import), Rejection::CellFull { .. }));
    assert_eq!(account_scan::buckets(&destination.store, account(1)).expect("in-memory read").len(), 1);

    destination.run_ok(Command::Undo(UndoCommand::SetDefaultDays { days: 1, settings_version: 2 }));
    let transfer_page = export::export_page(&source.store, account(1), None)
        .expect("a fenced source can export its undo log")
        .transfer_page
        .expect("there are records");
    let error = translate::build_clear_log_command(&destination.store, (account(1), Epoch(1)), &transfer_page)
        .expect_err("the destination would keep the undo log for 6 days less");
    assert!(error.to_string().contains("1-day undo log retention is shorter than the source's 7-day"), "{error}");
}

#[test]
fn erased_records_are_deleted_from_every_copy_of_the_log() {
    let (mut first, mut second) = source_and_destination();
    first.create_bucket("b", 1);
    for key in ["during", "after"] {
        put(&mut first, key, 1);
    }
    let before = advance_time(&mut first);
    for key in ["during", "after"] {
        put(&mut first, key, 2);
    }

    // The target already has the record when it is erased.
    let mut first_move = TestMove::start(&mut first, &mut second, 1);
    first_move.copy_undo_records();
    first_move.from.run_ok(erase_command("during", false));
    first_move.finish();
    expire_due_undo_records(&mut second, None);
    assert_eq!(undo_log_size(&second, 1).bytes, MIB);

    // The first cell has kept its log for a move back.
    second.run_ok(erase_command("after", false));
    assert_eq!(undo_log_size(&first, 1).bytes, MIB);
    TestMove::start(&mut second, &mut first, 2).finish();
    expire_due_undo_records(&mut first, None);
    assert_eq!(undo_log_size(&first, 1).bytes, 0);

    let counts = rewind_after_move(&mut first, &second, before).counts;
    assert_eq!((counts.restored, counts.deleted, counts.failed), (0, 0, 2));
    clean_up_deleted_buckets(&mut first);
}
