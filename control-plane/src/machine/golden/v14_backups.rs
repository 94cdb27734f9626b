//! Golden bytes of the records and commands that directory format 14 added for backups.

use super::{GoldenLines, sample_account_id};
use crate::{
    directory::record::backups::{ExpiringBackups, TargetJob, TargetJobErrors},
    transfers::backups::command::TargetJobCommand,
};
use bulkhead_model::Timestamp;

#[test]
fn backup_expiry_and_job_error_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let purged_at = Timestamp(4);
    lines.add("ExpiringBackups", &ExpiringBackups { purged_at });
    lines.add_command("EndBackupExpiry", TargetJobCommand::EndBackupExpiry { account: sample_account_id(), purged_at });

    let job = TargetJob::Expiry;
    lines.add("TargetJobErrors", &TargetJobErrors { errors: [(job, "e".into())].into() });
    lines.add_command("RecordTargetJobError", TargetJobCommand::RecordTargetJobError { job, error: Some("e".into()) });
    lines.assert_matches(include_str!("v14_backups.txt"));
}
