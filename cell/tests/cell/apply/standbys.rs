//! Tests standbys, which are continuously updated copies of an account. A lagging copy is consistent after every page
//! of changes that it imports. The source keeps its change feed no matter how long the copy is inactive, and can list
//! the writes that the copy is missing.

use super::{
    add_permanent_feed_consumer, create_versioned_bucket,
    moves::{AccountCopier, FEED_CONSUMER, account_digests, change_presence_command, target_cell},
    put_inline,
};
use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, ObjectChange},
    feed, legacy,
    move_state::{self, MoveCommand},
    record::BucketId,
    version::{ClientVersionId, VersionId},
    version_lookup::{self, StoredVersion},
};
use bulkhead_cell_limits::feeds::FEED_CONSUMER_IDLE_TIMEOUT;
use bulkhead_cell_transfer::standby::unsent_changes;
use bulkhead_index_testing::{START_TIME, TestIndex, account, consistency, delete_objects};
use bulkhead_model::Epoch;
use bulkhead_transfer::{AccountPresence, PresenceCommand};

fn put(test_index: &mut TestIndex, bucket: BucketId, key: &str) -> VersionId {
    put_inline(test_index, bucket, key, 1, 5).split_version().1.expect("the bucket has versions")
}

#[test]
fn lagging_copy_never_loses_a_version() {
    let mut source = TestIndex::new();
    let mut destination = target_cell();
    let bucket = create_versioned_bucket(&mut source, "one", 1);
    let keys: Vec<_> = (0..700).map(|n| format!("k{n}")).collect();
    let first_versions: Vec<_> = keys.iter().map(|key| put(&mut source, bucket, key)).collect();
    let mut copier = AccountCopier::start(&mut source, &mut destination, 1, None);
    copier.catch_up(&source, &mut destination);

    // Tag every object, so that the change feed has an early entry for each key, long before the entries that replace
    // its current version. A few commands then add delete markers for all of the objects.
    for key in &keys {
        let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
        source.run_ok(Command::ChangeObject { bucket, key: key.clone(), version: None, change });
    }

    keys.iter().step_by(2).for_each(|key| _ = put(&mut source, bucket, key));
    for batch in keys.chunks(250) {
        source.run_ok(delete_objects(bucket, &batch.iter().map(String::as_str).collect::<Vec<_>>()));
    }

    let copy_bucket = destination.view().bucket("one").expect("in-memory read").expect("copied").id;
    let mut pages = 0;
    while !copier.copy_page(&source, &mut destination) {
        pages += 1;
        consistency::assert_consistent(&destination.store);
        for (key, version) in keys.iter().zip(&first_versions) {
            let stored_version =
                version_lookup::find_version(&destination.store, copy_bucket, key, ClientVersionId::Id(*version))
                    .expect("in-memory read");
            let is_noncurrent = version_lookup::find_noncurrent(&destination.store, copy_bucket, key, *version)
                .expect("in-memory read")
                .is_some();
            assert!(
                matches!(
                    (&stored_version, is_noncurrent),
                    (Some(StoredVersion::Current(_)), false) | (Some(StoredVersion::Noncurrent(_)), _)
                ),
                "{key} after page {pages}: {stored_version:?}"
            );
        }
    }

    assert!(pages > 4, "{pages} pages");
    assert_eq!(account_digests(&mut source).first_difference(&account_digests(&mut destination)), None);
}

#[test]
fn unsent_writes_are_listed_after_days_of_downtime() {
    let mut source = TestIndex::new();
    let mut destination = target_cell();
    let bucket = create_versioned_bucket(&mut source, "one", 1);
    source.run_ok(add_permanent_feed_consumer(FEED_CONSUMER));

    let mut copier = AccountCopier::start(&mut source, &mut destination, 1, None);
    put(&mut source, bucket, "sent");
    copier.catch_up(&source, &mut destination);
    put(&mut source, bucket, "new");
    source.run_ok(delete_objects(bucket, &["sent"]));

    let time = START_TIME.plus(FEED_CONSUMER_IDLE_TIMEOUT * 3);
    let command = Command::Tick { previous_tick: 0 };
    source.apply(&CommandEnvelope::new(time, command)).expect("a tick");
    source.run_ok(change_presence_command(PresenceCommand::Fence { epoch: Epoch(1) }, 0));

    let feed_position = move_state::load(&destination.store, account(1)).expect("in-memory read").position;
    let changes = unsent_changes(&source.store, account(1), feed_position).expect("the feed has the entries").changes;
    let changes: Vec<_> = changes.iter().map(|change| (change.description.as_str(), change.name.as_deref())).collect();
    assert_eq!(changes, [("object written", Some("new")), ("object deleted", Some("sent"))]);
}

#[test]
fn deleted_copy_can_be_recreated_and_stale_delete_is_ignored() {
    let mut source = TestIndex::new();
    let mut destination = target_cell();
    let bucket = create_versioned_bucket(&mut source, "one", 1);
    put(&mut source, bucket, "k");

    let delete_copy = |expected_import_step| {
        Command::Move(MoveCommand::DeleteCopyV13(legacy::DeleteCopy { account: account(1), expected_import_step }))
    };
    let presence =
        |test_index: &TestIndex| move_state::load(&test_index.store, account(1)).expect("in-memory read").presence;
    source.run_ok(delete_copy(0));
    assert_eq!(presence(&source), AccountPresence::Serving { epoch: Epoch(1) });
    AccountCopier::start(&mut source, &mut destination, 1, None).catch_up(&source, &mut destination);
    destination.run_ok(delete_copy(0));
    assert_eq!(presence(&destination), AccountPresence::Copy { start_epoch: Epoch(1) });
    destination.run_ok(delete_copy(1));

    assert_eq!(
        (
            destination.view().bucket("one").expect("in-memory read"),
            feed::next_entry_number(&destination.store, account(1)).expect("in-memory read")
        ),
        (None, None)
    );

    AccountCopier::start(&mut source, &mut destination, 1, None).catch_up(&source, &mut destination);
    assert_eq!(account_digests(&mut source).first_difference(&account_digests(&mut destination)), None);
}
