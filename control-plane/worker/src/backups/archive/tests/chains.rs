//! Writing, restoring and pruning chains, with damaged files.

use super::{Setup, account, cell::content, chain_names};
use crate::backups::{
    archive::{Archive, BackupError, Note, Summary, Survey, chain::Point, days, reader::Selection},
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

impl Setup {
    pub(super) fn index(&self, point: &BackupPoint) -> PathBuf {
        self.path(&format!("{}/{}/{:08}.index", account(), point.chain, point.index))
    }

    /// The pack of a chain that has only one.
    pub(super) fn pack(&self, point: &BackupPoint) -> PathBuf {
        let mut packs = fs::read_dir(self.path(&format!("{}/{}/packs", account(), point.chain))).expect("listed");
        packs.next().expect("a pack").expect("listed").path()
    }

    /// Restores the bucket. Also returns whether the backup was found damaged.
    pub(super) async fn restore(&self, archive: &Archive, point: &BackupPoint) -> (RestoreOutcome, bool) {
        let chain = archive.chain(account(), point).await.expect("a chain");
        let (bucket, into) = ("bucket".into(), "bucket".into());
        let wanted =
            Selection { bucket, prefix: String::new(), is_one_key: false, into, began: Timestamp(2), secrets: None };
        let report = self.run(RestoreObjects { chain: archive.handle(&chain), wanted }).await.expect("accepted");
        report.result.expect("restored");
        (report.state.outcome, report.state.has_found_damage)
    }
}

#[tokio::test]
async fn an_incremental_backup_restores_the_newest_version_of_every_key() {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let mut points = Vec::new();
    for key in ["a", "b", "a"] {
        points.push(setup.back_up(&archive, key).await.expect("backed up"));
    }
    assert_eq!(chain_names(&archive).await.len(), 1);
    let stored = archive.stored().await;
    assert_eq!((&stored.points, stored.display_name.as_deref()), (&points, Some("team")));
    assert_eq!(setup.restore(&archive, &points[2]).await.0.objects, 2);
    assert_eq!(setup.cell.lock().restored, [(1, content(1)), (2, content(2))].into());
}

#[tokio::test]
async fn a_restore_counts_only_stored_and_verified_objects_and_lists_the_others() {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let first = setup.back_up(&archive, "in a damaged pack").await.expect("backed up");
    let pack = setup.pack(&first);
    setup.cell.lock().keys.extend(["skipped", "intact"].map(String::from));
    let point = setup.back_up(&archive, "damaged at its end").await.expect("backed up");
    Damage::FlipLastRecord.apply(&pack);
    let (outcome, has_found_damage) = setup.restore(&archive, &point).await;
    assert_eq!((outcome.objects, outcome.left_out, has_found_damage), (2, 2, true));
    assert_eq!(outcome.named[0], "bucket/skipped: the cell's reason");
    assert!(outcome.named[1].starts_with("bucket/in a damaged pack: "), "{outcome:?}");
    assert_eq!(setup.cell.lock().restored, [(3, content(3))].into());
}

#[tokio::test]
async fn an_unusable_backup_is_replaced_although_its_chain_is_not_marked() {
    let mut setup = Setup::new().await;
    let archive = setup.open().await;
    let first = setup.back_up(&archive, "a").await.expect("backed up");
    setup.source.needs_full = true;
    assert_ne!(setup.back_up(&archive, "b").await.expect("backed up").chain, first.chain);
}

#[tokio::test]
async fn a_damaged_index_or_an_incomplete_pack_starts_a_new_chain() {
    let indexes = [Damage::Truncate, Damage::FlipFirstRecord, Damage::FlipLastRecord, Damage::Delete];
    let packs = [Damage::Truncate, Damage::Delete];
    for (is_index, damage) in
        indexes.map(|damage| (true, damage)).into_iter().chain(packs.map(|damage| (false, damage)))
    {
        let setup = Setup::new().await;
        let archive = setup.open().await;
        let first = setup.back_up(&archive, "a").await.expect("backed up");
        let file = if is_index { setup.index(&first) } else { setup.pack(&first) };
        setup.back_up(&archive, "b").await.expect("backed up");
        damage.apply(&file);
        let point = setup.back_up(&archive, "c").await.expect("backed up");
        assert_ne!(point.chain, first.chain, "{damage:?} of {file:?}");
        assert_eq!(setup.restore(&archive, &point).await.0.objects, 3);
        assert_eq!(
            archive.survey(account(), Vec::new()).await.expect("listed").hiding,
            None,
            "the old damage hides no newer backup"
        );
    }
}

#[tokio::test]
async fn damage_in_the_newest_chain_is_reported_as_hiding_backups() {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let first = setup.back_up(&archive, "a").await.expect("backed up");
    let second = setup.back_up(&archive, "b").await.expect("backed up");
    Damage::FlipFirstRecord.apply(&setup.index(&second));
    let Survey { stored, hiding, .. } = archive.survey(account(), Vec::new()).await.expect("listed");
    assert_eq!(stored.points, [first]);
    assert!(matches!(hiding, Some(BackupError::Damaged { .. })), "{hiding:?}");
}

#[tokio::test]
async fn a_chain_that_failed_a_drill_is_replaced_once_even_if_the_clock_has_gone_back() {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let first = setup.back_up(&archive, "a").await.expect("backed up");
    for _ in 0..2 {
        archive.note(account(), &first.chain, Note::Damaged).await.expect("may be repeated");
    }
    setup.env.clock.set_wall(first.at.minus(days(1)));
    let second = setup.back_up(&archive, "b").await.expect("backed up");
    let third = setup.back_up(&archive, "c").await.expect("backed up");
    assert_eq!(chain_names(&archive).await, [first.chain, second.chain.clone()]);
    assert_eq!((third.chain, third.index), (second.chain, 1));
}

#[tokio::test]
async fn an_expired_chain_is_removed_only_when_a_newer_one_has_been_read_back() {
    let mut setup = Setup::new().await;
    setup.target.full_days = 0;
    setup.target.keep_days = 1;
    let archive = setup.open().await;
    let good = setup.back_up(&archive, "a").await.expect("backed up");
    let bad = setup.back_up(&archive, "b").await.expect("backed up");
    setup.prune(&archive, &bad.chain).await.expect("nothing has expired");
    Damage::FlipLastRecord.apply(&setup.pack(&bad));
    setup.pass(days(2));
    assert!(matches!(setup.prune(&archive, &bad.chain).await, Err(BackupError::Damaged { .. })));
    assert_eq!(chain_names(&archive).await, [good.chain, bad.chain.clone()]);
    assert!(setup.path(&format!("{}/{}/damaged", account(), bad.chain)).exists());

    let newest = setup.back_up(&archive, "c").await.expect("backed up");
    setup.prune(&archive, &newest.chain).await.expect("pruned");
    assert_eq!(chain_names(&archive).await, [bad.chain, newest.chain]);
}

#[tokio::test]
async fn expired_chains_stay_if_the_leader_finds_damage_that_the_worker_does_not_report() {
    let cases: [fn(&Setup, &BackupPoint); 5] = [
        |setup, new| fs::write(setup.index(new).with_file_name("damaged"), "").expect("writable"),
        |setup, new| fs::write(setup.index(new).with_file_name("00000001.index"), "").expect("writable"),
        |setup, new| Damage::Delete.apply(&setup.index(new)),
        |setup, new| Damage::Truncate.apply(&setup.index(new)),
        |setup, new| Damage::Delete.apply(&setup.pack(new)),
    ];
    for (case, damage) in cases.into_iter().enumerate() {
        let mut setup = Setup::new().await;
        setup.target.full_days = 0;
        setup.target.keep_days = 0;
        let archive = setup.open().await;
        let old = setup.back_up(&archive, "a").await.expect("backed up");
        let new = setup.back_up(&archive, "b").await.expect("backed up");
        damage(&setup, &new);
        let pruned = archive.prune(account(), &new.chain, |_| async { Ok(()) }).await;
        assert!(matches!(pruned, Err(BackupError::Damaged { .. })), "case {case}: {pruned:?}");
        assert_eq!(chain_names(&archive).await, [old.chain, new.chain]);
    }
}

#[tokio::test]
async fn a_wrong_key_and_an_unmounted_target_are_refused() {
    let setup = Setup::new().await;
    let open = async || Archive::open(setup.target.clone(), &setup.env).await.err().map(|error| error.to_string());
    assert!(open().await.is_some_and(|why| why.contains("target is mounted")));
    setup.open().await;
    assert_eq!(open().await, None);
    fs::write(&setup.target.key_file, "1e".repeat(32)).expect("writable");
    assert!(open().await.is_some_and(|why| why.contains("does not match the backups")));
}

#[tokio::test]
async fn a_byte_order_mark_in_the_key_file_does_not_change_the_key() {
    let setup = Setup::new().await;
    setup.open().await;
    let key = fs::read_to_string(&setup.target.key_file).expect("readable");
    fs::write(&setup.target.key_file, format!("\u{feff}{key}\r\n")).expect("writable");
    assert!(Archive::open(setup.target.clone(), &setup.env).await.is_ok());
}

#[test]
fn a_summary_without_the_name_of_its_account_is_read() {
    let json = r#"{"cell":"c1","epoch":1,"regions":[],"position":"","packs":[],"pages":[9],"blobs":[],"point":null}"#;
    let summary: Summary = serde_json::from_str(json).expect("the first format");
    assert_eq!((summary.pages, summary.name), (vec![9], None));
}

#[test]
fn a_point_has_the_json_that_it_was_released_with() {
    let proof = r#"{"standing":{"Serving":{"epoch":1}},"account":{"rows":4,"sum":[5,6,7,8]},"buckets":{}}"#;
    let json = format!(r#"{{"at":1,"objects":2,"bytes":3,"proof":{proof}}}"#);
    let point: Point = serde_json::from_str(&json).expect("the first format");
    assert_eq!(serde_json::to_string(&point).expect("plain data"), json);
}

#[tokio::test]
async fn a_backup_counts_the_bytes_that_it_has_copied() {
    let setup = Setup::new().await;
    let point = setup.back_up(&setup.open().await, "a").await.expect("a backup");
    let progress = *setup.source.progress.lock();
    assert_eq!((progress.copied_bytes, progress.total_bytes), (content(0).len() as u64, Some(point.bytes)));
}
