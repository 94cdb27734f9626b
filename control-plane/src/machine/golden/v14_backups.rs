//! Golden bytes of the records and commands that directory format 14 added for backups.

use super::{GoldenLines, sample_account_id};
use crate::{
    directory::record::{
        backups::{ExpiringBackups, TargetJob, TargetJobErrors},
        target_claims::{MissedPeriod, TargetClaims, TargetRole},
    },
    transfers::backups::{
        command::{ClaimChange, TargetJobCommand},
        record::BackupRecord,
    },
};
use bulkhead_api::{AccountBackupStatus, BackupRequests};
use bulkhead_model::Timestamp;
use bulkhead_worker::backups::repository::TargetClaimId;

#[test]
fn backup_expiry_and_job_error_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let purged_at = Timestamp(4);
    lines.add("ExpiringBackups", &ExpiringBackups { purged_at });
    lines.add_command("EndBackupExpiry", TargetJobCommand::EndBackupExpiry { account: sample_account_id(), purged_at });

    let job = TargetJob::Expiry;
    lines.add("TargetJobErrors", &TargetJobErrors { errors: [(job, "e".into())].into() });
    lines.add_command("RecordTargetJobError", TargetJobCommand::RecordTargetJobError { job, error: Some("e".into()) });

    let claim = TargetClaimId { number: 1, at: Timestamp(4), random: 7 };
    let claims = TargetClaims {
        role: TargetRole::OlderCopy,
        by_location: vec![("t".into(), vec![claim])],
        missed_period: Some(MissedPeriod { since: Timestamp(1), until: Timestamp(2) }),
        is_recovered: false,
        has_unreadable_revocations: false,
    };
    let announcement = ClaimChange::Announce { location: "t".into(), parent: None, claim };
    lines.add("TargetClaims", &claims);
    lines.add_command("ChangeClaims", TargetJobCommand::ChangeClaims(announcement));

    let account_id = sample_account_id();
    let backup = AccountBackupStatus { account_id, last_backup: None, due_at: Timestamp(300), last_error: None };
    let requests = BackupRequests { latest: 3, completed: 2 };
    lines.add("BackupRecord", &BackupRecord { backup, is_stopped: false, is_unusable: true, requests });
    lines.assert_matches(include_str!("v14_backups.txt"));
}
