//! Tests bucket replication: which versions are queued, and how replicas are ordered among a key's versions.

use super::{
    bucket_id,
    moves::{AccountCopier, target_cell},
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, ObjectChange, PutObject},
    format,
    keys::{self, replication as queues},
    record::{BucketId, Object},
    replication::{self, IncomingVersion, ReplicationCommand, ReplicationStatus, ReplicationStatusUpdate},
    version::{ClientVersionId, Version, VersionAttributes, VersionId},
    version_lookup::{self, StoredVersion},
};
use bulkhead_index_testing::{START_TIME, TestIndex, consistency, delete_objects, replication::replication_config};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::StateReader as _;

pub(super) fn create_replicated_bucket(test_index: &mut TestIndex) -> BucketId {
    let bucket = test_index.create_bucket("one", 1);
    for change in [BucketChange::Versioning { enabled: true }, BucketChange::Replication(Some(replication_config()))] {
        test_index.run_ok(Command::ChangeBucket { bucket, change });
    }
    bucket
}

/// Returns the keys in the replication queues of bucket `one`: first the pending versions, then the failed ones.
pub(super) fn queued_keys(test_index: &TestIndex) -> [Vec<String>; 2] {
    let bucket = bucket_id(test_index, "one");
    [false, true].map(|has_failed| {
        let prefix = queues::queue_prefix(bucket, has_failed);
        let mut cursor = test_index.store.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
        let mut queued = Vec::new();
        cursor.seek(&prefix).expect("in-memory read");
        while let Some((row_key, _)) = keys::entry_with_prefix(&*cursor, &prefix) {
            queued.push(queues::parse_version(row_key).expect("the queue key is valid").0);
            cursor.advance().expect("in-memory read");
        }
        queued
    })
}

#[test]
fn version_stays_queued_until_its_latest_attributes_are_replicated() {
    let mut test_index = TestIndex::new();
    let mut target = target_cell();
    let bucket = create_replicated_bucket(&mut test_index);
    let mut put = |key| {
        let put = test_index.build_inline_put(bucket, key, 1, 5);
        test_index.run_ok(Command::PutObject(put)).split_version().1.expect("the bucket has versions")
    };

    let [first_version, _, tagged_version, failed_version] = ["a1", "b", "a2", "a3"].map(&mut put);
    let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
    test_index.run_ok(Command::ChangeObject { bucket, key: "a2".into(), version: None, change });
    test_index.run_ok(delete_objects(bucket, &["a1", "b"]));
    assert_eq!(queued_keys(&test_index), [vec!["a1", "a1", "a2", "a3"], vec![]]);

    let attributes_hash = replication::attributes_hash(&VersionAttributes::default());
    let statuses = [
        ("a1", first_version, ReplicationStatus::Completed),
        ("a2", tagged_version, ReplicationStatus::Completed),
        ("a3", failed_version, ReplicationStatus::Failed),
    ];

    let status_updates = statuses.map(|(key, version, status)| ReplicationStatusUpdate {
        key: key.into(),
        version,
        attributes_hash,
        status: Some(status),
    });

    test_index
        .run_ok(Command::Replication(ReplicationCommand::UpdateStatus { bucket, versions: status_updates.into() }));
    assert_eq!(
        queued_keys(&test_index),
        [vec!["a1", "a2"], vec!["a3"]],
        "the delete marker and the retagged version must still be pending"
    );

    AccountCopier::start(&mut test_index, &mut target, 1, None).catch_up(&test_index, &mut target);
    assert_eq!(queued_keys(&target), queued_keys(&test_index));
}

#[test]
fn replicas_are_ordered_by_id_and_deduplicated() {
    let version_id = |number| VersionId::new(Timestamp(START_TIME.0 - 10 + number), number);
    for arrival_order in [[1, 2, 3, 1], [3, 2, 1, 3], [2, 3, 1, 2], [1, 3, 2, 2]] {
        let mut test_index = TestIndex::new();
        let bucket = create_replicated_bucket(&mut test_index);
        for number in arrival_order {
            let PutObject { len, etag, headers, layout, body, .. } = test_index.build_inline_put(bucket, "a", 1, 5);
            let version = Some(Version { id: version_id(number), name: Default::default() });
            let modified_at = version_id(number).written_at();
            let replication_status = Some(ReplicationStatus::Pending);
            let object = Object { headers, version, replication_status, ..Object::new(len, etag, modified_at, layout) };

            let version = if number == 2 {
                IncomingVersion::DeleteMarker(version_id(2))
            } else {
                IncomingVersion::Replica { object: format::encode(&object).into(), body }
            };

            test_index.run_ok(Command::Replication(ReplicationCommand::StoreVersion {
                bucket,
                key: "a".into(),
                version,
            }));
        }

        let versions = [1, 2, 3].map(|number| {
            version_lookup::find_version(&test_index.store, bucket, "a", ClientVersionId::Id(version_id(number)))
                .expect("in-memory read")
        });
        assert!(
            matches!(
                versions,
                [
                    Some(StoredVersion::Noncurrent(_)),
                    Some(StoredVersion::DeleteMarker(_)),
                    Some(StoredVersion::Current(Object { replication_status: Some(ReplicationStatus::Replica), .. }))
                ]
            ),
            "{arrival_order:?}"
        );

        assert_eq!(queued_keys(&test_index), [Vec::<String>::new(), Vec::new()], "replicas are not replicated");
        consistency::assert_consistent(&test_index.store);
    }
}
