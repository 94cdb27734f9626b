//! How the leader reacts when an account with backups is purged or leaves its cell.

use super::{command::BackupCommand, controller::stopped, plan::history::Recorder};
use crate::{
    directory::command::{Command, CreateAccount, DisasterCommand, RecoveryStep},
    testing::World,
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{
    AccountId, AccountLimits, CellId, Epoch, FleetId,
    tombstone::{Deleted, Tombstone},
};
use bulkhead_worker::backups::archive::{Archive, Event};
use futures::FutureExt as _;
use std::{fs, path::Path};

const FLEET: FleetId = FleetId(1);

fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

/// A fleet with one account in cell `c1`, and the backup target that the fleet owns.
async fn fleet() -> (World, Archive) {
    let world = World::start().await;
    let path = |name: &str| world.dir.path().join(name).to_string_lossy().into_owned();
    fs::write(path("backup.key"), "0f".repeat(32)).expect("writable");
    let target = BackupTarget {
        to: path("backup-target"),
        key_file: path("backup.key"),
        credentials_file: None,
        ca_file: None,
        signing_region: "us-east-1".into(),
        region: None,
        compliance: false,
        every_hours: 24,
        full_days: 30,
        keep_days: 30,
        drill_days: 0,
        drill_cell: None,
    };

    let mut archive = Archive::create(target.clone(), &world.cx.env).await.expect("a usable target");
    archive.claim(FLEET, world.cx.env.clock.wall(), || Ok(false)).await.expect("its own target");

    world.propose(Command::Recover(RecoveryStep::Found { fleet: FLEET })).await;
    world.propose(BackupCommand::SetBackupTarget(target)).await;
    let create = CreateAccount {
        account: account(),
        display_name: "team".into(),
        email: "team@example.com".into(),
        candidates: vec!["c1".parse().expect("a label")],
        key: format!("BK{:018}", 0).parse().expect("20 characters"),
        limits: AccountLimits::default(),
    };
    world.propose(Command::CreateAccount(create)).await;

    (world, archive)
}

#[tokio::test]
async fn a_purge_is_retried_until_it_is_recorded_and_does_not_delay_other_accounts() {
    let (world, archive) = fleet().await;
    let is_purged = async |account| archive.survey(account, Vec::new()).await.expect("listed").stored.purged;
    let mut recorder = Recorder::default();

    archive.record(AccountId::PROBE, &[Event::Started]).await.expect("recorded");
    let tombstones =
        [AccountId::PROBE, account()].map(|account| Tombstone { account, what: Deleted::Account, epoch: Epoch(1) });
    world.propose(DisasterCommand::AddTombstones(tombstones.into())).await;
    assert!(recorder.update(&world.cx.directory).expect("readable"));

    let files = Path::new(&archive.target.to).join(account().to_string());
    fs::write(&files, "not a directory").expect("writable");
    recorder.record(&world.cx).await.expect_err("the first account fails");
    assert!(is_purged(AccountId::PROBE).await);

    fs::remove_file(&files).expect("removable");
    archive.record(account(), &[Event::Started]).await.expect("recorded");
    recorder.record(&world.cx).await.expect("recorded");
    assert!(is_purged(account()).await);
}

#[tokio::test]
async fn the_leader_abandons_the_backup_of_a_cell_that_has_lost_the_account() {
    let (world, archive) = fleet().await;
    let [home, former] = ["c1", "c2"].map(|name| name.parse::<CellId>().expect("a label"));
    world.propose(BackupCommand::StartBackups { accounts: vec![account()] }).await;

    let outcome = |cell| stopped(&world.cx, account(), cell, &archive.target.to).now_or_never();
    assert_eq!((outcome(&home), outcome(&former)), (None, Some(Ok(()))));
}
