//! Tests the index's part in moving an account between cells: the commands that a fence rejects, the data that a kept
//! copy needs, and the cleanup of a discarded copy.

use super::{
    bucket_id, create_versioned_bucket,
    encryption::{account_key, account_key_encryption, create_key_command},
    feeds::digests,
};
use bulkhead_cell_admin::moves::{digests, export, origins::ReusableBlobs, translate};
use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, CommandResponse, ObjectChange, PutObject, Rejection},
    keys,
    move_state::{self, MoveCommand, UNSERVED_EPOCH},
    seal::CellKey,
    testing::{START_TIME, TestIndex, account, audit, create_bucket, delete_objects, put_account},
};
use bulkhead_model::{ClaimId, Epoch};
use bulkhead_transfer::{
    PresenceOrder,
    call::{AccountDigests, OrderParams},
};

pub(super) const FEED_CONSUMER: &str = "copy";

pub(super) fn cell_key() -> CellKey {
    CellKey::new([7; 32])
}

/// Returns a cell without account 1, whose bucket and blob ids differ from those of a new cell.
pub fn target_cell() -> TestIndex {
    let mut test_index = TestIndex::new();
    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    test_index.create_bucket("of another account", 2);
    test_index.open_new_epoch();

    // Skip many blob ids, so that none of this cell's ids also occurs in the source, even if the source opens the same
    // epoch.
    for _ in 0..10_000 {
        test_index.new_blob_id();
    }
    test_index
}

pub(super) fn account_digests(test_index: &mut TestIndex) -> AccountDigests {
    digests(test_index, 1);
    digests::compute(&test_index.store, account(1), &cell_key()).expect("the digests are complete")
}

pub(super) fn order_command(order_command: PresenceOrder, served_from: u64) -> Command {
    let parameters = OrderParams {
        feed_consumer: FEED_CONSUMER.into(),
        last_claim_id: ClaimId(10),
        first_served_entry: served_from,
    };
    Command::Move(MoveCommand::ChangePresence { account: account(1), order: order_command, parameters })
}

/// Copies the pages of account 1 from one index to another. Both use the same keys, so no secret is re-encrypted.
pub(super) struct AccountCopier {
    first_epoch: Epoch,
    /// The number of blobs whose data had to be copied.
    copied_blobs: usize,
    /// Whether the copy may reuse blobs that the target already has. `false` simulates a target that still uses format
    /// 13.
    pub may_reuse_blobs: bool,
}

impl AccountCopier {
    pub fn start(from: &mut TestIndex, to: &mut TestIndex, epoch: u64, kept_epoch: Option<Epoch>) -> Self {
        to.run_ok(order_command(PresenceOrder::Prepare { start_epoch: Epoch(epoch), kept_copy: kept_epoch }, 0));
        from.run_ok(Command::Move(MoveCommand::AddFeedConsumer {
            account: account(1),
            feed_consumer: FEED_CONSUMER.into(),
        }));
        Self { first_epoch: Epoch(epoch), copied_blobs: 0, may_reuse_blobs: true }
    }

    /// Returns the import command for the next page, and whether that page is the last.
    pub(super) fn next_import(&mut self, from: &TestIndex, to: &mut TestIndex) -> (Command, bool) {
        let move_state = move_state::load(&to.store, account(1)).expect("in-memory read");
        let exported = export::export_page(&from.store, account(1), FEED_CONSUMER, move_state.position)
            .expect("the feed consumer is registered");
        let new_blobs = (0..translate::new_blob_ids_max(&exported.transfer_page).expect("the exported page is valid"))
            .map(|_| to.new_blob_id())
            .collect();
        let reusable = self.may_reuse_blobs.then(|| ReusableBlobs::new(account(1), [].into()));
        let translated = translate::translate_page(&to.store, exported.transfer_page, new_blobs, reusable)
            .expect("the exported page is valid");
        self.copied_blobs += translated.needed_blobs.len();

        let first_epoch = self.first_epoch;
        let step = move_state.import_step + 1;
        let page = Box::new(translated.page);
        let import = if self.may_reuse_blobs {
            MoveCommand::ImportShared { account: account(1), first_epoch, import_step: step, page }
        } else {
            MoveCommand::Import { account: account(1), first_epoch, import_step: step, page }
        };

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

    /// Completes a move that was never aborted. Returns the number of copied blobs.
    fn finish(mut self, from: &mut TestIndex, to: &mut TestIndex) -> usize {
        let epoch = self.first_epoch;
        from.run_ok(order_command(PresenceOrder::Fence { epoch }, 0));
        self.catch_up(from, to);
        assert_eq!(account_digests(from).first_difference(&account_digests(to)), None);
        to.run_ok(order_command(PresenceOrder::Activate { start_epoch: epoch, epoch: Epoch(epoch.0 + 1) }, 0));
        let served_from = move_state::load(&to.store, account(1)).expect("in-memory read").first_served_feed_entry;
        from.run_ok(order_command(PresenceOrder::Keep { epoch }, served_from));
        self.copied_blobs
    }
}

fn put(test_index: &mut TestIndex, name: &str, key: &str) {
    let bucket = bucket_id(test_index, name);
    let put =
        PutObject { encryption: Some(account_key_encryption(1)), ..test_index.build_large_put(bucket, key, 1, 9) };
    test_index.run_ok(Command::PutObject(put));
}

/// Returns a source cell whose account has ten objects in a versioned bucket.
fn source_cell() -> TestIndex {
    let mut test_index = TestIndex::new();
    test_index.run_ok(create_key_command(1, account_key(1, "root")));
    create_versioned_bucket(&mut test_index, "one", 1);
    (0..10).for_each(|n| put(&mut test_index, "one", &n.to_string()));
    test_index
}

#[test]
fn fenced_account_and_copy_reject_all_writes() {
    let mut test_index = source_cell();
    let mut destination = target_cell();
    AccountCopier::start(&mut test_index, &mut destination, 1, None).catch_up(&test_index, &mut destination);
    test_index.run_ok(order_command(PresenceOrder::Fence { epoch: Epoch(1) }, 0));

    let moved_error = Err(Rejection::AccountMoved { current: UNSERVED_EPOCH });
    for cell in [&mut test_index, &mut destination] {
        let deletion = delete_objects(bucket_id(cell, "one"), &["0"]);
        for epoch in [1, 2] {
            let routed_epoch = Some((account(1), Epoch(epoch)));
            assert_eq!(
                cell.apply(&CommandEnvelope {
                    proposed_at: START_TIME,
                    request_id: None,
                    routed_epoch,
                    request_details: None,
                    command: deletion.clone()
                }),
                moved_error
            );
        }

        for command in [deletion, create_bucket("two", 1, 20), put_account(1, 1)] {
            assert_eq!(cell.run(command), moved_error, "commands without a routing epoch must be rejected too");
        }
        cell.create_bucket("of a neighbour", 2);
    }

    test_index.run_ok(order_command(PresenceOrder::Resume { epoch: Epoch(3) }, 0));
    assert!(
        matches!(
            test_index.run_rejected(order_command(PresenceOrder::Fence { epoch: Epoch(1) }, 0)),
            Rejection::UnexpectedPresence(_)
        ),
        "a fence for an earlier epoch must be rejected"
    );
    put(&mut test_index, "one", "again");
}

#[test]
fn move_back_copies_only_newly_written_blobs() {
    let mut test_index = source_cell();
    let mut destination = target_cell();
    assert_eq!(
        AccountCopier::start(&mut test_index, &mut destination, 1, None).finish(&mut test_index, &mut destination),
        10
    );

    // Objects that become noncurrent versions or are tagged keep their blobs.
    put(&mut destination, "one", "0");
    let bucket = bucket_id(&destination, "one");
    let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
    destination.run_ok(Command::ChangeObject { bucket, key: "1".into(), version: None, change });
    destination.run_ok(delete_objects(bucket, &["2"]));
    assert_eq!(
        AccountCopier::start(&mut destination, &mut test_index, 2, Some(Epoch(1)))
            .finish(&mut destination, &mut test_index),
        1
    );
    audit::assert_consistent(&test_index.store);
}

#[test]
fn discarded_copy_leaves_no_rows_and_releases_no_bucket_name() {
    let mut test_index = source_cell();
    let mut destination = target_cell();
    AccountCopier::start(&mut test_index, &mut destination, 1, None).finish(&mut test_index, &mut destination);
    test_index.run_ok(order_command(PresenceOrder::Discard { start_epoch: Epoch(1) }, 0));
    (0..10).for_each(|_| drop(test_index.run_ok(Command::Move(MoveCommand::Sweep))));
    audit::assert_consistent(&test_index.store);

    let remaining_rows = [keys::objects::FAMILY, keys::versions::FAMILY, keys::outbox::FAMILY]
        .map(|family| test_index.store.len(family));
    assert_eq!(remaining_rows, [0; 3]);
    assert_eq!(test_index.view().account_key(account(1)).expect("in-memory read"), None);

    let stale_order = order_command(PresenceOrder::Prepare { start_epoch: Epoch(1), kept_copy: None }, 0);
    assert!(matches!(test_index.run_rejected(stale_order), Rejection::UnexpectedPresence(_)));
}

#[test]
fn pre_move_claims_are_fenced_and_newer_claim_takes_name_from_copy() {
    let mut test_index = source_cell();
    let mut destination = target_cell();
    AccountCopier::start(&mut test_index, &mut destination, 1, None).finish(&mut test_index, &mut destination);
    assert_eq!(destination.run_rejected(create_bucket("two", 1, 10)), Rejection::ClaimFenced);
    destination.run_ok(create_bucket("two", 1, 11));

    // The kept copy gives up a bucket name only to a newer claim, which proves that the moved account has since deleted
    // its bucket.
    assert_eq!(test_index.run_rejected(create_bucket("one", 2, 1)), Rejection::BucketAlreadyExists);
    test_index.run_ok(create_bucket("one", 2, 12));
}
