//! Golden bytes of the records and commands that directory format 13 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::{GoldenLines, sample_account_id, sample_cell_id, v2::certifying_cell};
use crate::{
    accounts::command::{CustomKeyCommand, MergeRestrictions},
    cell_recovery::command::{RecordExpelledWrites, RecordFreshnessMarker},
    directory::record::{
        CertificateStatus,
        backups::{BackupScheduleChangedAt, BackupTargetChangedAt},
        disaster_recovery::{
            LastFreshnessMarker, ReservedBucketName, StoredRestrictions, UnsentWritesState, WrittenOffCell,
        },
        expelled::{ExpelledNode, ExpelledWriteRecovery},
        key_claims::KeyClaim,
    },
    transfers::{backups::command::BackupCommand, standbys::command::StandbyCommand},
};
use bulkhead_model::{
    AccessKeyId, ClaimId, Epoch, Timestamp,
    restrictions::{Restriction, Restrictions},
};

#[test]
fn directory_format_13_encodings_match_release() {
    let mut restrictions = Restrictions::default();
    restrictions.lift(Restriction::ForbiddenRegion("r".into()));
    restrictions.impose(Restriction::RevokedOperatorToken("t".into()), Timestamp(3));

    let mut lines = GoldenLines::default();
    lines.add("Restrictions", &StoredRestrictions(restrictions.clone()));
    lines.add("Cell.Standalone", &certifying_cell(CertificateStatus::Standalone));
    lines.add("ReservedName", &ReservedBucketName(sample_account_id()));
    lines.add_command("MergeRestrictions", MergeRestrictions { account: None, restrictions, must_send_to_cell: true });
    lines.add(
        "WrittenOffCell",
        &WrittenOffCell { nodes: Vec::new(), unsent_writes_state: UnsentWritesState::Running("a".into()) },
    );

    lines.add_command("ReserveName", StandbyCommand::ReserveLostBucketName { bucket: "b".into(), claim: ClaimId(2) });
    lines.add_command(
        "NoteRescue",
        StandbyCommand::RecordWriteRecovery { cell: sample_cell_id(), write_recovery: UnsentWritesState::Discarded },
    );
    lines.add_command(
        "AddStandbyOfWrittenOff",
        StandbyCommand::AddStandbyOfWrittenOffAccount {
            account: sample_account_id(),
            cell: sample_cell_id(),
            copy_epoch: Epoch(4),
        },
    );

    let mut losses = Restrictions::default();
    losses.impose(Restriction::LostReplicas(Timestamp(2)), Timestamp(3));
    losses.impose(Restriction::LostChanges { cell: Some(sample_cell_id()), position: 5 }, Timestamp(3));
    lines.add("Losses", &StoredRestrictions(losses));

    let mut deletion = Restrictions::default();
    deletion.impose(Restriction::AccountDeletion, Timestamp(3));
    lines.add("Deletion", &StoredRestrictions(deletion));

    let mut misuse = Restrictions::default();
    misuse.impose(Restriction::MisusedToken("a".into()), Timestamp(3));
    lines.add("MisusedToken", &StoredRestrictions(misuse));

    let mut host_key = Restrictions::default();
    host_key.impose(Restriction::RevokedHostKey("a".into()), Timestamp(3));
    lines.add("RevokedHostKey", &StoredRestrictions(host_key));

    let mut voucher_key = Restrictions::default();
    voucher_key.impose(Restriction::RevokedSharedVoucherKey, Timestamp(3));
    lines.add("RevokedSharedVoucherKey", &StoredRestrictions(voucher_key));

    let mut expulsion = Restrictions::default();
    expulsion
        .impose(Restriction::ExpelledNode { cell: sample_cell_id(), node: bulkhead_model::NodeId(2) }, Timestamp(3));
    lines.add("ExpelledNode", &StoredRestrictions(expulsion));
    lines.add("TargetChanged", &BackupTargetChangedAt(Timestamp(3)));
    lines.add("ScheduleChanged", &BackupScheduleChangedAt(Timestamp(3)));
    lines.add_command(
        "ReserveNames",
        BackupCommand::ReserveBucketNames { account: sample_account_id(), names: vec!["b".into()] },
    );
    lines.add("LastCheckpoint", &LastFreshnessMarker { cell_created: Timestamp(2), committed_at: Timestamp(3) });
    lines.add_command(
        "RecordCheckpoint",
        RecordFreshnessMarker { cell: sample_cell_id(), created: Timestamp(2), at: Timestamp(3) },
    );

    let write_recovery =
        ExpelledWriteRecovery::Incomplete { accounts: Some(vec![sample_account_id()]), reason: "a".into() };
    lines.add(
        "ExpelledWrites",
        &ExpelledNode { cell_created: Timestamp(2), unsent_writes_state: write_recovery, loss_count: 4 },
    );
    let record =
        ExpelledNode { cell_created: Timestamp(2), unsent_writes_state: ExpelledWriteRecovery::Saved, loss_count: 4 };
    let node = bulkhead_model::NodeId(3);
    lines.add_command("RecordExpelledWrites", RecordExpelledWrites { cell: sample_cell_id(), node, record });
    lines.assert_matches(include_str!("v13.txt"));
}

#[test]
fn key_claim_encodings_match_release() {
    let account = sample_account_id();
    let key: AccessKeyId = "BK0AAAAAAAAAAAAAAAAA".parse().expect("a key id");
    let claim = KeyClaim { account, nonce: 7 };

    let mut lines = GoldenLines::default();
    lines.add("KeyClaim", &claim);
    lines.add_command("ClaimKeyId", CustomKeyCommand::ClaimKeyId { routing_id: key.clone(), claim });
    lines.add_command("ReleaseKeyId", CustomKeyCommand::ReleaseKeyId { routing_id: key.clone(), claim });
    lines.add_command("ActivateWithCustomKey", CustomKeyCommand::ActivateWithCustomKey { account, unused_key: key });
    lines.assert_matches(include_str!("v13_keys.txt"));
}
