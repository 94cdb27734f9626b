//! Golden tests for storage classes and the status of transfer acceleration, which format 14 added.

use super::{GoldenLines, blob, headers, object, upload};
use crate::{
    access::BucketAccess,
    command::{BucketChange, Command, CommandEnvelope, ObjectChange, PutObject},
    format::V14,
    legacy,
    lifecycle::{Lifecycle, LifecycleRule, TransitionMinSize},
    record::{BucketId, Layout, Object, Upload, UploadId},
    replication::{IncomingVersion, ReplicationCommand},
    storage_class::StorageClass,
    testing::{build_put, replication::replication_config},
    transition::{DueTransition, Transition, TransitionSchedule},
    version::{VersionAttributes, VersionId},
};
use bulkhead_model::Timestamp;
use bytes::Bytes;

#[test]
fn storage_classes_match_golden_bytes() {
    let mut lines = GoldenLines::default();
    let bucket = BucketId(1);
    let time = Timestamp(3);
    let mut replication = replication_config();
    let headers = || headers().with_storage_class(StorageClass::Glacier);
    let attributes = VersionAttributes::default;
    lines.add("Object", &Object { headers: headers(), ..object() });

    lines.add("Upload", &Upload { initiated_at: time, headers: headers(), ..upload() });

    lines.add("BucketAccess", &BucketAccess { is_acceleration_suspended: true, ..BucketAccess::default() });
    for class in StorageClass::ALL.into_iter().skip(1) {
        replication.rules[0].destination.storage_class = Some(class);
        lines.add(&format!("Replication.{}", class.name()), &replication);
    }

    let store_version =
        |version| Command::Replication(ReplicationCommand::StoreVersion { bucket, key: "k".into(), version });
    let key = "k".into();
    let upload_id = UploadId(2);
    let encoded_object = || Bytes::from_static(&[V14]);
    let put = PutObject { headers: headers(), ..build_put(bucket, "k", 1, 0, Layout::Inline(blob()), None) };

    let create = Command::CreateUpload {
        bucket,
        key,
        upload_id,
        headers: headers(),
        checksum: None,
        attributes: attributes(),
        encryption: None,
    };

    for (name, command) in [
        ("PutObject", Command::PutObject(put)),
        ("CreateUpload", create),
        (
            "Replica",
            store_version(IncomingVersion::ReplicaV13(legacy::Replica { object: encoded_object(), body: None })),
        ),
        (
            "Restored",
            store_version(IncomingVersion::Restored { object: encoded_object(), body: None, started_at: time }),
        ),
        ("Replication", Command::ChangeBucket { bucket, change: BucketChange::Replication(Some(replication)) }),
        ("SuspendAcceleration", Command::ChangeBucket { bucket, change: BucketChange::SuspendAcceleration }),
    ] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }

    lines.assert_matches(include_str!("v14_storage_classes.txt"));
}

#[test]
fn transitions_match_golden_bytes() {
    let mut lines = GoldenLines::default();
    let bucket = BucketId(1);
    let time = Timestamp(3);
    let class = StorageClass::Glacier;
    let schedules = [
        TransitionSchedule::Days(7),
        TransitionSchedule::Date(time),
        TransitionSchedule::Noncurrent { days: 8, versions_to_keep: Some(9) },
    ];

    let rule = LifecycleRule {
        abort_uploads_after_days: Some(5),
        transitions: schedules.map(|schedule| Transition { schedule, storage_class: class }).into(),
        ..LifecycleRule::new("r".into())
    };

    let rules = vec![rule];
    let transition_min_size = TransitionMinSize::AllClasses128K;
    lines.add(
        "Lifecycle",
        &Lifecycle { revision: 1, rules: rules.clone(), transition_min_size, paused_rule_ids: [].into() },
    );

    let due_transition = |class| DueTransition {
        key: "k".into(),
        version: VersionId(2),
        is_current: true,
        storage_class: class,
        rule_index: 4,
    };
    for (name, command) in [
        ("Lifecycle", Command::ChangeBucket { bucket, change: BucketChange::Lifecycle { rules, transition_min_size } }),
        (
            "Transition",
            Command::TransitionStorageClass {
                bucket,
                revision: 1,
                items: StorageClass::ALL.map(due_transition).into(),
            },
        ),
        (
            "Restore",
            Command::ChangeObject { bucket, key: "k".into(), version: None, change: ObjectChange::RestoreObject },
        ),
    ] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }

    lines.assert_matches(include_str!("v14_transitions.txt"));
}
