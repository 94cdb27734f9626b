//! Golden tests for the records and commands of format 14 that prevent data loss during rewinds and replication. The
//! labels must match the golden file, so some are former names of the types and commands.

use super::{GoldenLines, account, object};
use crate::{
    command::{Command, CommandEnvelope},
    legacy,
    lifecycle::{Lifecycle, TransitionMinSize},
    record::{BucketId, Object},
    replication::{IncomingVersion, ReplicationCommand, ReplicationStatus},
    rewind::{Rewind, RewindCommand, RewindItemCounts, RewindPosition, RewindScope},
};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_transfer::call::PresenceCommandParams;
use bytes::Bytes;

#[test]
fn rewind_safeguards_match_golden_bytes() {
    let mut lines = GoldenLines::default();
    let account = account();
    let time = Timestamp(3);
    let scope = || RewindScope { target_time: Timestamp(1), bucket: None, prefix: None };
    let transition_min_size = TransitionMinSize::AllClasses128K;
    let paused_rule_ids = ["r".to_owned()].into();
    lines.add("Lifecycle.paused", &Lifecycle { revision: 1, rules: Vec::new(), transition_min_size, paused_rule_ids });
    lines.add(
        "Object.HeldReplica",
        &Object { replication_status: Some(ReplicationStatus::ReplicaWithSourceLegalHold), ..object() },
    );

    let rewind = Rewind {
        id: 1,
        scope: scope(),
        started_at: time,
        ended_at: None,
        applied_page_count: 2,
        position: RewindPosition::Done,
        counts: RewindItemCounts::default(),
        failures: Vec::new(),
        has_data_loss_safeguards: true,
        is_cancelled: false,
        managed_key_id: None,
    };

    lines.add("Restore.is_guarded", &rewind);
    let version = IncomingVersion::Replica { object: Bytes::from_static(&[1]), body: None };
    let copy_start_epoch = Epoch(1);
    let epoch = Epoch(2);
    let parameters = PresenceCommandParams::default();

    for (name, command) in [
        (
            "Version",
            Command::Replication(ReplicationCommand::StoreVersion { bucket: BucketId(1), key: "k".into(), version }),
        ),
        (
            "Begin",
            Command::Rewind(RewindCommand::Begin {
                account,
                id: 1,
                scope: scope(),
                day_length_ms: 4,
                managed_key_id: None,
            }),
        ),
        ("Cancel", Command::Rewind(RewindCommand::Cancel { account, id: 1 })),
        (
            "Activate",
            Command::Rewind(RewindCommand::ActivateCopy {
                account,
                copy_epoch: copy_start_epoch,
                epoch,
                presence_params: parameters,
                day_length_ms: 4,
            }),
        ),
        (
            "ConfirmRules",
            Command::Rewind(RewindCommand::ConfirmLifecycleRulesV14(legacy::ConfirmLifecycleRules {
                account,
                bucket: Some("b".into()),
            })),
        ),
    ] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }

    lines.assert_matches(include_str!("v14_restores.txt"));
}
