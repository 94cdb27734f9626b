//! Tests which changes S3 replication may make to the retention and legal hold of a replicated version.

use super::create_object_lock_bucket;
use bulkhead_cell_index::{
    command::{Command, ObjectChange, PutObject},
    format, legacy,
    list::ListQuery,
    record::{BucketId, Object},
    replication::{IncomingVersion, ReplicationCommand},
    version::{Retention, RetentionMode, Version, VersionAttributes, VersionId},
};
use bulkhead_index_testing::{START_TIME, TestIndex, consistency};
use bulkhead_model::Timestamp;

/// The destination bucket of a replication rule. It has object lock, and receives the replica of a single version.
struct DestinationBucket {
    test_index: TestIndex,
    bucket: BucketId,
    /// Whether to use the replication command of data format version 13, which overwrites the destination's legal hold.
    uses_legacy_command: bool,
}

impl DestinationBucket {
    fn new() -> Self {
        let mut test_index = TestIndex::new();
        let bucket = create_object_lock_bucket(&mut test_index, "vault", 2);
        Self { test_index, bucket, uses_legacy_command: false }
    }

    /// Delivers the version with these attributes, and returns the attributes of the replica.
    fn receive_replica(&mut self, attributes: VersionAttributes) -> VersionAttributes {
        let PutObject { len, etag, headers, layout, body, .. } =
            self.test_index.build_inline_put(self.bucket, "k", 1, 5);
        let version = Some(Version { id: VersionId::new(START_TIME, 1), name: Default::default() });
        let object = Object { headers, version, attributes, ..Object::new(len, etag, START_TIME, layout) };

        let object = format::encode(&object).into();
        let version = if self.uses_legacy_command {
            IncomingVersion::ReplicaV13(legacy::Replica { object, body })
        } else {
            IncomingVersion::Replica { object, body }
        };

        self.test_index.run_ok(Command::Replication(ReplicationCommand::StoreVersion {
            bucket: self.bucket,
            key: "k".into(),
            version,
        }));

        self.test_index.view().object(self.bucket, "k").expect("in-memory read").expect("it was received").attributes
    }

    fn change(&mut self, change: ObjectChange) {
        self.test_index.run_ok(Command::ChangeObject { bucket: self.bucket, key: "k".into(), version: None, change });
    }
}

fn with_legal_hold(has_legal_hold: bool) -> VersionAttributes {
    VersionAttributes { has_legal_hold, ..VersionAttributes::default() }
}

#[test]
fn source_cannot_remove_destination_legal_hold_or_shorten_retention() {
    let retention_for = |ms| Some(Retention { mode: RetentionMode::Governance, until: Timestamp(START_TIME.0 + ms) });
    let mut destination = DestinationBucket::new();
    destination.receive_replica(with_legal_hold(false));
    destination.change(ObjectChange::LegalHold(true));
    destination.change(ObjectChange::Retention { retention: retention_for(5_000), bypass_governance: false });

    for (has_legal_hold, retention, expected) in [
        (false, None, retention_for(5_000)),
        (true, retention_for(1_000), retention_for(5_000)),
        (false, retention_for(9_000), retention_for(9_000)),
    ] {
        let source_attributes = VersionAttributes {
            tags: vec![("t".into(), format!("{retention:?}"))],
            has_legal_hold,
            retention,
            ..with_legal_hold(false)
        };

        assert_eq!(
            destination.receive_replica(source_attributes.clone()),
            VersionAttributes { has_legal_hold: true, retention: expected, ..source_attributes }
        );
    }
}

#[test]
fn source_removes_own_legal_hold_unless_destination_also_placed_one() {
    let mut destination = DestinationBucket::new();
    for has_legal_hold in [true, true, false, true] {
        assert_eq!(destination.receive_replica(with_legal_hold(has_legal_hold)), with_legal_hold(has_legal_hold));
    }

    let listing = destination
        .test_index
        .view()
        .list_objects(destination.bucket, &ListQuery { max_keys: 1, ..ListQuery::default() });

    assert_eq!(listing.expect("a replica with a legal hold can be listed").objects.len(), 1);
    destination.change(ObjectChange::LegalHold(true));
    assert_eq!(destination.receive_replica(with_legal_hold(false)), with_legal_hold(true));
    consistency::assert_consistent(&destination.test_index.store);
}

#[test]
fn legacy_command_still_overwrites_legal_hold() {
    let mut destination = DestinationBucket { uses_legacy_command: true, ..DestinationBucket::new() };
    destination.receive_replica(with_legal_hold(false));
    destination.change(ObjectChange::LegalHold(true));
    assert_eq!(destination.receive_replica(with_legal_hold(false)), with_legal_hold(false));
}
