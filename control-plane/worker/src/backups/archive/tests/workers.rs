//! Tests of workers that see a different target than the control plane, or have lost contact with it.

use super::{BackupFixture, account, chain_names};
use crate::{
    backups::{
        archive::{BackupError, BackupRepository, ChainHandle, SecretsKey, backup, days},
        task::{RestoreAccount, VerifyChain},
    },
    task::TaskError,
};
use bulkhead_api::{BackupPoint, RestoreOutcome};
use bulkhead_model::Epoch;
use bulkhead_transfer::call::TransferFailure;
use futures::{FutureExt as _, future::ready};
use std::fs;

async fn setup_with_one_backup() -> (BackupFixture, BackupRepository, BackupPoint, ChainHandle) {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let point = setup.back_up(&archive, "a").await.expect("backed up");
    let handle = archive.chain_handle(&archive.load_chain(account(), &point).await.expect("a chain"));
    (setup, archive, point, handle)
}

#[tokio::test]
async fn worker_needs_no_key_file_and_cannot_open_other_chains_or_secrets() {
    let (mut setup, archive, first, handle) = setup_with_one_backup().await;
    fs::remove_file(&setup.target.key_file).expect("removable");
    setup.source.needs_full_backup = true;

    let other = setup.back_up(&archive, "b").await.expect("backed up");
    let (worker_archive, chain) = handle.open(&setup.env).await.expect("the handle opens its own chain");
    assert_eq!(chain.backup_points(), [first]);
    assert!(
        worker_archive.load_chain(account(), &other).await.is_err() && worker_archive.secrets_key(&handle).is_err()
    );
}

#[tokio::test]
async fn worker_declines_target_with_missing_marker_or_index() {
    let (setup, _, point, chain) = setup_with_one_backup().await;
    for file in [setup.path("bulkhead-backups.json"), setup.index_path(&point)] {
        let bytes = take_file(&file);
        let result = setup.run_task(VerifyChain { chain: chain.clone() }).await;
        assert!(matches!(result, Err(TaskError::Declined(_))), "{file:?}: {result:?}");
        fs::write(&file, bytes).expect("writable");
    }
}

#[tokio::test]
async fn file_missing_only_on_worker_is_not_damage() {
    let (setup, archive, point, chain) = setup_with_one_backup().await;
    let file = setup.pack_path(&point);
    let bytes = take_file(&file);
    let report = setup.run_task(VerifyChain { chain }).await.expect("accepted");
    assert!(matches!(report.result, Err(BackupError::Damaged { .. })), "{report:?}");
    assert_eq!(archive.confirm_missing_files(&report.missing_files).await, Ok(()));
    fs::write(&file, bytes).expect("writable");
    assert!(matches!(archive.confirm_missing_files(&report.missing_files).await, Err(BackupError::Unavailable(_))));
}

#[tokio::test]
async fn reported_backup_is_accepted_only_if_new_and_in_target() {
    let (setup, archive, old, _) = setup_with_one_backup().await;
    for reported_point in [BackupPoint { last_index_number: 1, ..old.clone() }, old] {
        let result = backup::back_up(&archive, &setup.source, &|_| ready(Ok(reported_point.clone())).boxed()).await;
        assert!(matches!(result, Err(BackupError::Unavailable(_))), "{result:?}");
    }
}

#[tokio::test]
async fn backup_dated_in_future_is_rejected() {
    let (setup, archive, first, _) = setup_with_one_backup().await;
    let write = |chain| {
        setup.advance_clock(days(1));
        setup.write_backup(&archive, chain).inspect(|_| setup.env.clock.set_wall_time(first.at)).boxed()
    };
    let result = backup::back_up(&archive, &setup.source, &write).await;
    assert!(matches!(&result, Err(BackupError::Unavailable(message)) if message.contains("future")), "{result:?}");
    assert_eq!(setup.back_up(&archive, "b").await.expect("backed up").chain, first.chain);
}

#[tokio::test]
async fn writer_continues_after_index_of_another_writer() {
    let (setup, archive, _, _) = setup_with_one_backup().await;
    let concurrent_backup = setup.back_up(&archive, "b").await.expect("backed up");
    let file = setup.index_path(&concurrent_backup);
    let bytes = take_file(&file);
    setup.cell.lock().after_page = Some(Box::new(move |_| fs::write(file, bytes).expect("writable")));

    let point = setup.back_up(&archive, "c").await.expect("backed up");
    assert_eq!((&point.chain, point.last_index_number), (&concurrent_backup.chain, 2));
    assert_eq!(setup.restore(&archive, &point).await.0.objects, 3);
    assert!(!setup.reports.lock().concat().contains("Unavailable"));
}

#[tokio::test]
async fn writer_adds_no_file_after_backup_is_stopped_or_removed() {
    let (setup, archive, point, handle) = setup_with_one_backup().await;
    let feed_consumer = setup.cell.lock().feed_consumer.clone();
    let account_dir = setup.path(&account().to_string());
    setup.cell.lock().keys.push("b".into());
    setup.cell.lock().after_page = Some(Box::new(|cell| cell.feed_consumer.clear()));
    assert!(matches!(setup.write_backup(&archive, handle.clone()).await, Err(BackupError::Refused(_))));
    assert_eq!(archive.stored_backups().await.points, [point]);

    setup.cell.lock().feed_consumer = feed_consumer;
    setup.cell.lock().after_page = Some(Box::new(move |_| fs::remove_dir_all(account_dir).expect("removable")));
    assert!(setup.write_backup(&archive, handle).await.is_err());
    assert!(chain_names(&archive).await.is_empty());
}

#[tokio::test]
async fn clock_jump_during_a_backup_does_not_date_it_in_the_future() {
    let (setup, archive, _, handle) = setup_with_one_backup().await;
    let clock = setup.env.clock.clone();
    let tomorrow = clock.wall_time().plus(std::time::Duration::from_hours(24));
    setup.cell.lock().keys.push("b".into());
    setup.cell.lock().after_page = Some(Box::new(move |cell| {
        clock.set_wall_time(tomorrow);
        // Fail the next call, so that the writer exports the page again and takes the backup's date after the clock has
        // jumped.
        cell.next_failure = Some(TransferFailure::Transient("an election".into()));
    }));

    assert!(setup.write_backup(&archive, handle).await.expect("backed up").at < tomorrow);
}

#[tokio::test]
async fn writer_reports_transient_failure_and_retries() {
    let (setup, archive, _, handle) = setup_with_one_backup().await;
    setup.cell.lock().next_failure = Some(TransferFailure::Transient("an election".into()));
    assert_eq!(setup.write_backup(&archive, handle).await.expect("backed up").last_index_number, 1);
    assert!(setup.reports.lock().concat().contains("an election"));
}

#[tokio::test]
async fn completed_but_unrecorded_full_backup_is_not_repeated() {
    let (mut setup, archive, first, _) = setup_with_one_backup().await;
    setup.source.needs_full_backup = true;
    setup.source.due_at = first.at;
    setup.source.last_chain = Some(first.chain.clone());
    let full = setup.back_up(&archive, "b").await.expect("backed up");
    setup.back_up(&archive, "c").await.expect("backed up");
    assert_eq!(chain_names(&archive).await, [first.chain, full.chain]);
}

#[tokio::test]
async fn restore_skips_damaged_objects_only_on_request() {
    let (setup, archive, point, chain) = setup_with_one_backup().await;
    fs::remove_file(setup.pack_path(&point)).expect("removable");
    let secrets = SecretsKey::Plain(archive.secrets_key(&chain).expect("the master key"));
    let task = RestoreAccount {
        chain,
        secrets_key: secrets,
        copy_epoch: Epoch(1),
        outcome: RestoreOutcome::default(),
        blobs_to_skip: None,
        is_drill: false,
    };

    // Discard the first run's report, as if it had been lost, and run the task again.
    setup.run_task(task.clone()).await.expect("accepted");
    let first_state = setup.run_task(task.clone()).await.expect("accepted").state;
    assert_eq!(
        (first_state.outcome.skipped_count, first_state.has_found_damage, setup.cell.lock().imported_pages),
        (1, true, 0)
    );

    let final_report = setup
        .run_task(RestoreAccount { outcome: first_state.outcome, blobs_to_skip: first_state.lost_blobs, ..task })
        .await
        .expect("accepted");

    assert_eq!(
        (
            final_report.result,
            final_report.state.lost_blobs,
            final_report.state.outcome.skipped_count,
            setup.cell.lock().imported_pages
        ),
        (Ok(()), None, 1, 1)
    );
}

/// Removes a file, and returns its contents.
fn take_file(file: &std::path::Path) -> Vec<u8> {
    let bytes = fs::read(file).expect("readable");
    fs::remove_file(file).expect("removable");
    bytes
}
