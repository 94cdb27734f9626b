//! Backups that a disconnected worker finishes after a purge, a failover or a write-off.

use super::{FLEET, Setup, account};
use crate::{
    directory::command::{Command, CreateAccount, DisasterCommand, RecoveryStep},
    testing::World,
    transfers::backups::{
        archive::{Archive, BackupError, ChainHandle, Event, Note, backup, days},
        command::BackupCommand,
        controller::stopped,
        plan::history::Recorder,
    },
};
use bulkhead_model::{
    AccountId, AccountLimits, CellId, Epoch,
    tombstone::{Deleted, Tombstone},
};
use futures::{FutureExt as _, future::ready};
use parking_lot::Mutex;
use std::fs;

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

async fn fleet(setup: &Setup) -> World {
    let world = World::start().await;
    world.propose(Command::Recover(RecoveryStep::Found { fleet: FLEET })).await;
    world.propose(BackupCommand::SetBackupTarget(setup.target.clone())).await;
    let create = CreateAccount {
        account: account(),
        display_name: "team".into(),
        email: "team@example.com".into(),
        candidates: vec!["c1".parse().expect("a label")],
        key: format!("BK{:018}", 0).parse().expect("20 characters"),
        limits: AccountLimits::default(),
    };
    world.propose(Command::CreateAccount(create)).await;
    world
}

#[tokio::test]
async fn a_purge_covers_a_chain_that_appears_later() {
    let (setup, mut recorder) = (Setup::new().await, Recorder::default());
    let (archive, world) = (setup.open().await, fleet(&setup).await);
    let late = assign(&setup, &archive).await;
    archive.record(AccountId::PROBE, &[Event::Started]).await.expect("recorded");
    let tombstones =
        [AccountId::PROBE, account()].map(|account| Tombstone { account, what: Deleted::Account, epoch: Epoch(1) });
    world.propose(DisasterCommand::AddTombstones(tombstones.into())).await;
    assert!(recorder.update(&world.cx.directory).expect("readable"));

    let files = setup.path(&account().to_string());
    fs::remove_dir_all(&files).and_then(|()| fs::write(&files, "not a directory")).expect("writable");
    recorder.record(&world.cx).await.expect_err("the first account fails");
    assert!(archive.survey(AccountId::PROBE, Vec::new()).await.expect("listed").stored.purged);
    fs::remove_file(&files).expect("removable");
    archive.record(account(), &[Event::Started]).await.expect("recorded");
    recorder.record(&world.cx).await.expect("recorded");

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
    let (late, at) = (assign(&setup, &archive).await, first.at.plus(days(1)));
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

#[tokio::test]
async fn the_leader_abandons_the_backup_of_a_cell_that_has_lost_the_account() {
    let setup = Setup::new().await;
    let (world, [home, former]) =
        (fleet(&setup).await, ["c1", "c2"].map(|name| name.parse::<CellId>().expect("a label")));
    world.propose(BackupCommand::StartBackups { accounts: vec![account()] }).await;
    let outcome = |cell| stopped(&world.cx, account(), cell, &setup.target.to).now_or_never();
    assert_eq!((outcome(&home), outcome(&former)), (None, Some(Ok(()))));
}
