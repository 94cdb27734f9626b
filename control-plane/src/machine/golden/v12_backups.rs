//! Golden bytes of the formats that version 12 added for unusable backups and failed drills.

use super::{GoldenLines, sample_account_id};
use crate::transfers::backups::{command::BackupCommand, record::BackupRecord};
use bulkhead_api::AccountBackupStatus;
use bulkhead_model::Timestamp;

#[test]
fn backup_marker_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let account = sample_account_id();
    lines.add_command("ReplaceBackup", BackupCommand::ReplaceBackup { account });
    lines.add_command("KeepDrill", BackupCommand::KeepDrill { account });
    let backup =
        AccountBackupStatus { account_id: account, last_point: None, due_at: Timestamp(300), last_error: None };
    lines.add("BackupRecord", &BackupRecord { backup, is_stopped: false, is_unusable: true });
    lines.assert_matches(include_str!("v12_backups.txt"));
}
