//! Tests of backups that a disconnected worker finishes after a purge, a failover or a write-off.

use super::{BackupFixture, account};
use crate::backups::repository::{BackupError, BackupRepository, ChainHandle, ChainMarker, HistoryEvent, backup, days};
use bulkhead_model::Epoch;
use futures::{FutureExt as _, future::ready};
use parking_lot::Mutex;

/// Assigns a backup to a worker that does not respond, and returns the chain's handle so that the test can write the
/// backup later.
async fn start_delayed_backup(fixture: &BackupFixture, repository: &BackupRepository) -> ChainHandle {
    fixture.cell.lock().keys.push("late".into());
    let assigned_chain = Mutex::new(None);
    let unresponsive_worker = |chain| {
        *assigned_chain.lock() = Some(chain);
        ready(Err(BackupError::Unavailable("the worker is down".into()))).boxed()
    };
    backup::back_up(repository, &fixture.source, &unresponsive_worker).await.expect_err("the worker is down");
    assigned_chain.into_inner().expect("assigned")
}

#[tokio::test]
async fn purge_applies_to_chain_written_after_it() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let delayed_chain = start_delayed_backup(&fixture, &repository).await;
    repository
        .record_events(account(), &[HistoryEvent::Purged(fixture.env.clock.wall_time())])
        .await
        .expect("recorded");

    fixture.write_backup(&repository, delayed_chain).await.expect("backed up");
    assert!(repository.stored_backups().await.purged);
}

#[tokio::test]
async fn account_stays_purged_until_next_backup_despite_clock_skew() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let mut last_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    for at in [last_backup.at.minus(days(1)), last_backup.at.plus(days(1))] {
        repository.record_events(account(), &[HistoryEvent::Purged(at)]).await.expect("recorded");
        assert!(repository.stored_backups().await.purged);
        last_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
        assert!(!repository.stored_backups().await.purged);
    }

    repository.add_marker(account(), &last_backup.chain, ChainMarker::Purged).await.expect("the marker was added");
    assert!(repository.stored_backups().await.purged, "earlier builds recorded a purge in the chain");
}

#[tokio::test]
async fn late_worker_or_event_does_not_recreate_removed_backups() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let delayed_chain = start_delayed_backup(&fixture, &repository).await;
    repository.remove_account(account()).await.expect("removed");
    assert!(matches!(fixture.write_backup(&repository, delayed_chain).await, Err(BackupError::Refused(_))));
    repository
        .record_events(account(), &[HistoryEvent::Purged(fixture.env.clock.wall_time())])
        .await
        .expect("nothing to do");
    assert_eq!(repository.list_accounts().await, Ok(Vec::new()));
}

#[tokio::test]
async fn backup_finished_after_failover_gets_time_of_failover() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let first_backup = fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    let delayed_chain = start_delayed_backup(&fixture, &repository).await;
    let left_at = first_backup.at.plus(days(1));

    let left_cell = |cell: &str, epoch, at| HistoryEvent::LeftCell {
        cell: cell.parse().expect("a valid name"),
        epoch: Epoch(epoch),
        at,
    };

    let events =
        [left_cell("c1", 1, left_at), left_cell("c1", 0, first_backup.at), left_cell("c2", 1, first_backup.at)];
    repository.record_events(account(), &events).await.expect("recorded");
    fixture.advance_clock(days(2));
    fixture.write_backup(&repository, delayed_chain).await.expect("backed up");

    // A control plane that was recovered from an older snapshot can use the cell again at the same epoch. A backup in a
    // chain that starts after the failover therefore keeps its own time.
    let next_backup = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    let dates: Vec<_> = repository.stored_backups().await.points.iter().map(|point| point.at).collect();
    assert_eq!(dates, [first_backup.at, left_at, next_backup.at]);
}
