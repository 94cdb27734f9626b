//! Tests how the index applies commands, using an in-memory store: the behaviour of each feature, and properties of
//! random sequences of commands.

mod accounts;
mod bucket_histories;
mod bucket_imports;
mod bucket_options;
mod bucket_quotas;
mod buckets;
mod chunk_owners;
mod clock_jumps;
mod dates;
mod encryption;
mod erasure_coding;
mod events;
mod feeds;
mod imports;
mod metering;
mod moves;
mod named_keys;
mod objects;
mod queues;
mod random_histories;
mod recorded_outcomes;
mod replica_locks;
mod replicas;
mod restrictions;
mod rewinds;
mod sharing;
mod standbys;
mod tombstones;
mod transitions;
mod undo;
mod undo_transfer;
mod unsent;
mod upload_epochs;
mod uploads;
mod versions;
mod versions_model;

use bulkhead_cell_index::{
    command::{Command, CommandResponse},
    identity::AccountConfigChange,
    move_state::MoveCommand,
    record::BucketId,
    undo::UndoCommand,
};
use bulkhead_index_testing::{
    TestIndex, account, consistency::assert_consistent, create_object_lock_bucket, create_versioned_bucket,
    undo::with_undo_log,
};
use bulkhead_model::Timestamp;

/// Returns an index in which account 1 has one bucket.
fn index_with_bucket(name: &str) -> (TestIndex, BucketId) {
    let mut test_index = TestIndex::new();
    let bucket = test_index.create_bucket(name, 1);
    (test_index, bucket)
}

fn index_with_undo_log_and_bucket(name: &str) -> (TestIndex, BucketId) {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = test_index.create_bucket(name, 1);
    (test_index, bucket)
}

fn change_account_config(test_index: &mut TestIndex, changes: Vec<AccountConfigChange>) {
    let revision = test_index.view().account_config_revision(account(1)).expect("in-memory read");
    test_index.run_ok(Command::ChangeAccountConfig { account: account(1), revision, changes });
}

fn add_permanent_feed_consumer(name: &str) -> Command {
    Command::Move(MoveCommand::AddPermanentFeedConsumer { account: account(1), feed_consumer: name.into() })
}

fn expire_undo_records_early(up_to: Timestamp) -> Command {
    Command::Undo(UndoCommand::ExpireRecords { account: account(1), up_to, is_before_retention_ends: true })
}

fn bucket_id(test_index: &TestIndex, name: &str) -> BucketId {
    test_index.view().bucket(name).expect("in-memory read").expect("it exists").id
}

/// Stores an object whose body is inline.
fn put_inline(test_index: &mut TestIndex, bucket: BucketId, key: &str, etag_byte: u8, len: u64) -> CommandResponse {
    let put = test_index.build_inline_put(bucket, key, etag_byte, len);
    test_index.run_ok(Command::PutObject(put))
}

/// Stores an object whose body is in chunks.
fn put_chunked(test_index: &mut TestIndex, bucket: BucketId, key: &str, etag_byte: u8, len: u64) -> CommandResponse {
    let put = test_index.build_chunked_put(bucket, key, etag_byte, len);
    test_index.run_ok(Command::PutObject(put))
}

/// Removes the rows of deleted buckets, as the background job does after a move, and then checks that the store is
/// consistent.
fn clean_up_deleted_buckets(test_index: &mut TestIndex) {
    (0..10).for_each(|_| drop(test_index.run_ok(Command::Move(MoveCommand::CleanUp))));
    assert_consistent(&test_index.store);
}
