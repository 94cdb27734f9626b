//! Tests of transfer workers that see different contents in the backup target than the control plane does, or that have
//! lost contact with the control plane.

use super::{BackupFixture, account, chain_names};
use crate::{
    backups::{
        repository::{BackupError, BackupRepository, ChainHandle, backup, days},
        task::{RestoreAccount, VerifyChain},
    },
    task::TaskError,
};
use bulkhead_api::{BackupPoint, RestoreOutcome};
use bulkhead_model::Epoch;
use bulkhead_transfer::call::TransferFailure;
use futures::{FutureExt as _, future::ready};
use std::fs;

async fn fixture_with_one_backup() -> (BackupFixture, BackupRepository, BackupPoint, ChainHandle) {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let point = fixture.start_unsigned_chain(&repository, "a").await;
    let handle = repository.chain_handle(&repository.load_chain(account(), &point).await.expect("a chain"));
    (fixture, repository, point, handle)
}

#[tokio::test]
async fn worker_needs_no_key_file_and_cannot_open_other_chains_or_secrets() {
    let (mut fixture, repository, first_backup, handle) = fixture_with_one_backup().await;
    fs::remove_file(&fixture.target.key_file).expect("removable");
    fixture.source.needs_full_backup = true;

    let other_chain_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    let (worker_repository, chain) = handle.open(&fixture.env).await.expect("the handle opens its own chain");
    assert_eq!(chain.backup_points(), [first_backup]);
    assert!(
        worker_repository.load_chain(account(), &other_chain_backup).await.is_err()
            && worker_repository.secrets_key(&handle).is_err()
    );
}

#[tokio::test]
async fn worker_declines_target_with_missing_info_or_index_file() {
    let (fixture, _, point, chain) = fixture_with_one_backup().await;
    for file in [fixture.path("bulkhead-backups.json"), fixture.index_file_path(&point)] {
        let bytes = read_and_remove_file(&file);
        let result = fixture.run_task(VerifyChain { chain: chain.clone() }).await;
        assert!(matches!(result, Err(TaskError::Declined(_))), "{file:?}: {result:?}");
        fs::write(&file, bytes).expect("writable");
    }
}

#[tokio::test]
async fn file_missing_only_on_worker_is_not_damage() {
    let (fixture, repository, point, chain) = fixture_with_one_backup().await;
    let file = fixture.pack_file_path(&point);
    let bytes = read_and_remove_file(&file);
    let report = fixture.run_task(VerifyChain { chain }).await.expect("accepted");
    assert!(matches!(report.result, Err(BackupError::Damaged { .. })), "{report:?}");
    assert_eq!(repository.confirm_missing_files(&report.missing_files).await, Ok(()));
    fs::write(&file, bytes).expect("writable");
    assert!(matches!(repository.confirm_missing_files(&report.missing_files).await, Err(BackupError::Unavailable(_))));
}

#[tokio::test]
async fn reported_backup_is_accepted_only_if_new_and_in_target() {
    let (fixture, repository, existing_backup, _) = fixture_with_one_backup().await;
    for reported_point in [BackupPoint { last_index_number: 1, ..existing_backup.clone() }, existing_backup] {
        let result =
            backup::back_up(&repository, &fixture.source, &|_| ready(Ok(reported_point.clone())).boxed()).await;
        assert!(matches!(result, Err(BackupError::Unavailable(_))), "{result:?}");
    }
}

#[tokio::test]
async fn backup_dated_in_future_is_rejected() {
    let (fixture, repository, first_backup, _) = fixture_with_one_backup().await;
    let write = |chain| {
        fixture.advance_clock(days(1));
        fixture.write_backup(&repository, chain).inspect(|_| fixture.env.clock.set_manual_time(first_backup.at)).boxed()
    };
    let result = backup::back_up(&repository, &fixture.source, &write).await;
    assert!(matches!(&result, Err(BackupError::Unavailable(message)) if message.contains("future")), "{result:?}");
    assert_eq!(fixture.put_and_back_up(&repository, "b").await.expect("backed up").chain, first_backup.chain);
}

#[tokio::test]
async fn writer_continues_after_index_file_of_another_writer() {
    let (fixture, repository, _, _) = fixture_with_one_backup().await;
    let concurrent_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    let file = fixture.index_file_path(&concurrent_backup);
    let bytes = read_and_remove_file(&file);
    fixture.cell.lock().after_page_hook = Some(Box::new(move |_| fs::write(file, bytes).expect("writable")));

    let point = fixture.put_and_back_up(&repository, "c").await.expect("backed up");
    assert_eq!((&point.chain, point.last_index_number), (&concurrent_backup.chain, 2));
    assert_eq!(fixture.restore(&repository, &point).await.0.objects, 3);
    assert!(!fixture.reports.lock().concat().contains("Unavailable"));
}

#[tokio::test]
async fn writer_adds_no_file_after_backup_is_stopped_or_removed() {
    let (fixture, repository, point, handle) = fixture_with_one_backup().await;
    let feed_consumer = fixture.cell.lock().feed_consumer.clone();
    let account_dir = fixture.path(&account().to_string());
    fixture.cell.lock().keys.push("b".into());
    fixture.cell.lock().after_page_hook = Some(Box::new(|cell| cell.feed_consumer.clear()));
    assert!(matches!(fixture.write_backup(&repository, handle.clone()).await, Err(BackupError::Refused(_))));
    assert_eq!(repository.stored_backups().await.points, [point]);

    fixture.cell.lock().feed_consumer = feed_consumer;
    fixture.cell.lock().after_page_hook = Some(Box::new(move |_| fs::remove_dir_all(account_dir).expect("removable")));
    assert!(fixture.write_backup(&repository, handle).await.is_err());
    assert!(chain_names(&repository).await.is_empty());
}

#[tokio::test]
async fn clock_jump_during_a_backup_does_not_date_it_in_the_future() {
    let (fixture, repository, _, handle) = fixture_with_one_backup().await;
    let clock = fixture.env.clock.clone();
    let tomorrow = clock.wall_time().plus(std::time::Duration::from_hours(24));
    fixture.cell.lock().keys.push("b".into());
    fixture.cell.lock().after_page_hook = Some(Box::new(move |cell| {
        clock.set_manual_time(tomorrow);
        // Fail the next call, so that the backup writer fetches the page again and determines the backup's time after
        // the clock has jumped.
        cell.next_failure = Some(TransferFailure::Transient("an election".into()));
    }));

    assert!(fixture.write_backup(&repository, handle).await.expect("backed up").at < tomorrow);
}

#[tokio::test]
async fn writer_reports_transient_failure_and_retries() {
    let (fixture, repository, _, handle) = fixture_with_one_backup().await;
    fixture.cell.lock().next_failure = Some(TransferFailure::Transient("an election".into()));
    assert_eq!(fixture.write_backup(&repository, handle).await.expect("backed up").last_index_number, 1);
    assert!(fixture.reports.lock().concat().contains("an election"));
}

#[tokio::test]
async fn completed_but_unrecorded_full_backup_is_not_repeated() {
    let (mut fixture, repository, first_backup, _) = fixture_with_one_backup().await;
    fixture.source.needs_full_backup = true;
    fixture.source.due_at = first_backup.at;
    fixture.source.last_recorded_chain = Some(first_backup.chain.clone());
    let full_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    fixture.put_and_back_up(&repository, "c").await.expect("backed up");
    assert_eq!(chain_names(&repository).await, [first_backup.chain, full_backup.chain]);
}

#[tokio::test]
async fn restore_skips_damaged_objects_only_on_request() {
    let (fixture, repository, point, chain) = fixture_with_one_backup().await;
    fs::remove_file(fixture.pack_file_path(&point)).expect("removable");
    let secrets_key = fixture.sealed_key(&repository, &chain).expect("the master key");
    let task = RestoreAccount {
        chain,
        secrets_key,
        copy_epoch: Epoch(1),
        outcome: RestoreOutcome::default(),
        blobs_to_skip: None,
        is_drill: false,
    };

    // Discard the first run's report, as if it had been lost, and run the task again.
    fixture.run_task(task.clone()).await.expect("accepted");
    let first_state = fixture.run_task(task.clone()).await.expect("accepted").state;
    assert_eq!(
        (first_state.outcome.skipped_count, first_state.has_found_damage, fixture.cell.lock().imported_pages),
        (1, true, 0)
    );

    let final_report = fixture
        .run_task(RestoreAccount { outcome: first_state.outcome, blobs_to_skip: first_state.damaged_blobs, ..task })
        .await
        .expect("accepted");

    assert_eq!(
        (
            final_report.result,
            final_report.state.damaged_blobs,
            final_report.state.outcome.skipped_count,
            fixture.cell.lock().imported_pages
        ),
        (Ok(()), None, 1, 1)
    );
}

/// Removes a file, and returns its contents.
fn read_and_remove_file(file: &std::path::Path) -> Vec<u8> {
    let bytes = fs::read(file).expect("readable");
    fs::remove_file(file).expect("removable");
    bytes
}
