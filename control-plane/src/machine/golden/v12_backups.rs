//! Golden bytes of the records and commands that directory format 12 added to mark a backup as unusable, and to keep
//! the result of a restore drill. The labels in the golden file never change, so some are former names of types and
//! variants.

use super::{GoldenLines, sample_account_id};
use crate::transfers::backups::{command::BackupCommand, record::BackupRecord};
use bulkhead_api::AccountBackupStatus;
use bulkhead_model::Timestamp;

#[test]
fn unusable_backup_and_drill_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let account = sample_account_id();
    lines.add_command("ReplaceBackup", BackupCommand::MarkBackupUnusable { account });
    lines.add_command("KeepDrill", BackupCommand::PreserveLastDrill { account });
    let backup =
        AccountBackupStatus { account_id: account, last_backup: None, due_at: Timestamp(300), last_error: None };
    lines.add(
        "BackupRecord",
        &BackupRecord { backup, is_stopped: false, is_unusable: true, requests: Default::default() },
    );
    lines.assert_matches(include_str!("v12_backups.txt"));
}
