//! The records and commands of format 14 that guard rewinds and replicas.

use super::{Lines, account, object};
use crate::{
    command::{Command, Envelope},
    lifecycle::{Lifecycle, TransitionMinimum},
    record::{BucketId, Object},
    replication::{Received, ReplicationCommand, Status},
    rewind::{Counts, Position, Rewind, RewindCommand, Target},
};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_moves::call::Terms;
use bytes::Bytes;

#[test]
fn guarded_rewinds_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    let account = account();
    let time = Timestamp(3);
    let target = || Target { at: Timestamp(1), bucket: None, prefix: None };
    let minimum = TransitionMinimum::All128K;
    let paused = ["r".to_owned()].into();
    lines.add("Lifecycle.paused", &Lifecycle { revision: 1, rules: Vec::new(), minimum, paused });
    lines.add("Object.HeldReplica", &Object { replication: Some(Status::HeldReplica), ..object() });
    let rewind = Rewind {
        id: 1,
        target: target(),
        began: time,
        ended: None,
        step: 2,
        position: Position::Done,
        counts: Counts::default(),
        failures: Vec::new(),
        is_guarded: true,
        is_cancelled: false,
        managed_key: None,
    };
    lines.add("Restore.is_guarded", &rewind);
    let version = Received::Version { object: Bytes::from_static(&[1]), body: None };
    let began = Epoch(1);
    let epoch = Epoch(2);
    let terms = Terms::default();
    for (name, command) in [
        ("Version", Command::Replica(ReplicationCommand::Receive { bucket: BucketId(1), key: "k".into(), version })),
        (
            "Begin",
            Command::Rewind(RewindCommand::Begin { account, id: 1, target: target(), day_ms: 4, managed_key: None }),
        ),
        ("Cancel", Command::Rewind(RewindCommand::Cancel { account, id: 1 })),
        ("Activate", Command::Rewind(RewindCommand::Activate { account, began, epoch, terms, day_ms: 4 })),
        ("ConfirmRules", Command::Rewind(RewindCommand::ConfirmRules { account, bucket: Some("b".into()) })),
    ] {
        lines.add(&format!("Command.{name}"), &Envelope { time, request: None, routed: None, cause: None, command });
    }
    assert_eq!(lines.0, include_str!("v14_restores.txt").lines().collect::<Vec<_>>());
}
