//! Golden bytes of what version 12 added for unusable backups and failed drills.

use super::{Lines, account};
use crate::transfers::backups::{command::BackupCommand, record::BackupRecord};
use bulkhead_api::AccountBackup;
use bulkhead_model::Timestamp;

#[test]
fn the_markers_of_backups_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    let account = account();
    lines.command("ReplaceBackup", BackupCommand::ReplaceBackup { account });
    lines.command("KeepDrill", BackupCommand::KeepDrill { account });
    let backup = AccountBackup { account_id: account, last: None, due: Timestamp(300), why: None };
    lines.add("BackupRecord", &BackupRecord { backup, is_stopped: false, is_unusable: true });
    lines.assert_pinned(include_str!("v12_backups.txt"));
}
