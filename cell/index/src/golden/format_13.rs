//! Golden-test samples of the records and commands for standbys, backups and replication, which format 13 added.

use super::{GoldenLines, account, object};
use crate::{
    bookkeeping::CellState,
    command::{BucketChange, Command, Envelope},
    move_state::{KeyRegion, MoveCommand},
    record::{BucketId, Object},
    replication::{IncomingVersion, ReplicationCommand, Status, StatusUpdate},
    testing::replication::rules,
    version::{DeleteMarker, VersionId},
};
use bulkhead_model::Timestamp;
use bytes::Bytes;

pub(super) fn add(lines: &mut GoldenLines) {
    let account = account();
    let bucket = BucketId(1);
    let version = VersionId(2);
    let time = Timestamp(3);
    lines.add("CellState.has_pins", &CellState { has_pins: true, ..CellState::default() });
    lines.add("CellState.replicates", &CellState { has_replicated: true, ..CellState::default() });
    lines.add("KeyRegion", &KeyRegion("r".into()));
    lines.add("Replication", &rules());
    lines.add("Object.replication", &Object { replication: Some(Status::Replica), ..object() });
    for status in [Status::Pending, Status::Completed, Status::Failed] {
        lines.add(&format!("Marker.{status:?}"), &DeleteMarker { is_null: false, replication: Some(status) });
    }

    let receive = |version| Command::Replica(ReplicationCommand::Receive { bucket, key: "k".into(), version });
    let record = || Bytes::from_static(&[1]);
    let body = || Some(Bytes::from_static(&[2]));
    let versions = vec![StatusUpdate { key: "k".into(), version, revision: 4, status: Some(Status::Failed) }];
    for (name, command) in [
        ("Pin", Command::Move(MoveCommand::Pin { account, follower: "f".into() })),
        ("KeepRegion", Command::Move(MoveCommand::RecordKeyRegion { account, region: "r".into() })),
        ("Forget", Command::Move(MoveCommand::DeleteCopy { account, step: 1 })),
        ("Replication", Command::ChangeBucket { bucket, change: BucketChange::Replication(Some(rules())) }),
        ("Replica", receive(IncomingVersion::Replica { object: record(), body: body() })),
        ("Marker", receive(IncomingVersion::Marker(version))),
        ("Restored", receive(IncomingVersion::Restored { object: record(), body: body(), started_at: time })),
        ("Settle", Command::Replica(ReplicationCommand::UpdateStatus { bucket, versions })),
    ] {
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time, request: None, routed_epoch: None, cause: None, command },
        );
    }
}
