//! Workers that see another target than the control plane, or have lost contact with it.

use super::{Setup, account, chain_names};
use crate::{
    backups::{
        archive::{Archive, BackupError, ChainHandle, SecretsKey, backup, days},
        task::{RestoreAccount, VerifyChain},
    },
    task::TaskError,
};
use bulkhead_api::{BackupPoint, RestoreOutcome};
use bulkhead_model::Epoch;
use bulkhead_moves::call::Failure;
use futures::{FutureExt as _, future::ready};
use std::fs;

async fn with_one_backup() -> (Setup, Archive, BackupPoint, ChainHandle) {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let point = setup.back_up(&archive, "a").await.expect("backed up");
    let handle = archive.handle(&archive.chain(account(), &point).await.expect("a chain"));
    (setup, archive, point, handle)
}

#[tokio::test]
async fn a_worker_needs_no_key_file_and_opens_neither_other_chains_nor_secrets() {
    let (mut setup, archive, first, handle) = with_one_backup().await;
    fs::remove_file(&setup.target.key_file).expect("removable");
    setup.source.needs_full = true;
    let other = setup.back_up(&archive, "b").await.expect("backed up");
    let (on_worker, chain) = handle.open(&setup.env).await.expect("its own chain");
    assert_eq!(chain.points(), [first]);
    assert!(on_worker.chain(account(), &other).await.is_err() && on_worker.secrets(&handle).is_err());
}

#[tokio::test]
async fn a_worker_declines_a_target_without_the_marker_or_an_index() {
    let (setup, _, point, chain) = with_one_backup().await;
    for file in [setup.path("bulkhead-backups.json"), setup.index(&point)] {
        let bytes = take(&file);
        let ended = setup.run(VerifyChain { chain: chain.clone() }).await;
        assert!(matches!(ended, Err(TaskError::Declined(_))), "{file:?}: {ended:?}");
        fs::write(&file, bytes).expect("writable");
    }
}

#[tokio::test]
async fn a_file_that_only_the_worker_lacks_is_not_damage() {
    let (setup, archive, point, chain) = with_one_backup().await;
    let file = setup.pack(&point);
    let bytes = take(&file);
    let report = setup.run(VerifyChain { chain }).await.expect("accepted");
    assert!(matches!(report.result, Err(BackupError::Damaged { .. })), "{report:?}");
    assert_eq!(archive.confirm(&report.gaps).await, Ok(()));
    fs::write(&file, bytes).expect("writable");
    assert!(matches!(archive.confirm(&report.gaps).await, Err(BackupError::Unavailable(_))));
}

#[tokio::test]
async fn a_reported_backup_counts_only_if_it_is_new_and_in_the_target() {
    let (setup, archive, old, _) = with_one_backup().await;
    for reported in [BackupPoint { index: 1, ..old.clone() }, old] {
        let ended = backup::back_up(&archive, &setup.source, &|_| ready(Ok(reported.clone())).boxed()).await;
        assert!(matches!(ended, Err(BackupError::Unavailable(_))), "{ended:?}");
    }
}

#[tokio::test]
async fn a_backup_that_is_dated_in_the_future_does_not_count() {
    let (setup, archive, first, _) = with_one_backup().await;
    let write = |chain| {
        setup.pass(days(1));
        setup.write(&archive, chain).inspect(|_| setup.env.clock.set_wall(first.at)).boxed()
    };
    let ended = backup::back_up(&archive, &setup.source, &write).await;
    assert!(matches!(&ended, Err(BackupError::Unavailable(why)) if why.contains("future")), "{ended:?}");
    assert_eq!(setup.back_up(&archive, "b").await.expect("backed up").chain, first.chain);
}

#[tokio::test]
async fn a_writer_continues_after_the_index_of_another_writer() {
    let (setup, archive, _, _) = with_one_backup().await;
    let rival = setup.back_up(&archive, "b").await.expect("backed up");
    let file = setup.index(&rival);
    let bytes = take(&file);
    setup.cell.lock().after_page = Some(Box::new(move |_| fs::write(file, bytes).expect("writable")));
    let point = setup.back_up(&archive, "c").await.expect("backed up");
    assert_eq!((&point.chain, point.index), (&rival.chain, 2));
    assert_eq!(setup.restore(&archive, &point).await.0.objects, 3);
    assert!(!setup.reports.lock().concat().contains("Unavailable"));
}

#[tokio::test]
async fn a_writer_adds_no_file_once_its_backup_is_stopped_or_removed() {
    let (setup, archive, point, handle) = with_one_backup().await;
    let follower = setup.cell.lock().follower.clone();
    let files = setup.path(&account().to_string());
    setup.cell.lock().keys.push("b".into());
    setup.cell.lock().after_page = Some(Box::new(|cell| cell.follower.clear()));
    assert!(matches!(setup.write(&archive, handle.clone()).await, Err(BackupError::Refused(_))));
    assert_eq!(archive.stored().await.points, [point]);

    setup.cell.lock().follower = follower;
    setup.cell.lock().after_page = Some(Box::new(move |_| fs::remove_dir_all(files).expect("removable")));
    assert!(setup.write(&archive, handle).await.is_err());
    assert!(chain_names(&archive).await.is_empty());
}

#[tokio::test]
async fn clock_jump_during_a_backup_does_not_date_it_in_the_future() {
    let (setup, archive, _, handle) = with_one_backup().await;
    let clock = setup.env.clock.clone();
    let tomorrow = clock.wall().plus(std::time::Duration::from_hours(24));
    setup.cell.lock().keys.push("b".into());
    setup.cell.lock().after_page = Some(Box::new(move |cell| {
        clock.set_wall(tomorrow);
        // The writer exports the page again, and dates the backup by that attempt.
        cell.fails_once = Some(Failure::Transient("an election".into()));
    }));

    assert!(setup.write(&archive, handle).await.expect("backed up").at < tomorrow);
}

#[tokio::test]
async fn a_writer_reports_a_transient_failure_and_completes_by_itself() {
    let (setup, archive, _, handle) = with_one_backup().await;
    setup.cell.lock().fails_once = Some(Failure::Transient("an election".into()));
    assert_eq!(setup.write(&archive, handle).await.expect("backed up").index, 1);
    assert!(setup.reports.lock().concat().contains("an election"));
}

#[tokio::test]
async fn a_full_backup_that_was_completed_but_not_recorded_is_not_made_again() {
    let (mut setup, archive, first, _) = with_one_backup().await;
    setup.source.needs_full = true;
    setup.source.due = first.at;
    setup.source.last_chain = Some(first.chain.clone());
    let full = setup.back_up(&archive, "b").await.expect("backed up");
    setup.back_up(&archive, "c").await.expect("backed up");
    assert_eq!(chain_names(&archive).await, [first.chain, full.chain]);
}

#[tokio::test]
async fn a_restore_skips_damaged_objects_only_when_it_is_told_to() {
    let (setup, archive, point, chain) = with_one_backup().await;
    fs::remove_file(setup.pack(&point)).expect("removable");
    let secrets = SecretsKey::Plain(archive.secrets(&chain).expect("the master key"));
    let task = RestoreAccount {
        chain,
        secrets,
        began: Epoch(1),
        outcome: RestoreOutcome::default(),
        skip: None,
        is_drill: false,
    };
    // The first report is lost.
    setup.run(task.clone()).await.expect("accepted");
    let found = setup.run(task.clone()).await.expect("accepted").state;
    assert_eq!((found.outcome.left_out, found.has_found_damage, setup.cell.lock().step), (1, true, 0));
    let done = setup.run(RestoreAccount { outcome: found.outcome, skip: found.lost, ..task }).await.expect("accepted");
    assert_eq!(
        (done.result, done.state.lost, done.state.outcome.left_out, setup.cell.lock().step),
        (Ok(()), None, 1, 1)
    );
}

/// Removes a file, and returns its contents.
fn take(file: &std::path::Path) -> Vec<u8> {
    let bytes = fs::read(file).expect("readable");
    fs::remove_file(file).expect("removable");
    bytes
}
