//! Tests of writing, restoring and pruning backup chains, including chains with damaged files.

use super::{BackupFixture, account, cell::content, chain_names};
use crate::backups::{
    archive::{
        BackupError, BackupListing, BackupRepository, ChainMarker, IndexSummary, chain::BackupPointRecord, days,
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
    FlipFirstRecord,
    FlipLastRecord,
    Delete,
}

impl Damage {
    fn apply(self, file: &Path) {
        let mut bytes = fs::read(file).expect("readable");
        let last = bytes.len() - 1;
        match self {
            Self::Truncate => bytes.truncate(last),
            Self::FlipFirstRecord => bytes[20] ^= 1,
            Self::FlipLastRecord => bytes[last] ^= 1,
            Self::Delete => {}
        }

        fs::remove_file(file).expect("removable");
        if !matches!(self, Self::Delete) {
            fs::write(file, bytes).expect("writable");
        }
    }
}

impl BackupFixture {
    pub(super) fn index_path(&self, point: &BackupPoint) -> PathBuf {
        self.path(&format!("{}/{}/{:08}.index", account(), point.chain, point.last_index_number))
    }

    /// Returns the path of the chain's only pack.
    pub(super) fn pack_path(&self, point: &BackupPoint) -> PathBuf {
        let mut packs = fs::read_dir(self.path(&format!("{}/{}/packs", account(), point.chain))).expect("listed");
        packs.next().expect("a pack").expect("listed").path()
    }

    /// Restores the bucket. Also returns whether the backup was found damaged.
    pub(super) async fn restore(&self, archive: &BackupRepository, point: &BackupPoint) -> (RestoreOutcome, bool) {
        let chain = archive.load_chain(account(), point).await.expect("a chain");
        let bucket = "bucket".into();
        let into = "bucket".into();
        let selection = ObjectSelection {
            bucket,
            prefix: String::new(),
            is_exact_key: false,
            destination_bucket: into,
            started_at: Timestamp(2),
            secrets_key: None,
        };

        let report =
            self.run_task(RestoreObjects { chain: archive.chain_handle(&chain), selection }).await.expect("accepted");
        report.result.expect("restored");
        (report.state.outcome, report.state.has_found_damage)
    }
}

#[tokio::test]
async fn incremental_backup_restores_newest_version_of_every_key() {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let mut points = Vec::new();
    for key in ["a", "b", "a"] {
        points.push(setup.back_up(&archive, key).await.expect("backed up"));
    }

    assert_eq!(chain_names(&archive).await.len(), 1);
    let stored = archive.stored_backups().await;
    assert_eq!((&stored.points, stored.display_name.as_deref()), (&points, Some("team")));
    assert_eq!(setup.restore(&archive, &points[2]).await.0.objects, 2);
    assert_eq!(setup.cell.lock().restored_chunks, [(1, content(1)), (2, content(2))].into());
}

#[tokio::test]
async fn restore_counts_stored_and_verified_objects_and_lists_the_rest() {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let first = setup.back_up(&archive, "in a damaged pack").await.expect("backed up");
    let pack = setup.pack_path(&first);
    setup.cell.lock().keys.extend(["skipped", "intact"].map(String::from));

    let point = setup.back_up(&archive, "damaged at its end").await.expect("backed up");
    Damage::FlipLastRecord.apply(&pack);
    let (outcome, has_found_damage) = setup.restore(&archive, &point).await;
    assert_eq!((outcome.objects, outcome.skipped_count, has_found_damage), (2, 2, true));
    assert_eq!(outcome.skipped_examples[0], "bucket/skipped: the cell's reason");
    assert!(outcome.skipped_examples[1].starts_with("bucket/in a damaged pack: "), "{outcome:?}");
    assert_eq!(setup.cell.lock().restored_chunks, [(3, content(3))].into());
}

#[tokio::test]
async fn unusable_backup_is_replaced_even_if_chain_is_not_marked() {
    let mut setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let first = setup.back_up(&archive, "a").await.expect("backed up");
    setup.source.needs_full_backup = true;
    assert_ne!(setup.back_up(&archive, "b").await.expect("backed up").chain, first.chain);
}

#[tokio::test]
async fn damaged_index_or_incomplete_pack_starts_new_chain() {
    let index_faults = [Damage::Truncate, Damage::FlipFirstRecord, Damage::FlipLastRecord, Damage::Delete];
    let pack_faults = [Damage::Truncate, Damage::Delete];
    for (is_index, damage) in
        index_faults.map(|damage| (true, damage)).into_iter().chain(pack_faults.map(|damage| (false, damage)))
    {
        let setup = BackupFixture::new().await;
        let archive = setup.open_repository().await;
        let first = setup.back_up(&archive, "a").await.expect("backed up");
        let file = if is_index { setup.index_path(&first) } else { setup.pack_path(&first) };
        setup.back_up(&archive, "b").await.expect("backed up");
        damage.apply(&file);

        let point = setup.back_up(&archive, "c").await.expect("backed up");
        assert_ne!(point.chain, first.chain, "{damage:?} of {file:?}");
        assert_eq!(setup.restore(&archive, &point).await.0.objects, 3);
        assert_eq!(
            archive.list_backups(account(), Vec::new()).await.expect("listed").newer_index_error,
            None,
            "damage in an older chain is not reported as trailing damage"
        );
    }
}

#[tokio::test]
async fn damaged_newest_index_is_reported_as_trailing_damage() {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let first = setup.back_up(&archive, "a").await.expect("backed up");
    let second = setup.back_up(&archive, "b").await.expect("backed up");
    Damage::FlipFirstRecord.apply(&setup.index_path(&second));

    let BackupListing { backups: stored, newer_index_error: trailing_damage, .. } =
        archive.list_backups(account(), Vec::new()).await.expect("listed");
    assert_eq!(stored.points, [first]);
    assert!(matches!(trailing_damage, Some(BackupError::Damaged { .. })), "{trailing_damage:?}");
}

#[tokio::test]
async fn chain_that_failed_drill_is_replaced_once_despite_clock_regression() {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let first = setup.back_up(&archive, "a").await.expect("backed up");
    for _ in 0..2 {
        archive.add_marker(account(), &first.chain, ChainMarker::Damaged).await.expect("adding a marker is idempotent");
    }

    setup.env.clock.set_wall_time(first.at.minus(days(1)));
    let second = setup.back_up(&archive, "b").await.expect("backed up");
    let third = setup.back_up(&archive, "c").await.expect("backed up");
    assert_eq!(chain_names(&archive).await, [first.chain, second.chain.clone()]);
    assert_eq!((third.chain, third.last_index_number), (second.chain, 1));
}

#[tokio::test]
async fn expired_chain_is_removed_only_after_newer_one_is_verified() {
    let mut setup = BackupFixture::new().await;
    setup.target.full_interval_days = 0;
    setup.target.keep_days = 1;

    let archive = setup.open_repository().await;
    let intact_backup = setup.back_up(&archive, "a").await.expect("backed up");
    let damaged_backup = setup.back_up(&archive, "b").await.expect("backed up");
    setup.prune(&archive, &damaged_backup.chain).await.expect("nothing has expired");
    Damage::FlipLastRecord.apply(&setup.pack_path(&damaged_backup));
    setup.advance_clock(days(2));
    assert!(matches!(setup.prune(&archive, &damaged_backup.chain).await, Err(BackupError::Damaged { .. })));
    assert_eq!(chain_names(&archive).await, [intact_backup.chain, damaged_backup.chain.clone()]);
    assert!(setup.path(&format!("{}/{}/damaged", account(), damaged_backup.chain)).exists());

    let newest = setup.back_up(&archive, "c").await.expect("backed up");
    setup.prune(&archive, &newest.chain).await.expect("pruned");
    assert_eq!(chain_names(&archive).await, [damaged_backup.chain, newest.chain]);
}

#[tokio::test]
async fn expired_chains_are_kept_if_leader_finds_damage_that_worker_missed() {
    let cases: [fn(&BackupFixture, &BackupPoint); 5] = [
        |setup, new| fs::write(setup.index_path(new).with_file_name("damaged"), "").expect("writable"),
        |setup, new| fs::write(setup.index_path(new).with_file_name("00000001.index"), "").expect("writable"),
        |setup, new| Damage::Delete.apply(&setup.index_path(new)),
        |setup, new| Damage::Truncate.apply(&setup.index_path(new)),
        |setup, new| Damage::Delete.apply(&setup.pack_path(new)),
    ];

    for (case, damage) in cases.into_iter().enumerate() {
        let mut setup = BackupFixture::new().await;
        setup.target.full_interval_days = 0;
        setup.target.keep_days = 0;

        let archive = setup.open_repository().await;
        let old = setup.back_up(&archive, "a").await.expect("backed up");
        let new = setup.back_up(&archive, "b").await.expect("backed up");
        damage(&setup, &new);

        let result = archive.prune(account(), &new.chain, |_| async { Ok(()) }).await;
        assert!(matches!(result, Err(BackupError::Damaged { .. })), "case {case}: {result:?}");
        assert_eq!(chain_names(&archive).await, [old.chain, new.chain]);
    }
}

#[tokio::test]
async fn wrong_key_and_unmounted_target_are_rejected() {
    let setup = BackupFixture::new().await;
    let open =
        async || BackupRepository::open(setup.target.clone(), &setup.env).await.err().map(|error| error.to_string());
    assert!(open().await.is_some_and(|message| message.contains("target is mounted")));
    setup.open_repository().await;
    assert_eq!(open().await, None);
    fs::write(&setup.target.key_file, "1e".repeat(32)).expect("writable");
    assert!(open().await.is_some_and(|message| message.contains("does not match the backups")));
}

#[tokio::test]
async fn byte_order_mark_in_key_file_is_ignored() {
    let setup = BackupFixture::new().await;
    setup.open_repository().await;
    let key = fs::read_to_string(&setup.target.key_file).expect("readable");
    fs::write(&setup.target.key_file, format!("\u{feff}{key}\r\n")).expect("writable");
    assert!(BackupRepository::open(setup.target.clone(), &setup.env).await.is_ok());
}

#[test]
fn summary_without_account_name_is_readable() {
    let json = r#"{"cell":"c1","epoch":1,"regions":[],"position":"","packs":[],"pages":[9],"blobs":[],"point":null}"#;
    let summary: IndexSummary = serde_json::from_str(json).expect("the original format is still readable");
    assert_eq!((summary.page_sizes, summary.account_name), (vec![9], None));
}

#[test]
fn point_json_matches_released_format() {
    let digests_json = r#"{"standing":{"Serving":{"epoch":1}},"account":{"rows":4,"sum":[5,6,7,8]},"buckets":{}}"#;
    let json = format!(r#"{{"at":1,"objects":2,"bytes":3,"proof":{digests_json}}}"#);
    let point: BackupPointRecord = serde_json::from_str(&json).expect("the original format is still readable");
    assert_eq!(serde_json::to_string(&point).expect("plain data"), json);
}

#[tokio::test]
async fn backup_reports_copied_bytes() {
    let setup = BackupFixture::new().await;
    let point = setup.back_up(&setup.open_repository().await, "a").await.expect("a backup");
    let progress = *setup.source.progress.lock();
    assert_eq!((progress.copied_bytes, progress.total_bytes), (content(0).len() as u64, Some(point.bytes)));
}
