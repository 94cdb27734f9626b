//! The records and values of standbys, backups and replication, which format 13 has brought.

use super::{Lines, account, object};
use crate::{
    bookkeeping::CellState,
    command::{BucketChange, Command, Envelope},
    record::{BucketId, Object},
    replication::{Received, ReplicationCommand, Settlement, Status},
    residence::{KeyRegion, MoveCommand},
    testing::replication::rules,
    version::{Marker, VersionId},
};
use bulkhead_model::Timestamp;
use bytes::Bytes;

pub(super) fn add(lines: &mut Lines) {
    let account = account();
    let bucket = BucketId(1);
    let version = VersionId(2);
    let time = Timestamp(3);
    lines.add("CellState.has_pins", &CellState { has_pins: true, ..CellState::default() });
    lines.add("CellState.replicates", &CellState { replicates: true, ..CellState::default() });
    lines.add("KeyRegion", &KeyRegion("r".into()));
    lines.add("Replication", &rules());
    lines.add("Object.replication", &Object { replication: Some(Status::Replica), ..object() });
    for status in [Status::Pending, Status::Completed, Status::Failed] {
        lines.add(&format!("Marker.{status:?}"), &Marker { is_null: false, replication: Some(status) });
    }
    let receive = |version| Command::Replica(ReplicationCommand::Receive { bucket, key: "k".into(), version });
    let record = || Bytes::from_static(&[1]);
    let body = || Some(Bytes::from_static(&[2]));
    let versions = vec![Settlement { key: "k".into(), version, revision: 4, status: Some(Status::Failed) }];
    for (name, command) in [
        ("Pin", Command::Move(MoveCommand::Pin { account, follower: "f".into() })),
        ("KeepRegion", Command::Move(MoveCommand::KeepRegion { account, region: "r".into() })),
        ("Forget", Command::Move(MoveCommand::Forget { account, step: 1 })),
        ("Replication", Command::ChangeBucket { bucket, change: BucketChange::Replication(Some(rules())) }),
        ("Replica", receive(Received::Replica { object: record(), body: body() })),
        ("Marker", receive(Received::Marker(version))),
        ("Restored", receive(Received::Restored { object: record(), body: body(), began: time })),
        ("Settle", Command::Replica(ReplicationCommand::Settle { bucket, versions })),
    ] {
        lines.add(&format!("Command.{name}"), &Envelope { time, request: None, routed: None, cause: None, command });
    }
}
