//! Tests for unsent writes, which a cell acknowledged but had not copied to the standby before a failover: how they are
//! found, how long they are kept, and which objects they may replace.
//!
//! `deposed` is the cell that lost the account in the failover, and `serving` is the cell that took it over. The
//! serving cell keeps unsent writes in a hidden bucket until they are merged, that is, moved into the buckets to which
//! they were written.

use super::{
    create_object_lock_bucket,
    moves::{AccountCopier, FEED_CONSUMER, change_presence_command, target_cell},
    put_chunked,
};
use bulkhead_cell_index::{
    bucket_import::{BucketImportAction, BucketImportCommand},
    command::{
        Command, CommandResponse, DeleteObject, ExpirationTarget, LifecycleActionOutcome, ObjectChange, Rejection,
    },
    format, inventory,
    lifecycle::{DayLength, FilterInput},
    move_state,
    record::{AccountSettingsRecord, BucketId, Layout, Object},
    replication::{IncomingVersion, ReplicationCommand},
    restrictions::RestrictionCommand,
    rewind,
    unsent::{self, UnsentMetadata, UnsentVersion},
    version::{ClientVersionId, Retention, RetentionMode, Version, VersionAttributes, VersionId},
    version_lookup::{self, StoredVersion},
};
use bulkhead_cell_transfer::unsent_writes::search;
use bulkhead_index_testing::{START_TIME, TestIndex, account, consistency, delete_objects, etag, put_settings};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_transfer::{PresenceCommand, call, unsent_writes::SearchCursor};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Advances the clock by a second, then writes an object and returns it.
fn write(test_index: &mut TestIndex, bucket: BucketId, key: &str, etag_byte: u8) -> Object {
    test_index.time = test_index.time.plus(SECOND);
    put_chunked(test_index, bucket, key, etag_byte, 9);
    current_object(test_index, bucket, key).expect("it was written")
}

fn current_object(test_index: &TestIndex, bucket: BucketId, key: &str) -> Option<Object> {
    test_index.view().object(bucket, key).expect("in-memory read")
}

fn hidden_bucket(test_index: &TestIndex) -> Option<BucketId> {
    unsent::hidden_bucket(&test_index.store, account(1)).expect("in-memory read").map(|bucket| bucket.id)
}

/// Stores an object from another cell in the hidden bucket, twice to simulate a retry. Returns the command that merges
/// it into `bucket`.
pub(super) fn store_unsent_version(
    test_index: &mut TestIndex,
    (bucket, key): (&str, &str),
    object: &Object,
    failed_over_at: Option<Timestamp>,
) -> Command {
    let version = object.version();
    let modified_at = object.modified_at;
    let metadata =
        UnsentMetadata { version, modified_at, failed_over_at, has_lost_kms_key: false, replica_status: None };
    let hidden_bucket_key = UnsentVersion { bucket: bucket.into(), key: key.into(), metadata }.hidden_bucket_key();
    for _ in 0..2 {
        test_index.run_ok(Command::Replication(ReplicationCommand::CreateUnsentWritesBucket { account: account(1) }));
        let object = Object { layout: Layout::Segments(test_index.new_segments(object.len)), ..object.clone() };
        let version = IncomingVersion::Unsent { object: format::encode(&object).into(), body: None };
        let bucket = hidden_bucket(test_index).expect("the hidden bucket exists");
        test_index.run_ok(Command::Replication(ReplicationCommand::StoreVersion {
            bucket,
            key: hidden_bucket_key.clone(),
            version,
        }));
    }

    Command::Replication(ReplicationCommand::MergeUnsentWrite {
        bucket: hidden_bucket(test_index).expect("the hidden bucket exists"),
        unsent_key: hidden_bucket_key,
    })
}

fn compliance_locked_attributes(until: Timestamp) -> VersionAttributes {
    VersionAttributes {
        retention: Some(Retention { mode: RetentionMode::Compliance, until }),
        ..VersionAttributes::default()
    }
}

/// Returns the keys of the versions that `deposed` has and `serving` is missing.
fn missing_keys(deposed: &TestIndex, serving: &TestIndex, start_cursor: SearchCursor) -> Vec<String> {
    let mut next = Some(start_cursor);
    let mut keys = Vec::new();
    while let Some(cursor) = next {
        let page = search::list_candidates(&deposed.view(), account(1), cursor, None, deposed.time)
            .expect("the account is fenced in the deposed cell");
        let missing = search::filter_missing(&serving.view(), account(1), page.candidates)
            .expect("the account is active in the serving cell");
        keys.extend(missing.iter().filter_map(|candidate| candidate.name.split(['/', ' ']).nth(1).map(String::from)));
        next = page.next;
    }

    keys.sort();
    keys.dedup();
    keys
}

#[test]
fn unsent_versions_and_locks_are_found_with_or_without_feed() {
    let mut deposed = TestIndex::new();
    let mut serving = target_cell();
    let bucket = create_object_lock_bucket(&mut deposed, "one", 1);
    for key in ["held", "removed", "sent"] {
        write(&mut deposed, bucket, key, 1);
    }

    serving.time = deposed.time;
    AccountCopier::start(&mut deposed, &mut serving, 1, None).catch_up(&deposed, &mut serving);
    let feed_position = call::encode(&move_state::load(&serving.store, account(1)).expect("in-memory read").position);
    let mut expected: Vec<_> = (0..600).map(|n| format!("k{n:03}")).collect();
    expected.iter().for_each(|key| drop(write(&mut deposed, bucket, key, 2)));

    let change = ObjectChange::LegalHold(true);
    deposed.run_ok(Command::ChangeObject { bucket, key: "held".into(), version: None, change });
    deposed.run_ok(delete_objects(bucket, &["removed"]));
    deposed.run_ok(change_presence_command(PresenceCommand::Fence { epoch: Epoch(1) }, 0));

    serving.run_ok(change_presence_command(PresenceCommand::Activate { start_epoch: Epoch(1), epoch: Epoch(2) }, 0));
    let serving_bucket = serving.view().bucket("one").expect("in-memory read").expect("it was copied").id;
    let version =
        current_object(&serving, serving_bucket, "removed").map(|object| object.version().client_version_id());
    let objects = vec![DeleteObject { key: "removed".into(), version, ..DeleteObject::default() }];
    serving.run_ok(Command::DeleteObjects { bucket: serving_bucket, objects, bypass_governance: false });

    expected.insert(0, "held".into());
    assert_eq!(missing_keys(&deposed, &serving, SearchCursor::Feed(feed_position.clone())), expected);
    // Without the change feed, a version that was deleted since the failover looks like one that was never sent.
    expected.push("removed".into());
    assert_eq!(missing_keys(&deposed, &serving, SearchCursor::FULL_SCAN), expected);

    let consumer = FEED_CONSUMER.into();
    deposed.run_ok(Command::Feed(bulkhead_cell_index::feed::FeedCommand::RemoveConsumer {
        account: account(1),
        consumer,
    }));
    assert_eq!(missing_keys(&deposed, &serving, SearchCursor::Feed(feed_position)), expected);

    store_unsent_version(
        &mut serving,
        ("one", "k000"),
        &current_object(&deposed, bucket, "k000").expect("it was written"),
        None,
    );
    expected.remove(1);
    assert_eq!(missing_keys(&deposed, &serving, SearchCursor::FULL_SCAN), expected);
}

#[test]
fn merge_keeps_version_order_and_locks_and_ignores_quota() {
    let mut deposed = TestIndex::new();
    let mut serving = TestIndex::new();
    let deposed_bucket = create_object_lock_bucket(&mut deposed, "one", 1);
    let bucket = create_object_lock_bucket(&mut serving, "one", 1);
    let attributes = VersionAttributes {
        has_legal_hold: true,
        tags: vec![("t".into(), "v".into())],
        ..compliance_locked_attributes(START_TIME.plus(DAY))
    };

    let [sole_version, older_version] = ["alone", "both"]
        .map(|key| Object { attributes: attributes.clone(), ..write(&mut deposed, deposed_bucket, key, 1) });
    serving.time = deposed.time;

    let newer_version = write(&mut serving, bucket, "both", 2);
    let unlocked_version = write(&mut serving, bucket, "weak", 3);
    let settings = AccountSettingsRecord { bytes_max: Some(1), version: 1, ..AccountSettingsRecord::default() };
    serving.run_ok(put_settings(1, settings));

    let locked_unsent_version =
        Object { attributes: VersionAttributes { tags: Vec::new(), ..attributes.clone() }, ..unlocked_version.clone() };
    let versions = [("alone", &sole_version), ("both", &older_version), ("weak", &locked_unsent_version)];
    for merge in versions.map(|(key, object)| store_unsent_version(&mut serving, ("one", key), object, None)) {
        serving.run_ok(merge.clone());
        serving.run_ok(merge);
        consistency::assert_consistent(&serving.store);
    }

    for (key, object) in versions {
        let stored_version =
            version_lookup::find_version(&serving.store, bucket, key, ClientVersionId::Id(object.version().id))
                .expect("in-memory read");
        let merged_object = stored_version.and_then(StoredVersion::into_object).expect("it was merged");
        assert_eq!(Object { layout: object.layout.clone(), ..merged_object }, *object);
    }

    assert_eq!(current_object(&serving, bucket, "both"), Some(newer_version));
    let totals = serving.view().account_totals(account(1)).expect("in-memory read");
    assert_eq!((hidden_bucket(&serving), totals.bucket_count, totals.usage.objects), (None, 1, 4));
}

#[test]
fn merge_replaces_only_pre_failover_objects_in_own_bucket() {
    let mut deposed = TestIndex::new();
    let mut serving = TestIndex::new();
    let deposed_bucket = deposed.create_bucket("one", 1);
    let bucket = serving.create_bucket("one", 1);
    serving.create_bucket("taken", 2);
    write(&mut serving, bucket, "before", 1);

    let failed_over_at = Some(serving.time.plus(SECOND));
    write(&mut serving, bucket, "after", 1);
    // The deposed cell was cut off from the network but still running, so it continued to accept writes after the
    // failover.
    deposed.time = serving.time;

    let unsent_object = write(&mut deposed, deposed_bucket, "k", 2);
    let object_lock_bucket = create_object_lock_bucket(&mut deposed, "worm", 1);
    let versioned_object = write(&mut deposed, object_lock_bucket, "k", 2);
    serving.time = deposed.time;
    for (location, object, failed_over_at, rejection) in [
        (("one", "after"), &unsent_object, failed_over_at, Rejection::PreconditionFailed),
        (("one", "before"), &unsent_object, None, Rejection::PreconditionFailed),
        (("one", "new"), &versioned_object, failed_over_at, Rejection::NoSuchVersion),
        (("taken", "k"), &unsent_object, failed_over_at, Rejection::NoSuchBucket),
        (("deleted", "k"), &unsent_object, failed_over_at, Rejection::NoSuchBucket),
    ] {
        let merge = store_unsent_version(&mut serving, location, object, failed_over_at);
        assert_eq!(serving.run_rejected(merge), rejection, "{location:?}");
    }

    for key in ["before", "absent"] {
        let merge = store_unsent_version(&mut serving, ("one", key), &unsent_object, failed_over_at);
        serving.run_ok(merge);
    }

    let etags =
        ["after", "before", "absent"].map(|key| current_object(&serving, bucket, key).map(|object| object.etag));
    assert_eq!(etags, [1, 2, 2].map(|etag_byte| Some(etag(etag_byte))));

    let bucket_state =
        serving.view().bucket_state(hidden_bucket(&serving).expect("five are left")).expect("in-memory read");
    assert_eq!(bucket_state.map(|state| state.usage.objects), Some(5));
    consistency::assert_consistent(&serving.store);
}

#[test]
fn unsent_version_is_hidden_and_expires_after_30_days_unless_locked() {
    let mut deposed = TestIndex::new();
    let mut serving = TestIndex::new();
    let deposed_bucket = create_object_lock_bucket(&mut deposed, "one", 1);
    let object = write(&mut deposed, deposed_bucket, "k", 1);
    serving.time = deposed.time.plus(100 * DAY);

    let stored_at = serving.time;
    let legal_hold = VersionAttributes { has_legal_hold: true, ..VersionAttributes::default() };
    let hidden_bucket_keys = [
        ("free", VersionAttributes::default()),
        ("locked", compliance_locked_attributes(stored_at.plus(40 * DAY))),
        ("held", legal_hold),
    ]
    .map(|(key, attributes)| {
        match store_unsent_version(&mut serving, ("one", key), &Object { attributes, ..object.clone() }, None) {
            Command::Replication(ReplicationCommand::MergeUnsentWrite { unsent_key: hidden_bucket_key, .. }) => {
                hidden_bucket_key
            }
            other => panic!("expected MergeUnsentWrite, got {other:?}"),
        }
    });

    let bucket = hidden_bucket(&serving).expect("the hidden bucket exists");
    let hidden_bucket_name = serving.view().bucket_state(bucket).expect("in-memory read").expect("it exists").name;
    assert_eq!(serving.view().bucket(&hidden_bucket_name).expect("in-memory read"), None);
    assert_eq!(inventory::buckets(&serving.store, "", 10).expect("in-memory read"), []);
    assert_eq!(rewind::next_bucket(&serving.store, account(1), "").expect("in-memory read"), None);

    for bucket_name in [None, Some(hidden_bucket_name)] {
        assert!(
            !serving
                .view()
                .lifecycle(bucket)
                .expect("in-memory read")
                .expect("it has a rule")
                .paused_rule_ids
                .is_empty()
        );
        serving.run_ok(Command::Restriction(
            account(1),
            RestrictionCommand::ConfirmPausedItems { bucket: bucket_name, restores_withdrawn_access: false },
        ));
    }

    let rules = serving.view().lifecycle(bucket).expect("in-memory read").expect("it has a rule");
    let stored_object = current_object(&serving, bucket, &hidden_bucket_keys[0]).expect("it is kept");
    let expiry = rules.current_version_expiry(
        &FilterInput { key: &hidden_bucket_keys[0], len: 9, tags: &[] },
        stored_object.modified_at,
        DayLength::default(),
    );
    assert!(
        expiry
            .is_some_and(|(expires_at, _)| (stored_at.plus(30 * DAY)..=stored_at.plus(31 * DAY)).contains(&expires_at))
    );

    let freed = LifecycleActionOutcome::Applied { freed_bytes: 9 };
    let already_deleted = LifecycleActionOutcome::ChangedConcurrently;
    let locked = LifecycleActionOutcome::Locked;
    for (days, expected) in [(31, [freed, locked, locked]), (41, [already_deleted, freed, locked])] {
        serving.time = stored_at.plus(days * DAY);
        let items = hidden_bucket_keys
            .iter()
            .map(|key| ExpirationTarget::Current { key: key.clone(), version: stored_object.version().id })
            .collect();
        let result = serving.run_ok(Command::ExpireByLifecycle { bucket, revision: rules.revision, items });
        assert_eq!(result, CommandResponse::LifecycleActionsApplied(expected.to_vec()));
    }
}

#[test]
fn imported_versions_are_merged_by_their_foreign_ids_after_the_import() {
    let mut serving = TestIndex::new();
    let template_bucket = create_object_lock_bucket(&mut serving, "template", 1);
    let template = write(&mut serving, template_bucket, "key", 1);
    let bucket = create_object_lock_bucket(&mut serving, "one", 1);
    let foreign_id = |letter: &str| ClientVersionId::parse(&letter.repeat(36)).expect("a valid id");
    let store = |serving: &mut TestIndex, letter, number, etag_byte| {
        let version = Version { id: VersionId::new(Timestamp(1), number), name: foreign_id(letter).to_name() };
        let object = Object { version: Some(version), etag: etag(etag_byte), ..template.clone() };
        store_unsent_version(serving, ("one", "key"), &object, None)
    };
    let set_open = |is_open| {
        let action = BucketImportAction::SetState { bucket, source: "minio".into(), is_open };
        let key = "bulkhead-import-1".parse().expect("a valid id");
        Command::BucketImport(Box::new(BucketImportCommand { key, action }))
    };

    serving.run_ok(set_open(true));
    let merge = store(&mut serving, "a", 1, 1);
    assert_eq!(serving.run(merge.clone()), Err(Rejection::BucketImportInProgress));
    serving.run_ok(set_open(false));
    serving.run_ok(merge);

    // The same version with another internal id, and another version with the same internal id.
    for (letter, number) in [("a", 2), ("b", 1)] {
        let merge = store(&mut serving, letter, number, 1);
        serving.run_ok(merge);
    }

    let merge_other_content = store(&mut serving, "a", 3, 2);
    assert_eq!(serving.run(merge_other_content), Err(Rejection::InvalidImport));

    let state = serving.view().bucket_state(bucket).expect("in-memory read").expect("it exists");
    assert_eq!(state.usage.objects, 2);
    for letter in ["a", "b"] {
        let version = version_lookup::find_version(&serving.store, bucket, "key", foreign_id(letter));
        assert!(version.expect("in-memory read").is_some(), "{letter}");
    }
}
