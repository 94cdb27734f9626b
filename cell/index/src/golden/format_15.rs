//! Golden tests for the records and commands of format 15.

use super::{GoldenLines, blob, object};
use crate::{
    cell_recovery::{KeptEpochs, LastCheckpoint, RecoveryCommand, RecoveryRecord, UncheckedRecord},
    command::{Command, Envelope},
    keys,
    manifest::Source,
    record::{BucketId, Object, Segment},
    relocation::{Ancestry, Ranges},
    replication::{IncomingVersion, ReplicationCommand, Status},
    resend::DeliverySummary,
    restrictions::{ConfigItem, ConfigItemKind, PausedItem, RestrictCommand, StoredRestriction, WithdrawnItem},
};
use bulkhead_model::{
    AccountId, ClaimId, Epoch, NodeId, Timestamp,
    api::cell::{Activation, Checkpoint, IndexRecovery, UncheckedAccount},
    restrictions::{Restriction, RestrictionState, Restrictions},
};

#[test]
fn format_15_matches_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let time = Timestamp(3);
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let recovery = IndexRecovery { at: time, last_change: Timestamp(2), expelled: vec![NodeId(4)], is_finished: true };
    lines.add("RetaggedReplica", &Object { replication: Some(Status::for_replica(true, Some(7))), ..object() });
    lines.add("Checkpoint", &LastCheckpoint::At(Timestamp(3)));
    lines.add("Recovery", &RecoveryRecord(recovery));

    let unchecked_account =
        UncheckedAccount { account, feed_end: 5, feed_consumers: vec!["a".into()], was_resident: true };
    lines.add("Unchecked", &UncheckedRecord(unchecked_account));
    lines.add("KeptEpochs", &KeptEpochs { epochs: 6..7, until: time });

    let mut kept_ranges = Ranges::default();
    kept_ranges.add(1..2);
    let source = Source { segment: Segment { blob: blob(), len: 5, chunk_bytes: 8 }, origin: blob(), pieces: 9 };
    lines.add("Ancestry", &Ancestry(vec![(source, kept_ranges)]));

    for (name, command) in [
        ("Begin", RecoveryCommand::Begin { at: time, expelled: vec![NodeId(4)] }),
        ("Checked", RecoveryCommand::Checked { account }),
        ("Finish", RecoveryCommand::Finish),
        ("Checkpoint", RecoveryCommand::Checkpoint(Checkpoint { previous: Timestamp(2), at: time })),
    ] {
        let command = Command::Recovery(command);
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time, request: None, routed_epoch: None, cause: None, command },
        );
    }

    add_restrictions(&mut lines, account);
    let keys = [
        keys::meta::recovery().key,
        keys::meta::kept_epochs().key,
        keys::meta::unchecked_account(account).key,
        keys::sharing::ancestry(blob()).key,
        keys::restrictions::entry(account, &Restriction::Suspension).key,
        keys::restrictions::unreported(account).key,
    ];

    lines.0.extend(keys.map(|key| format!("Key {}", hex::encode(key))));
    assert_eq!(lines.0, include_str!("v15.txt").lines().collect::<Vec<_>>());
}

fn add_restrictions(lines: &mut GoldenLines, account: AccountId) {
    let entry = RestrictionState { imposed: Timestamp(3), is_lifted: true };
    let item = ConfigItem::new(ConfigItemKind::Lifecycle, "a");
    let subject = Restriction::Grant { scope: "a".into(), description: "b".into() };
    lines.add("Restriction", &StoredRestriction { subject, entry, applied_at: Timestamp(4) });
    lines.add("Paused", &PausedItem(item.clone()));
    lines.add("Withdrawn", &WithdrawnItem { item, original: Some("b".into()) });

    let mut deliveries = DeliverySummary::default();
    deliveries.add(Timestamp(1), Timestamp(2));
    lines.add("Deliveries", &deliveries);

    let restrictions = Restrictions::from(vec![(Restriction::Forgotten, entry)]);
    let merge = RestrictCommand::Merge(restrictions.clone());
    let activation = Activation {
        copy_epoch: Epoch(4),
        epoch: Epoch(5),
        last_claim: ClaimId(6),
        restrictions,
        pauses_deliveries: true,
    };

    for (name, command) in [
        ("Command.Merge", merge),
        ("Command.Activate", RestrictCommand::Activate { activation, day_ms: 7 }),
        ("Command.Confirm", RestrictCommand::Confirm { bucket: None, restores_access: true }),
    ] {
        let command = Command::Restrict(account, command);
        lines.add(name, &Envelope { time: Timestamp(3), request: None, routed_epoch: None, cause: None, command });
    }
}

#[test]
fn restore_with_locks_needs_format_15() {
    let time = Timestamp(3);
    let version =
        IncomingVersion::RestoredWithLocks { object: vec![1].into(), body: None, references: None, started_at: time };
    let command = Command::Replica(ReplicationCommand::Receive { bucket: BucketId(1), key: "k".into(), version });

    let mut lines = GoldenLines(Vec::new());
    lines.add("Command.RestoredWithLocks", &Envelope { time, request: None, routed_epoch: None, cause: None, command });

    assert_eq!(lines.0, ["Command.RestoredWithLocks 0f030000290001016b060101000003"]);
}
