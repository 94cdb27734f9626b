//! Golden tests for the records and commands of format 15. The labels must match the golden file, so some are former
//! names of the types and commands.

use super::{GoldenLines, blob, object};
use crate::{
    cell_recovery::{GcProtectedEpochs, LastFreshnessMarker, RecoveryCommand, RecoveryRecord, UncheckedAccountRecord},
    command::{Command, CommandEnvelope},
    identity::{CustomKeyDetails, UserAccessKey},
    keys,
    manifest::SourceBlob,
    record::{BucketId, Object, Segment},
    relocation::{BlobAncestry, ByteRanges},
    replication::{IncomingVersion, ReplicationCommand, ReplicationStatus},
    resend::ReplicationSummary,
    restrictions::{ConfigItem, ConfigItemKind, OriginalConfigItem, PausedItem, RestrictionCommand, StoredRestriction},
};
use bulkhead_model::{
    AccountId, ClaimId, Epoch, NodeId, Timestamp,
    api::cell::{ActivateCopy, FreshnessMarker, IndexRecovery, UncheckedAccount},
    restrictions::{Restriction, RestrictionState, Restrictions},
};

#[test]
fn format_15_matches_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let time = Timestamp(3);
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let recovery =
        IndexRecovery { at: time, last_change_at: Timestamp(2), expelled: vec![NodeId(4)], is_finished: true };
    lines.add(
        "RetaggedReplica",
        &Object { replication_status: Some(ReplicationStatus::for_replica(true, Some(7))), ..object() },
    );
    lines.add("Checkpoint", &LastFreshnessMarker::At(Timestamp(3)));
    lines.add("Recovery", &RecoveryRecord(recovery));

    let unchecked_account =
        UncheckedAccount { account, feed_end: 5, feed_consumers: vec!["a".into()], was_served_here: true };
    lines.add("Unchecked", &UncheckedAccountRecord(unchecked_account));
    lines.add("KeptEpochs", &GcProtectedEpochs { epochs: 6..7, expires_at: time });

    let mut kept_ranges = ByteRanges::default();
    kept_ranges.add(1..2);
    let source = SourceBlob {
        segment: Segment { blob: blob(), len: 5, chunk_bytes: 8 },
        origin_blob_id: blob(),
        piece_count: 9,
    };
    lines.add("Ancestry", &BlobAncestry(vec![(source, kept_ranges)]));

    for (name, command) in [
        ("Begin", RecoveryCommand::Begin { at: time, expelled_nodes: vec![NodeId(4)] }),
        ("Checked", RecoveryCommand::MarkChecked { account }),
        ("Finish", RecoveryCommand::Finish),
        ("Checkpoint", RecoveryCommand::StoreFreshnessMarker(FreshnessMarker { previous: Timestamp(2), at: time })),
    ] {
        let command = Command::Recovery(command);
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(time, command));
    }

    add_restrictions(&mut lines, account);
    let keys = [
        keys::meta::latest_recovery().key,
        keys::meta::gc_protected_epochs().key,
        keys::meta::unchecked_after_recovery(account).key,
        keys::sharing::ancestry(blob()).key,
        keys::restrictions::entry(account, &Restriction::Suspension).key,
        keys::restrictions::unreported_changes_marker(account).key,
    ];

    lines.0.extend(keys.map(|key| format!("Key {}", hex::encode(key))));
    lines.assert_matches(include_str!("v15.txt"));
}

fn add_restrictions(lines: &mut GoldenLines, account: AccountId) {
    let restriction_state = RestrictionState { imposed_at: Timestamp(3), is_lifted: true };
    let item = ConfigItem::new(ConfigItemKind::Lifecycle, "a");
    let restriction = Restriction::RevokedGrant { scope: "a".into(), description: "b".into() };
    lines.add("Restriction", &StoredRestriction { restriction, state: restriction_state, applied_at: Timestamp(4) });
    lines.add("Paused", &PausedItem(item.clone()));
    lines.add("Withdrawn", &OriginalConfigItem { item, original_value: Some("b".into()) });

    let mut replication_summary = ReplicationSummary::default();
    replication_summary.record_delivery(Timestamp(1), Timestamp(2));
    lines.add("Deliveries", &replication_summary);

    let restrictions = Restrictions::from(vec![(Restriction::EvictionMarker, restriction_state)]);
    let merge_command = RestrictionCommand::Merge(restrictions.clone());
    let activation = ActivateCopy {
        copy_start_epoch: Epoch(4),
        epoch: Epoch(5),
        last_claim: ClaimId(6),
        restrictions,
        pauses_replication_and_webhooks: true,
    };

    for (name, command) in [
        ("Command.Merge", merge_command),
        ("Command.Activate", RestrictionCommand::Activate { activation, day_length_ms: 7 }),
        ("Command.Confirm", RestrictionCommand::ConfirmPausedItems { bucket: None, restores_withdrawn_access: true }),
    ] {
        let command = Command::Restriction(account, command);
        lines.add(name, &CommandEnvelope::new(Timestamp(3), command));
    }
}

#[test]
fn restore_with_object_locks_needs_format_15() {
    let time = Timestamp(3);
    let version =
        IncomingVersion::RestoredWithLocks { object: vec![1].into(), body: None, references: None, started_at: time };
    let command =
        Command::Replication(ReplicationCommand::StoreVersion { bucket: BucketId(1), key: "k".into(), version });

    let mut lines = GoldenLines(Vec::new());
    lines.add("Command.RestoredWithLocks", &CommandEnvelope::new(time, command));

    assert_eq!(lines.0, ["Command.RestoredWithLocks 0f030000290001016b060101000003"]);
}

#[test]
fn custom_key_needs_format_15() {
    let details = CustomKeyDetails {
        id: "abc".parse().expect("a key id"),
        policy: Some("p".into()),
        name: Some("n".into()),
        description: None,
        is_from_operator: true,
        has_inherited_secret: true,
    };
    let key = UserAccessKey {
        user: "u".into(),
        created_at: Timestamp(1),
        is_active: true,
        expires_at: Some(Timestamp(3)),
        custom: Some(Box::new(details)),
    };

    let mut lines = GoldenLines(Vec::new());
    lines.add("CustomKey", &key);
    assert_eq!(lines.0, ["CustomKey 0f017501010201030361626301017001016e000101"]);
}
