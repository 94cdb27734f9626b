//! Golden tests for the records and commands of format 14 that prevent data loss during rewinds and replication.

use super::{GoldenLines, account, object};
use crate::{
    command::{Command, Envelope},
    lifecycle::{Lifecycle, TransitionMinimum},
    record::{BucketId, Object},
    replication::{IncomingVersion, ReplicationCommand, Status},
    rewind::{Rewind, RewindCommand, RewindItemCounts, RewindPosition, RewindScope},
};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_transfer::call::OrderParams;
use bytes::Bytes;

#[test]
fn guarded_rewinds_match_golden_bytes() {
    let mut lines = GoldenLines::default();
    let account = account();
    let time = Timestamp(3);
    let target = || RewindScope { at: Timestamp(1), bucket: None, prefix: None };
    let minimum = TransitionMinimum::All128K;
    let paused = ["r".to_owned()].into();
    lines.add("Lifecycle.paused", &Lifecycle { revision: 1, rules: Vec::new(), transition_minimum: minimum, paused });
    lines.add("Object.HeldReplica", &Object { replication: Some(Status::HeldReplica), ..object() });

    let rewind = Rewind {
        id: 1,
        target: target(),
        started_at: time,
        ended_at: None,
        step: 2,
        position: RewindPosition::Done,
        counts: RewindItemCounts::default(),
        failures: Vec::new(),
        has_safeguards: true,
        is_cancelled: false,
        managed_key: None,
    };

    lines.add("Restore.is_guarded", &rewind);
    let version = IncomingVersion::ReplicaKeepingHold { object: Bytes::from_static(&[1]), body: None };
    let first_epoch = Epoch(1);
    let epoch = Epoch(2);
    let parameters = OrderParams::default();

    for (name, command) in [
        ("Version", Command::Replica(ReplicationCommand::Receive { bucket: BucketId(1), key: "k".into(), version })),
        (
            "Begin",
            Command::Rewind(RewindCommand::Begin { account, id: 1, target: target(), day_ms: 4, managed_key: None }),
        ),
        ("Cancel", Command::Rewind(RewindCommand::Cancel { account, id: 1 })),
        ("Activate", Command::Rewind(RewindCommand::Activate { account, first_epoch, epoch, parameters, day_ms: 4 })),
        ("ConfirmRules", Command::Rewind(RewindCommand::ConfirmRules { account, bucket: Some("b".into()) })),
    ] {
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time, request: None, routed_epoch: None, cause: None, command },
        );
    }

    assert_eq!(lines.0, include_str!("v14_restores.txt").lines().collect::<Vec<_>>());
}
