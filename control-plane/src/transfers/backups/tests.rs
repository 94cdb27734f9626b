//! Tests of how the leader reacts when an account with backups is purged or leaves its cell.

use super::{command::BackupCommand, controller::wait_until_stopped, plan::history::HistoryRecorder};
use crate::{
    directory::command::{Command, CreateAccount, DisasterCommand, RecoveryStep},
    testing::ControlPlaneFixture,
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{
    AccountId, AccountLimits, CellId, Epoch, FleetId,
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_worker::backups::archive::{BackupRepository, HistoryEvent};
use futures::FutureExt as _;
use std::{fs, path::Path};

const FLEET: FleetId = FleetId(1);

fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

/// A fleet with one account in cell `c1`, and the backup target that the fleet owns.
async fn fleet() -> (ControlPlaneFixture, BackupRepository) {
    let world = ControlPlaneFixture::start().await;
    let path = |name: &str| world.dir.path().join(name).to_string_lossy().into_owned();
    fs::write(path("backup.key"), "0f".repeat(32)).expect("writable");

    let target = BackupTarget {
        location: path("backup-target"),
        key_file: path("backup.key"),
        credentials_file: None,
        ca_file: None,
        signing_region: "us-east-1".into(),
        region: None,
        use_compliance_mode: false,
        interval_hours: 24,
        full_interval_days: 30,
        keep_days: 30,
        drill_interval_days: 0,
        drill_cell: None,
    };

    let mut archive = BackupRepository::create(target.clone(), &world.cx.env).await.expect("a usable target");
    archive.claim_ownership(FLEET, world.cx.env.clock.wall_time(), || Ok(false)).await.expect("its own target");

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
async fn failed_purge_record_is_retried_without_delaying_other_accounts() {
    let (world, archive) = fleet().await;
    let is_purged = async |account| archive.list_backups(account, Vec::new()).await.expect("listed").backups.purged;
    let mut recorder = HistoryRecorder::default();

    archive.record_events(AccountId::PROBE, &[HistoryEvent::ChainStarted]).await.expect("recorded");
    let tombstones = [AccountId::PROBE, account()].map(|account| Tombstone {
        account,
        resource: DeletedResource::Account,
        epoch: Epoch(1),
    });
    world.propose(DisasterCommand::AddTombstones(tombstones.into())).await;
    assert!(recorder.update(&world.cx.directory).expect("readable"));

    let account_dir = Path::new(&archive.target.location).join(account().to_string());
    fs::write(&account_dir, "not a directory").expect("writable");
    recorder.write_pending(&world.cx).await.expect_err("the first account fails");
    assert!(is_purged(AccountId::PROBE).await);

    fs::remove_file(&account_dir).expect("removable");
    archive.record_events(account(), &[HistoryEvent::ChainStarted]).await.expect("recorded");
    recorder.write_pending(&world.cx).await.expect("recorded");
    assert!(is_purged(account()).await);
}

#[tokio::test]
async fn backup_is_abandoned_when_account_has_left_the_cell() {
    let (world, archive) = fleet().await;
    let [current_cell, former_cell] = ["c1", "c2"].map(|name| name.parse::<CellId>().expect("a label"));
    world.propose(BackupCommand::StartBackups { accounts: vec![account()] }).await;

    let outcome = |cell| wait_until_stopped(&world.cx, account(), cell, &archive.target.location).now_or_never();
    assert_eq!((outcome(&current_cell), outcome(&former_cell)), (None, Some(Ok(()))));
}
