//! Tests of backups that a disconnected worker finishes after a purge, a failover or a write-off.

use super::{BackupFixture, account};
use crate::backups::archive::{BackupError, BackupRepository, ChainHandle, ChainMarker, HistoryEvent, backup, days};
use bulkhead_model::Epoch;
use futures::{FutureExt as _, future::ready};
use parking_lot::Mutex;

/// Assigns a backup to a worker that does not respond, and returns the chain's handle so that the test can write the
/// backup later.
async fn assign_backup(setup: &BackupFixture, archive: &BackupRepository) -> ChainHandle {
    setup.cell.lock().keys.push("late".into());
    let assigned_chain = Mutex::new(None);
    let unresponsive_worker = |chain| {
        *assigned_chain.lock() = Some(chain);
        ready(Err(BackupError::Unavailable("the worker is down".into()))).boxed()
    };
    backup::back_up(archive, &setup.source, &unresponsive_worker).await.expect_err("the worker is down");
    assigned_chain.into_inner().expect("assigned")
}

#[tokio::test]
async fn purge_applies_to_chain_written_after_it() {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let late_handle = assign_backup(&setup, &archive).await;
    archive.record_events(account(), &[HistoryEvent::Purged(setup.env.clock.wall_time())]).await.expect("recorded");

    setup.write_backup(&archive, late_handle).await.expect("backed up");
    assert!(archive.stored_backups().await.purged);
}

#[tokio::test]
async fn account_stays_purged_until_next_backup_despite_clock_skew() {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let mut last_backup = setup.back_up(&archive, "a").await.expect("backed up");
    for at in [last_backup.at.minus(days(1)), last_backup.at.plus(days(1))] {
        archive.record_events(account(), &[HistoryEvent::Purged(at)]).await.expect("recorded");
        assert!(archive.stored_backups().await.purged);
        last_backup = setup.back_up(&archive, "b").await.expect("backed up");
        assert!(!archive.stored_backups().await.purged);
    }

    archive.add_marker(account(), &last_backup.chain, ChainMarker::Purged).await.expect("the marker was added");
    assert!(archive.stored_backups().await.purged, "earlier builds recorded a purge in the chain");
}

#[tokio::test]
async fn late_worker_or_event_does_not_recreate_removed_backups() {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let late_handle = assign_backup(&setup, &archive).await;
    archive.remove_account(account()).await.expect("removed");
    assert!(matches!(setup.write_backup(&archive, late_handle).await, Err(BackupError::Refused(_))));
    archive
        .record_events(account(), &[HistoryEvent::Purged(setup.env.clock.wall_time())])
        .await
        .expect("nothing to do");
    assert_eq!(archive.list_accounts().await, Ok(Vec::new()));
}

#[tokio::test]
async fn late_backup_is_dated_when_account_left_its_cell() {
    let setup = BackupFixture::new().await;
    let archive = setup.open_repository().await;
    let first = setup.back_up(&archive, "a").await.expect("backed up");
    let late_handle = assign_backup(&setup, &archive).await;
    let left_at = first.at.plus(days(1));

    let left_cell = |cell: &str, epoch, at| HistoryEvent::LeftCell {
        cell: cell.parse().expect("a label"),
        epoch: Epoch(epoch),
        at,
    };

    let events = [left_cell("c1", 1, left_at), left_cell("c1", 0, first.at), left_cell("c2", 1, first.at)];
    archive.record_events(account(), &events).await.expect("recorded");
    setup.advance_clock(days(2));
    setup.write_backup(&archive, late_handle).await.expect("backed up");

    // The control plane, if recovered from an older snapshot, can use the cell again at the same epoch. Such a backup
    // keeps its own date.
    let next_backup = setup.back_up(&archive, "b").await.expect("backed up");
    let dates: Vec<_> = archive.stored_backups().await.points.iter().map(|point| point.at).collect();
    assert_eq!(dates, [first.at, left_at, next_backup.at]);
}
