//! Tests of how the leader extends the backup of the audit log.

use super::{controller::AuditBackupController, record::AuditFileRecord, rules::chain::ChainChecker};
use crate::{
    directory::{command::Command, read, record::AuditRecord},
    limits::backups::AUDIT_FILE_TEXT_BYTES,
    testing::ControlPlaneFixture,
    transfers::backups::tests::fixture_with_backup_target,
};
use bulkhead_api::{AuditFile, AuditFilePage, AuditFindingKind};
use bulkhead_model::{FleetId, Timestamp};
use bulkhead_worker::backups::repository::{BackupRepository, RawAuditFile, audit_file_path};
use http::{Method, StatusCode};
use std::{fs, path::PathBuf};

async fn add_entry(fixture: &ControlPlaneFixture, target: &str) {
    fixture.propose(Command::RecordAuditEntry { action: "Test".into(), target: target.into() }).await;
}

/// Adds an entry, and lets the controller write one file.
async fn add_and_back_up(fixture: &ControlPlaneFixture, controller: &mut AuditBackupController, target: &str) {
    add_entry(fixture, target).await;
    assert_eq!(controller.back_up_if_due().await, Ok(false));
}

async fn read_files(fixture: &ControlPlaneFixture) -> Vec<AuditFile> {
    let mut files: Vec<AuditFile> = Vec::new();
    loop {
        let path = format!("/v1/audit/files?after={}", files.last().map_or(0, |file| file.number));
        let (status, body) = fixture.call_api(Method::GET, &path, None).await;
        assert_eq!(status, StatusCode::OK, "{body}");

        let page: AuditFilePage = serde_json::from_value(body).expect("a page");
        if page.files.is_empty() {
            return files;
        }
        files.extend(page.files);
    }
}

/// Returns the targets of the backed-up test entries, and the findings of the chain.
async fn read_backup(fixture: &ControlPlaneFixture) -> (Vec<String>, Vec<AuditFindingKind>) {
    let files = read_files(fixture).await;
    let mut checker = ChainChecker::default();
    files.iter().for_each(|file| checker.add(file));

    let entries = files.into_iter().filter_map(|file| file.contents).flat_map(|contents| contents.entries);
    let targets = entries.filter(|entry| entry.action == "Test").map(|entry| entry.target).collect();
    (targets, checker.finish(Timestamp(0)).into_iter().map(|finding| finding.kind).collect())
}

fn local_path(fixture: &ControlPlaneFixture, number: u64) -> PathBuf {
    fixture.temp_dir.path().join("backup-target").join(audit_file_path(number))
}

#[tokio::test]
async fn new_leader_continues_the_chain_and_writes_nothing_twice() {
    let (fixture, _) = fixture_with_backup_target().await;
    add_and_back_up(&fixture, &mut AuditBackupController::new(fixture.cx.clone()), "private-name").await;

    let mut new_leader = AuditBackupController::new(fixture.cx.clone());
    assert_eq!(new_leader.back_up_if_due().await, Ok(false));
    add_and_back_up(&fixture, &mut new_leader, "b").await;

    assert_eq!(read_backup(&fixture).await, (vec!["private-name".into(), "b".into()], vec![]));
    assert_eq!(read_files(&fixture).await.len(), 2);
    let stored = fs::read(local_path(&fixture, 1)).expect("readable");
    assert!(!String::from_utf8_lossy(&stored).contains("private-name"));
}

#[tokio::test]
async fn backlog_is_split_into_files_without_a_pause() {
    let (fixture, _) = fixture_with_backup_target().await;
    let targets = vec!["x".repeat(AUDIT_FILE_TEXT_BYTES / 8); 12];
    for target in &targets {
        add_entry(&fixture, target).await;
    }

    let mut controller = AuditBackupController::new(fixture.cx.clone());
    assert_eq!(controller.back_up_if_due().await, Ok(true));
    assert_eq!(controller.back_up_if_due().await, Ok(false));
    assert!(read_backup(&fixture).await == (targets, vec![]));
}

#[tokio::test]
async fn removed_last_file_is_written_again_and_leaves_a_gap() {
    let (fixture, _) = fixture_with_backup_target().await;
    let mut controller = AuditBackupController::new(fixture.cx.clone());
    add_and_back_up(&fixture, &mut controller, "a").await;
    add_and_back_up(&fixture, &mut controller, "b").await;

    fs::remove_file(local_path(&fixture, 2)).expect("the file exists");
    add_and_back_up(&fixture, &mut controller, "c").await;
    let all = ["a", "b", "c"].map(String::from).to_vec();
    assert_eq!(read_backup(&fixture).await, (all, vec![AuditFindingKind::MissingFiles]));
}

#[tokio::test]
async fn file_that_is_copied_to_a_later_number_is_reported_and_does_not_stop_the_backup() {
    let (fixture, _) = fixture_with_backup_target().await;
    let mut controller = AuditBackupController::new(fixture.cx.clone());
    add_and_back_up(&fixture, &mut controller, "a").await;

    // The next file is the first of a new folder.
    fs::copy(local_path(&fixture, 1), local_path(&fixture, 999)).expect("writable");
    add_and_back_up(&fixture, &mut controller, "b").await;
    add_and_back_up(&fixture, &mut controller, "c").await;

    let all = ["a", "b", "c"].map(String::from).to_vec();
    assert_eq!(read_backup(&fixture).await, (all, vec![AuditFindingKind::MissingFiles, AuditFindingKind::DamagedFile]));
    assert!(
        local_path(&fixture, 1_001).ends_with("audit/000001/000001001.log") && local_path(&fixture, 1_001).exists()
    );
}

/// Writes the second file as another state of the directory would have. That state has two other entries in place of
/// the newest `replaced_count` ones.
async fn write_file_with_lost_entries(
    fixture: &ControlPlaneFixture,
    repository: &BackupRepository,
    replaced_count: u64,
) {
    let log = read::audit_entries(&fixture.cx.directory.local_view(), 0, usize::MAX).expect("readable");
    let (newest_sequence, newest_entry) = log.last().cloned().expect("the log has entries");
    let lost = AuditFileRecord {
        fleet: FleetId(1),
        written_at: newest_entry.at,
        previous_digest: Some(repository.read_audit_file(1).await.expect("readable").digest),
        first_sequence: newest_sequence + 1 - replaced_count,
        entries: vec![AuditRecord { target: "lost".into(), ..newest_entry }; 2],
        claim: None,
    };
    repository.write_audit_file(2, &lost.encode()).await.expect("writable");
}

#[tokio::test]
async fn entries_that_the_directory_lost_stay_in_the_backup() {
    let (fixture, repository) = fixture_with_backup_target().await;
    let mut controller = AuditBackupController::new(fixture.cx.clone());
    add_and_back_up(&fixture, &mut controller, "a").await;
    write_file_with_lost_entries(&fixture, &repository, 0).await;

    add_and_back_up(&fixture, &mut controller, "b").await;
    let all = ["a", "lost", "lost", "b"].map(String::from).to_vec();
    assert_eq!(read_backup(&fixture).await, (all, vec![AuditFindingKind::LostEntries]));
}

#[tokio::test]
async fn second_recovery_that_brings_back_lost_entries_writes_them_again() {
    let (fixture, repository) = fixture_with_backup_target().await;
    let mut controller = AuditBackupController::new(fixture.cx.clone());
    add_entry(&fixture, "a").await;
    add_and_back_up(&fixture, &mut controller, "b").await;
    write_file_with_lost_entries(&fixture, &repository, 2).await;

    add_and_back_up(&fixture, &mut controller, "c").await;
    let all = ["a", "b", "lost", "lost", "a", "b", "c"].map(String::from).to_vec();
    assert_eq!(read_backup(&fixture).await, (all, vec![AuditFindingKind::LostEntries; 2]));
}

#[tokio::test]
async fn nothing_is_written_to_the_target_of_another_fleet() {
    let (fixture, mut repository) = fixture_with_backup_target().await;
    repository.take_over_ownership(FleetId(2)).await.expect("writable");
    add_and_back_up(&fixture, &mut AuditBackupController::new(fixture.cx.clone()), "a").await;
    assert_eq!(read_files(&fixture).await, []);
}

#[test]
fn documented_file_is_read_and_written() {
    let text = concat!(
        r#"{"fleet":"00000000000000000000000000000001","written_at":9,"previous_digest":"ab","first_sequence":4,"#,
        r#""entries":[{"at":8,"who":"admin","what":"CreateToken","target":"token ci","before":null,"after":"{}"}]}"#,
    );
    let record = AuditFileRecord::decode(&RawAuditFile { digest: String::new(), plaintext: Some(text.into()) });
    assert_eq!(record.map(|record| record.encode()), Some(text.into()));
}
