//! The records and commands of format 15.

use super::{Lines, blob, object};
use crate::{
    cell_recovery::{KeptEpochs, LastCheckpoint, RecoveryCommand, RecoveryRecord, UncheckedRecord},
    command::{Command, Envelope},
    keys,
    manifest::Source,
    record::{BucketId, Object, Segment},
    relocation::{Ancestry, Ranges},
    replication::{Received, ReplicationCommand, Status},
    resend::Deliveries,
    restrictions::{Item, ItemKind, Paused, RestrictCommand, StoredRestriction, Withdrawn},
};
use bulkhead_model::{
    AccountId, ClaimId, Epoch, NodeId, Timestamp,
    api::cell::{Activation, Checkpoint, IndexRecovery, UncheckedAccount},
    restrictions::{Entry, Restrictions, Subject},
};

#[test]
fn format_15_has_the_bytes_it_was_released_with() {
    let mut lines = Lines(Vec::new());
    let at = Timestamp(3);
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let recovery = IndexRecovery { at, last_change: Timestamp(2), expelled: vec![NodeId(4)], is_finished: true };
    lines.add("RetaggedReplica", &Object { replication: Some(Status::of_replica(true, Some(7))), ..object() });
    lines.add("Checkpoint", &LastCheckpoint::At(Timestamp(3)));
    lines.add("Recovery", &RecoveryRecord(recovery));
    let unchecked = UncheckedAccount { account, feed_end: 5, followers: vec!["a".into()], was_resident: true };
    lines.add("Unchecked", &UncheckedRecord(unchecked));
    lines.add("KeptEpochs", &KeptEpochs { epochs: 6..7, until: at });

    let mut kept = Ranges::default();
    kept.add(1..2);
    let source = Source { segment: Segment { blob: blob(), len: 5, chunk_bytes: 8 }, origin: blob(), pieces: 9 };
    lines.add("Ancestry", &Ancestry(vec![(source, kept)]));

    for (name, command) in [
        ("Begin", RecoveryCommand::Begin { at, expelled: vec![NodeId(4)] }),
        ("Checked", RecoveryCommand::Checked { account }),
        ("Finish", RecoveryCommand::Finish),
        ("Checkpoint", RecoveryCommand::Checkpoint(Checkpoint { previous: Timestamp(2), at })),
    ] {
        let command = Command::Recovery(command);
        lines
            .add(&format!("Command.{name}"), &Envelope { time: at, request: None, routed: None, cause: None, command });
    }
    add_restrictions(&mut lines, account);
    let keys = [
        keys::meta::recovery().key,
        keys::meta::kept_epochs().key,
        keys::meta::unchecked(account).key,
        keys::sharing::ancestry(blob()).key,
        keys::restrictions::entry(account, &Subject::Suspension).key,
        keys::restrictions::unreported(account).key,
    ];
    lines.0.extend(keys.map(|key| format!("Key {}", hex::encode(key))));
    assert_eq!(lines.0, include_str!("v15.txt").lines().collect::<Vec<_>>());
}

fn add_restrictions(lines: &mut Lines, account: AccountId) {
    let entry = Entry { imposed: Timestamp(3), is_lifted: true };
    let item = Item::new(ItemKind::Lifecycle, "a");
    let subject = Subject::Grant { scope: "a".into(), what: "b".into() };
    lines.add("Restriction", &StoredRestriction { subject, entry, applied: Timestamp(4) });
    lines.add("Paused", &Paused(item.clone()));
    lines.add("Withdrawn", &Withdrawn { item, original: Some("b".into()) });

    let mut deliveries = Deliveries::default();
    deliveries.add(Timestamp(1), Timestamp(2));
    lines.add("Deliveries", &deliveries);

    let restrictions = Restrictions::from(vec![(Subject::Forgotten, entry)]);
    let merge = RestrictCommand::Merge(restrictions.clone());
    let activation =
        Activation { began: Epoch(4), epoch: Epoch(5), claims: ClaimId(6), restrictions, pauses_deliveries: true };
    for (name, command) in [
        ("Command.Merge", merge),
        ("Command.Activate", RestrictCommand::Activate { activation, day_ms: 7 }),
        ("Command.Confirm", RestrictCommand::Confirm { bucket: None, restores_access: true }),
    ] {
        let command = Command::Restrict(account, command);
        lines.add(name, &Envelope { time: Timestamp(3), request: None, routed: None, cause: None, command });
    }
}

#[test]
fn restore_with_locks_needs_format_15() {
    let time = Timestamp(3);
    let version = Received::RestoredWithLocks { object: vec![1].into(), body: None, references: None, began: time };
    let command = Command::Replica(ReplicationCommand::Receive { bucket: BucketId(1), key: "k".into(), version });

    let mut lines = Lines(Vec::new());
    lines.add("Command.RestoredWithLocks", &Envelope { time, request: None, routed: None, cause: None, command });

    assert_eq!(lines.0, ["Command.RestoredWithLocks 0f030000290001016b060101000003"]);
}
