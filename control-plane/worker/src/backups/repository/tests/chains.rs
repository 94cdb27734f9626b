//! Tests of writing, restoring and pruning backup chains, including chains with damaged files. A chain stores metadata
//! in *index files*, and object data in *pack files*.

use super::{BackupFixture, account, cell::blob_content, chain_names};
use crate::backups::{
    repository::{
        BackupError, BackupListing, BackupRepository, ChainMarker, IndexFileSummary, chain::BackupPointRecord, days,
        reader::ObjectSelection,
    },
    task::RestoreObjects,
};
use bulkhead_api::{BackupPoint, RestoreOutcome};
use bulkhead_model::Timestamp;
use std::{
    fs,
    path::{Path, PathBuf},
};

#[derive(Debug, Clone, Copy)]
enum Damage {
    Truncate,
    CorruptFirstRecord,
    CorruptLastRecord,
    Delete,
}

impl Damage {
    fn apply(self, file: &Path) {
        let mut bytes = fs::read(file).expect("readable");
        let last = bytes.len() - 1;
        match self {
            Self::Truncate => bytes.truncate(last),
            Self::CorruptFirstRecord => bytes[20] ^= 1,
            Self::CorruptLastRecord => bytes[last] ^= 1,
            Self::Delete => {}
        }

        fs::remove_file(file).expect("removable");
        if !matches!(self, Self::Delete) {
            fs::write(file, bytes).expect("writable");
        }
    }
}

impl BackupFixture {
    pub(super) fn index_file_path(&self, point: &BackupPoint) -> PathBuf {
        self.path(&format!("{}/{}/{:08}.index", account(), point.chain, point.last_index_number))
    }

    /// Returns the path of the chain's only pack file.
    pub(super) fn pack_file_path(&self, point: &BackupPoint) -> PathBuf {
        let mut pack_files = fs::read_dir(self.path(&format!("{}/{}/packs", account(), point.chain))).expect("listed");
        pack_files.next().expect("a pack").expect("listed").path()
    }

    /// Restores the bucket. Also returns whether the backup was found damaged.
    pub(super) async fn restore(&self, repository: &BackupRepository, point: &BackupPoint) -> (RestoreOutcome, bool) {
        let chain = repository.load_chain(account(), point).await.expect("a chain");
        let bucket = "bucket".into();
        let destination_bucket = "bucket".into();
        let selection = ObjectSelection {
            bucket,
            prefix: String::new(),
            is_single_key: false,
            destination_bucket,
            started_at: Timestamp(2),
            secrets_key: None,
        };

        self.expect_scan(repository, &chain, Some((selection.filter(), selection.started_at)));
        let report = self
            .run_task(RestoreObjects { chain: repository.chain_handle(&chain), selection })
            .await
            .expect("accepted");
        report.result.expect("restored");
        (report.state.outcome, report.state.has_found_damage)
    }
}

#[tokio::test]
async fn incremental_backup_restores_newest_version_of_every_key() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let mut points = vec![fixture.start_unsigned_chain(&repository, "a").await];
    for key in ["b", "a"] {
        points.push(fixture.put_and_back_up(&repository, key).await.expect("backed up"));
    }

    assert_eq!(chain_names(&repository).await.len(), 1);
    let stored = repository.stored_backups().await;
    assert_eq!((&stored.points, stored.display_name.as_deref()), (&points, Some("team")));
    assert_eq!(fixture.restore(&repository, &points[2]).await.0.objects, 2);
    assert_eq!(fixture.cell.lock().restored_chunks, [(1, blob_content(1)), (2, blob_content(2))].into());
}

#[tokio::test]
async fn restore_counts_stored_and_intact_objects_and_lists_skipped_ones() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let first_backup = fixture.start_unsigned_chain(&repository, "in a damaged pack").await;
    let pack_file = fixture.pack_file_path(&first_backup);
    fixture.cell.lock().keys.extend(["skipped", "intact"].map(String::from));

    let point = fixture.put_and_back_up(&repository, "damaged at its end").await.expect("backed up");
    Damage::CorruptLastRecord.apply(&pack_file);
    let (outcome, has_found_damage) = fixture.restore(&repository, &point).await;
    assert_eq!((outcome.objects, outcome.skipped_count, has_found_damage), (2, 2, true));
    assert_eq!(outcome.skipped_examples[0], "bucket/skipped: the cell's reason");
    assert!(outcome.skipped_examples[1].starts_with("bucket/in a damaged pack: "), "{outcome:?}");
    assert_eq!(fixture.cell.lock().restored_chunks, [(3, blob_content(3))].into());
}

#[tokio::test]
async fn unusable_backup_is_replaced_even_if_chain_is_not_marked_damaged() {
    let (mut fixture, repository) = BackupFixture::with_repository().await;
    let first_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    fixture.source.needs_full_backup = true;
    assert_ne!(fixture.put_and_back_up(&repository, "b").await.expect("backed up").chain, first_backup.chain);
}

#[tokio::test]
async fn damaged_index_file_or_incomplete_pack_file_starts_new_chain() {
    let index_file_damages = [Damage::Truncate, Damage::CorruptFirstRecord, Damage::CorruptLastRecord, Damage::Delete];
    let pack_file_damages = [Damage::Truncate, Damage::Delete];
    for (is_index_file, damage) in index_file_damages
        .map(|damage| (true, damage))
        .into_iter()
        .chain(pack_file_damages.map(|damage| (false, damage)))
    {
        let (fixture, repository) = BackupFixture::with_repository().await;
        let first_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");
        let file =
            if is_index_file { fixture.index_file_path(&first_backup) } else { fixture.pack_file_path(&first_backup) };
        fixture.put_and_back_up(&repository, "b").await.expect("backed up");
        damage.apply(&file);

        let point = fixture.put_and_back_up(&repository, "c").await.expect("backed up");
        assert_ne!(point.chain, first_backup.chain, "{damage:?} of {file:?}");
        assert_eq!(fixture.restore(&repository, &point).await.0.objects, 3);
        assert_eq!(
            repository.list_backups(account(), Vec::new()).await.expect("listed").unreadable_backup_error,
            None,
            "a damaged index file in an older chain cannot hide a newer backup"
        );
    }
}

#[tokio::test]
async fn damaged_newest_index_file_is_reported_as_unreadable_backup() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let first_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    let second_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    Damage::CorruptFirstRecord.apply(&fixture.index_file_path(&second_backup));

    let BackupListing { backups: stored, unreadable_backup_error, .. } =
        repository.list_backups(account(), Vec::new()).await.expect("listed");
    assert_eq!(stored.points, [first_backup]);
    assert!(matches!(unreadable_backup_error, Some(BackupError::Damaged { .. })), "{unreadable_backup_error:?}");
}

#[tokio::test]
async fn chain_marked_damaged_is_replaced_once_even_if_clock_goes_back() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let first_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    for _ in 0..2 {
        repository
            .add_marker(account(), &first_backup.chain, ChainMarker::Damaged)
            .await
            .expect("adding a marker is idempotent");
    }

    fixture.env.clock.set_manual_time(first_backup.at.minus(days(1)));
    let second_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    let third_backup = fixture.put_and_back_up(&repository, "c").await.expect("backed up");
    assert_eq!(chain_names(&repository).await, [first_backup.chain, second_backup.chain.clone()]);
    assert_eq!((third_backup.chain, third_backup.last_index_number), (second_backup.chain, 1));
}

#[tokio::test]
async fn chains_are_replaced_and_pruned_as_usual_after_a_clock_was_ahead() {
    let mut fixture = BackupFixture::new().await;
    fixture.target.full_interval_days = 7;
    fixture.target.keep_days = 1;
    let repository = fixture.open_repository().await;
    let now = fixture.env.clock.wall_time();
    fixture.advance_clock(days(100));
    let future_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");

    fixture.env.clock.set_manual_time(now);
    let first_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    fixture.prune(&repository, &first_backup.chain).await.expect("nothing has expired");
    assert_eq!(chain_names(&repository).await, [future_backup.chain, first_backup.chain.clone()]);

    fixture.advance_clock(days(8));
    let second_backup = fixture.put_and_back_up(&repository, "c").await.expect("backed up");
    fixture.prune(&repository, &second_backup.chain).await.expect("pruned");
    assert_eq!(chain_names(&repository).await, [first_backup.chain, second_backup.chain]);
}

#[tokio::test]
async fn expired_chain_is_removed_only_after_newer_one_is_verified() {
    let mut fixture = BackupFixture::new().await;
    fixture.target.full_interval_days = 0;
    fixture.target.keep_days = 1;

    let repository = fixture.open_repository().await;
    let intact_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    let damaged_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    fixture.prune(&repository, &damaged_backup.chain).await.expect("nothing has expired");
    Damage::CorruptLastRecord.apply(&fixture.pack_file_path(&damaged_backup));
    fixture.advance_clock(days(2));
    assert!(matches!(fixture.prune(&repository, &damaged_backup.chain).await, Err(BackupError::Damaged { .. })));
    assert_eq!(chain_names(&repository).await, [intact_backup.chain, damaged_backup.chain.clone()]);
    assert!(fixture.path(&format!("{}/{}/damaged", account(), damaged_backup.chain)).exists());

    let newest_backup = fixture.put_and_back_up(&repository, "c").await.expect("backed up");
    fixture.prune(&repository, &newest_backup.chain).await.expect("pruned");
    assert_eq!(chain_names(&repository).await, [damaged_backup.chain, newest_backup.chain]);
}

#[tokio::test]
async fn expired_chains_are_kept_if_leader_finds_damage_that_worker_missed() {
    let cases: [fn(&BackupFixture, &BackupPoint); 5] = [
        |fixture, new_backup| {
            fs::write(fixture.index_file_path(new_backup).with_file_name("damaged"), "").expect("writable")
        },
        |fixture, new_backup| {
            fs::write(fixture.index_file_path(new_backup).with_file_name("00000001.index"), "").expect("writable")
        },
        |fixture, new_backup| Damage::Delete.apply(&fixture.index_file_path(new_backup)),
        |fixture, new_backup| Damage::Truncate.apply(&fixture.index_file_path(new_backup)),
        |fixture, new_backup| Damage::Delete.apply(&fixture.pack_file_path(new_backup)),
    ];

    for (case, damage) in cases.into_iter().enumerate() {
        let mut fixture = BackupFixture::new().await;
        fixture.target.full_interval_days = 0;
        fixture.target.keep_days = 0;

        let repository = fixture.open_repository().await;
        let old_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");
        let new_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
        damage(&fixture, &new_backup);

        let result = repository.prune(account(), &new_backup.chain, |_| async { Ok(()) }).await;
        assert!(matches!(result, Err(BackupError::Damaged { .. })), "case {case}: {result:?}");
        assert_eq!(chain_names(&repository).await, [old_backup.chain, new_backup.chain]);
    }
}

#[tokio::test]
async fn wrong_key_and_unmounted_target_are_rejected() {
    let fixture = BackupFixture::new().await;
    let open = async || {
        BackupRepository::open(fixture.target.clone(), &fixture.env).await.err().map(|error| error.to_string())
    };
    assert!(open().await.is_some_and(|message| message.contains("target is mounted")));
    fixture.open_repository().await;
    assert_eq!(open().await, None);
    fs::write(&fixture.target.key_file, "1e".repeat(32)).expect("writable");
    assert!(open().await.is_some_and(|message| message.contains("does not match the backups")));
}

#[tokio::test]
async fn byte_order_mark_in_key_file_is_ignored() {
    let fixture = BackupFixture::new().await;
    fixture.open_repository().await;
    let key = fs::read_to_string(&fixture.target.key_file).expect("readable");
    fs::write(&fixture.target.key_file, format!("\u{feff}{key}\r\n")).expect("writable");
    assert!(BackupRepository::open(fixture.target.clone(), &fixture.env).await.is_ok());
}

#[test]
fn index_file_summary_without_account_name_is_readable() {
    let json = r#"{"cell":"c1","epoch":1,"regions":[],"position":"","packs":[],"pages":[9],"blobs":[],"point":null}"#;
    let summary: IndexFileSummary = serde_json::from_str(json).expect("the original format is still readable");
    assert_eq!((summary.page_sizes, summary.account_name), (vec![9], None));
}

#[test]
fn backup_point_json_matches_released_format() {
    let digests_json = r#"{"standing":{"Serving":{"epoch":1}},"account":{"rows":4,"sum":[5,6,7,8]},"buckets":{}}"#;
    let json = format!(r#"{{"at":1,"objects":2,"bytes":3,"proof":{digests_json}}}"#);
    let point: BackupPointRecord = serde_json::from_str(&json).expect("the original format is still readable");
    assert_eq!(serde_json::to_string(&point).expect("plain data"), json);
}

#[tokio::test]
async fn backup_reports_copied_bytes() {
    let fixture = BackupFixture::new().await;
    let point = fixture.put_and_back_up(&fixture.open_repository().await, "a").await.expect("a backup");
    let progress = *fixture.source.progress.lock();
    assert_eq!((progress.copied_bytes, progress.total_bytes), (blob_content(0).len() as u64, Some(point.bytes)));
}
