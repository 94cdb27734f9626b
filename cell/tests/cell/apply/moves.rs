//! Tests the index's part in moving an account between cells: the commands that a fence rejects, the data that a kept
//! copy needs, and the cleanup of a discarded copy.

use super::{
    bucket_id, create_versioned_bucket,
    encryption::{account_key, account_key_encryption, create_key_command},
    feeds::complete_bucket_digests,
};
use bulkhead_cell_index::{
    cell_key::CellKey,
    command::{Command, CommandEnvelope, CommandResponse, ObjectChange, PutObject, Rejection},
    keys, legacy,
    move_state::{self, MoveCommand, UNSERVED_EPOCH},
};
use bulkhead_cell_transfer::{digests, export, origins::ReusableBlobs, translate};
use bulkhead_index_testing::{START_TIME, TestIndex, account, consistency, create_bucket, delete_objects, put_account};
use bulkhead_model::{ClaimId, Epoch};
use bulkhead_transfer::{
    PresenceCommand,
    call::{AccountDigests, PresenceCommandParams},
};

pub(super) const FEED_CONSUMER: &str = "copy";

pub(super) fn cell_key() -> CellKey {
    CellKey::new([7; 32])
}

/// Returns the index of a cell that does not have account 1. The bucket and blob ids that it assigns differ from those
/// that a new cell assigns.
pub fn target_cell() -> TestIndex {
    let mut test_index = TestIndex::new();
    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    test_index.create_bucket("of another account", 2);
    test_index.open_new_upload_epoch();

    // Skip many blob ids, so that none of this cell's ids also occurs in the source, even if the source opens the same
    // upload epoch.
    for _ in 0..10_000 {
        test_index.new_blob_id();
    }
    test_index
}

pub(super) fn account_digests(test_index: &mut TestIndex) -> AccountDigests {
    complete_bucket_digests(test_index, 1);
    digests::compute(&test_index.store, account(1), &cell_key()).expect("the digests are complete")
}

pub(super) fn change_presence_command(command: PresenceCommand, first_feed_entry_as_owner: u64) -> Command {
    let parameters = PresenceCommandParams {
        feed_consumer: FEED_CONSUMER.into(),
        last_claim_id: ClaimId(10),
        first_feed_entry_as_owner,
    };
    Command::Move(MoveCommand::ChangePresenceV11(legacy::ChangePresence {
        account: account(1),
        presence_command: command,
        parameters,
    }))
}

/// Copies the rows of account 1 from one index to another, a page at a time. Both cells use the same encryption keys,
/// so no secret is re-encrypted.
pub(super) struct AccountCopier {
    copy_start_epoch: Epoch,
    /// The number of blobs whose data had to be copied.
    copied_blobs: usize,
}

impl AccountCopier {
    pub fn start(from: &mut TestIndex, to: &mut TestIndex, start_epoch: u64, kept_copy_epoch: Option<Epoch>) -> Self {
        to.run_ok(change_presence_command(
            PresenceCommand::Prepare { start_epoch: Epoch(start_epoch), kept_copy_epoch },
            0,
        ));
        from.run_ok(Command::Move(MoveCommand::AddFeedConsumer {
            account: account(1),
            feed_consumer: FEED_CONSUMER.into(),
        }));
        Self { copy_start_epoch: Epoch(start_epoch), copied_blobs: 0 }
    }

    /// Returns the import command for the next page, and whether that page is the last.
    pub(super) fn next_import(&mut self, from: &TestIndex, to: &mut TestIndex) -> (Command, bool) {
        let move_state = move_state::load(&to.store, account(1)).expect("in-memory read");
        let exported = export::export_page(&from.store, account(1), FEED_CONSUMER, move_state.position)
            .expect("the feed consumer is registered");
        let new_blob_ids = (0..translate::new_blob_ids_max(&exported.transfer_page)
            .expect("the exported page is valid"))
            .map(|_| to.new_blob_id())
            .collect();
        let reusable_blobs = ReusableBlobs::new(account(1), [].into());
        let translated = translate::translate_page(&to.store, exported.transfer_page, new_blob_ids, reusable_blobs)
            .expect("the exported page is valid");
        self.copied_blobs += translated.needed_blobs.len();

        let copy_start_epoch = self.copy_start_epoch;
        let step = move_state.import_step + 1;
        let page = Box::new(translated.page);
        let import = MoveCommand::Import { account: account(1), copy_start_epoch, import_step: step, page };
        (Command::Move(import), exported.is_last)
    }

    /// Imports the next page, and repeats the command to check that it is idempotent. Returns whether the page was the
    /// last.
    pub fn copy_page(&mut self, from: &TestIndex, to: &mut TestIndex) -> bool {
        let (import, is_last) = self.next_import(from, to);
        assert_eq!((to.run(import.clone()), to.run(import)), (Ok(CommandResponse::Ok), Ok(CommandResponse::Ok)));
        is_last
    }

    pub(super) fn catch_up(&mut self, from: &TestIndex, to: &mut TestIndex) {
        assert!((0..1_000).any(|_| self.copy_page(from, to)), "the copy did not catch up");
    }

    /// Performs the cutover of the move, and leaves a kept copy in the source. Assumes that the move was never aborted.
    /// Returns the number of copied blobs.
    fn cut_over(mut self, from: &mut TestIndex, to: &mut TestIndex) -> usize {
        let epoch = self.copy_start_epoch;
        from.run_ok(change_presence_command(PresenceCommand::Fence { epoch }, 0));
        self.catch_up(from, to);
        assert_eq!(account_digests(from).first_difference(&account_digests(to)), None);
        to.run_ok(change_presence_command(
            PresenceCommand::Activate { start_epoch: epoch, epoch: Epoch(epoch.0 + 1) },
            0,
        ));
        let first_feed_entry_as_owner =
            move_state::load(&to.store, account(1)).expect("in-memory read").first_served_feed_entry;
        from.run_ok(change_presence_command(PresenceCommand::KeepAsCopy { epoch }, first_feed_entry_as_owner));
        self.copied_blobs
    }
}

fn put_encrypted(test_index: &mut TestIndex, bucket_name: &str, key: &str) {
    let bucket = bucket_id(test_index, bucket_name);
    let put =
        PutObject { encryption: Some(account_key_encryption(1)), ..test_index.build_chunked_put(bucket, key, 1, 9) };
    test_index.run_ok(Command::PutObject(put));
}

/// Returns a source cell whose account has ten objects in a versioned bucket.
fn source_cell() -> TestIndex {
    let mut test_index = TestIndex::new();
    test_index.run_ok(create_key_command(1, account_key(1, "root")));
    create_versioned_bucket(&mut test_index, "one", 1);
    (0..10).for_each(|n| put_encrypted(&mut test_index, "one", &n.to_string()));
    test_index
}

#[test]
fn fenced_account_and_copy_reject_all_writes() {
    let mut source = source_cell();
    let mut target = target_cell();
    AccountCopier::start(&mut source, &mut target, 1, None).catch_up(&source, &mut target);
    source.run_ok(change_presence_command(PresenceCommand::Fence { epoch: Epoch(1) }, 0));

    let moved_error = Err(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH });
    for cell in [&mut source, &mut target] {
        let deletion = delete_objects(bucket_id(cell, "one"), &["0"]);
        for epoch in [1, 2] {
            let routed_epoch = Some((account(1), Epoch(epoch)));
            assert_eq!(
                cell.apply(&CommandEnvelope {
                    routed_account_and_epoch: routed_epoch,
                    ..CommandEnvelope::new(START_TIME, deletion.clone())
                }),
                moved_error
            );
        }

        for command in [deletion, create_bucket("two", 1, 20), put_account(1, 1)] {
            assert_eq!(cell.run(command), moved_error, "commands without a routing epoch must be rejected too");
        }
        cell.create_bucket("of a neighbour", 2);
    }

    source.run_ok(change_presence_command(PresenceCommand::Resume { epoch: Epoch(3) }, 0));
    assert!(
        matches!(
            source.run_rejected(change_presence_command(PresenceCommand::Fence { epoch: Epoch(1) }, 0)),
            Rejection::UnexpectedAccountState(_)
        ),
        "a fence for an earlier epoch must be rejected"
    );
    put_encrypted(&mut source, "one", "again");
}

#[test]
fn move_back_copies_only_newly_written_blobs() {
    let mut source = source_cell();
    let mut target = target_cell();
    assert_eq!(AccountCopier::start(&mut source, &mut target, 1, None).cut_over(&mut source, &mut target), 10);

    // Objects that become noncurrent versions or are tagged keep their blobs.
    put_encrypted(&mut target, "one", "0");
    let bucket = bucket_id(&target, "one");
    let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
    target.run_ok(Command::ChangeObject { bucket, key: "1".into(), version: None, change });
    target.run_ok(delete_objects(bucket, &["2"]));
    assert_eq!(AccountCopier::start(&mut target, &mut source, 2, Some(Epoch(1))).cut_over(&mut target, &mut source), 1);
    consistency::assert_consistent(&source.store);
}

#[test]
fn discarded_copy_leaves_no_rows_and_releases_no_bucket_name() {
    let mut source = source_cell();
    let mut target = target_cell();
    AccountCopier::start(&mut source, &mut target, 1, None).cut_over(&mut source, &mut target);
    source.run_ok(change_presence_command(PresenceCommand::Discard { start_epoch: Epoch(1) }, 0));
    (0..10).for_each(|_| drop(source.run_ok(Command::Move(MoveCommand::CleanUp))));
    consistency::assert_consistent(&source.store);

    let remaining_rows =
        [keys::objects::FAMILY, keys::versions::FAMILY, keys::outbox::FAMILY].map(|family| source.store.len(family));
    assert_eq!(remaining_rows, [0; 3]);
    assert_eq!(source.view().account_key(account(1)).expect("in-memory read"), None);

    let stale_prepare =
        change_presence_command(PresenceCommand::Prepare { start_epoch: Epoch(1), kept_copy_epoch: None }, 0);
    assert!(matches!(source.run_rejected(stale_prepare), Rejection::UnexpectedAccountState(_)));
}

#[test]
fn pre_move_claims_are_fenced_and_newer_claim_takes_name_from_copy() {
    let mut source = source_cell();
    let mut target = target_cell();
    AccountCopier::start(&mut source, &mut target, 1, None).cut_over(&mut source, &mut target);
    assert_eq!(target.run_rejected(create_bucket("two", 1, 10)), Rejection::ClaimFenced);
    target.run_ok(create_bucket("two", 1, 11));

    // The kept copy gives up a bucket name only to a newer claim, which proves that the moved account has since deleted
    // its bucket.
    assert_eq!(source.run_rejected(create_bucket("one", 2, 1)), Rejection::BucketAlreadyExists);
    source.run_ok(create_bucket("one", 2, 12));
}
