//! Golden-test samples of the records and commands for standbys, backups and replication, which format 13 added. The
//! labels must match the golden file, so some are former names of the types and commands.

use super::{GoldenLines, account, object};
use crate::{
    bookkeeping::CellState,
    command::{BucketChange, Command, CommandEnvelope},
    legacy,
    move_state::{KmsKeyRegion, MoveCommand},
    record::{BucketId, Object},
    replication::{IncomingVersion, ReplicationCommand, ReplicationStatus, ReplicationStatusUpdate},
    testing::replication::replication_config,
    version::{DeleteMarker, VersionId},
};
use bulkhead_model::Timestamp;
use bytes::Bytes;

pub(super) fn add_samples(lines: &mut GoldenLines) {
    let account = account();
    let bucket = BucketId(1);
    let version = VersionId(2);
    let time = Timestamp(3);
    lines.add("CellState.has_pins", &CellState { has_had_permanent_consumer: true, ..CellState::default() });
    lines.add("CellState.replicates", &CellState { has_used_replication: true, ..CellState::default() });
    lines.add("KeyRegion", &KmsKeyRegion("r".into()));
    lines.add("Replication", &replication_config());
    lines.add("Object.replication", &Object { replication_status: Some(ReplicationStatus::Replica), ..object() });
    for status in [ReplicationStatus::Pending, ReplicationStatus::Completed, ReplicationStatus::Failed] {
        lines.add(
            &format!("Marker.{status:?}"),
            &DeleteMarker { replication_status: Some(status), ..DeleteMarker::default() },
        );
    }

    let store_version =
        |version| Command::Replication(ReplicationCommand::StoreVersion { bucket, key: "k".into(), version });
    let encoded_object = || Bytes::from_static(&[1]);
    let body = || Some(Bytes::from_static(&[2]));
    let versions = vec![ReplicationStatusUpdate {
        key: "k".into(),
        version,
        attributes_hash: 4,
        status: Some(ReplicationStatus::Failed),
    }];
    for (name, command) in [
        ("Pin", Command::Move(MoveCommand::AddPermanentFeedConsumer { account, feed_consumer: "f".into() })),
        ("KeepRegion", Command::Move(MoveCommand::RecordKmsKeyRegion { account, region: "r".into() })),
        ("Forget", Command::Move(MoveCommand::DeleteCopyV13(legacy::DeleteCopy { account, expected_import_step: 1 }))),
        (
            "Replication",
            Command::ChangeBucket { bucket, change: BucketChange::Replication(Some(replication_config())) },
        ),
        (
            "Replica",
            store_version(IncomingVersion::ReplicaV13(legacy::Replica { object: encoded_object(), body: body() })),
        ),
        ("Marker", store_version(IncomingVersion::DeleteMarker(version))),
        (
            "Restored",
            store_version(IncomingVersion::Restored { object: encoded_object(), body: body(), started_at: time }),
        ),
        ("Settle", Command::Replication(ReplicationCommand::UpdateStatus { bucket, versions })),
    ] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }
}
