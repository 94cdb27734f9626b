//! Backups that a disconnected worker finishes after a purge, a failover or a write-off.

use super::{Setup, account};
use crate::backups::archive::{Archive, BackupError, ChainHandle, Event, Note, backup, days};
use bulkhead_model::Epoch;
use futures::{FutureExt as _, future::ready};
use parking_lot::Mutex;

/// Assigns a backup to a worker that writes nothing yet.
async fn assign(setup: &Setup, archive: &Archive) -> ChainHandle {
    setup.cell.lock().keys.push("late".into());
    let assigned = Mutex::new(None);
    let silent = |chain| {
        *assigned.lock() = Some(chain);
        ready(Err(BackupError::Unavailable("the worker is down".into()))).boxed()
    };
    backup::back_up(archive, &setup.source, &silent).await.expect_err("the worker is down");
    assigned.into_inner().expect("assigned")
}

#[tokio::test]
async fn a_purge_covers_a_chain_that_appears_later() {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let late = assign(&setup, &archive).await;
    archive.record(account(), &[Event::Purged(setup.env.clock.wall())]).await.expect("recorded");

    setup.write(&archive, late).await.expect("backed up");
    assert!(archive.stored().await.purged);
}

#[tokio::test]
async fn an_account_counts_as_purged_until_it_is_backed_up_again_whatever_the_clocks_say() {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let mut last = setup.back_up(&archive, "a").await.expect("backed up");
    for at in [last.at.minus(days(1)), last.at.plus(days(1))] {
        archive.record(account(), &[Event::Purged(at)]).await.expect("recorded");
        assert!(archive.stored().await.purged);
        last = setup.back_up(&archive, "b").await.expect("backed up");
        assert!(!archive.stored().await.purged);
    }
    archive.note(account(), &last.chain, Note::Purged).await.expect("noted");
    assert!(archive.stored().await.purged, "earlier builds recorded a purge in the chain");
}

#[tokio::test]
async fn neither_a_late_worker_nor_an_event_brings_back_removed_backups() {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let late = assign(&setup, &archive).await;
    archive.forget(account()).await.expect("removed");
    assert!(matches!(setup.write(&archive, late).await, Err(BackupError::Refused(_))));
    archive.record(account(), &[Event::Purged(setup.env.clock.wall())]).await.expect("nothing to do");
    assert_eq!(archive.accounts().await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_late_backup_is_dated_when_the_account_left_its_cell() {
    let setup = Setup::new().await;
    let archive = setup.open().await;
    let first = setup.back_up(&archive, "a").await.expect("backed up");
    let late = assign(&setup, &archive).await;
    let at = first.at.plus(days(1));
    let left = |cell: &str, epoch, at| Event::Left { cell: cell.parse().expect("a label"), epoch: Epoch(epoch), at };
    let events = [left("c1", 1, at), left("c1", 0, first.at), left("c2", 1, first.at)];
    archive.record(account(), &events).await.expect("recorded");
    setup.pass(days(2));
    setup.write(&archive, late).await.expect("backed up");
    // A directory that was recovered from an older snapshot can use the cell again at the same epoch.
    let next = setup.back_up(&archive, "b").await.expect("backed up");
    let dates: Vec<_> = archive.stored().await.points.iter().map(|point| point.at).collect();
    assert_eq!(dates, [first.at, at, next.at]);
}
