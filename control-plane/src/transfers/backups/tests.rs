//! Tests of how the leader reacts when an account with backups is purged or leaves its cell.

use super::{command::BackupCommand, controller::wait_until_backup_is_obsolete, plan::history::HistoryRecorder};
use crate::{
    directory::command::{Command, DisasterRecoveryCommand, RecoveryStep},
    machine::tests::{account_id, new_account},
    testing::ControlPlaneFixture,
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{
    AccountId, CellId, Epoch, FleetId,
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_worker::backups::repository::{BackupRepository, HistoryEvent};
use futures::FutureExt as _;
use std::{fs, path::Path};

const FLEET: FleetId = FleetId(1);

/// A fleet with one account in cell `c1`, and the backup target that the fleet owns.
pub async fn fixture_with_backup_target() -> (ControlPlaneFixture, BackupRepository) {
    let fixture = ControlPlaneFixture::start().await;
    let path = |name: &str| fixture.temp_dir.path().join(name).to_string_lossy().into_owned();
    fs::write(path("backup.key"), "0f".repeat(32)).expect("writable");

    let target =
        BackupTarget { drill_interval_days: 0, ..BackupTarget::new(path("backup-target"), path("backup.key")) };

    let mut repository = BackupRepository::create(target.clone(), &fixture.cx.env).await.expect("a usable target");
    repository
        .acquire_ownership(FLEET, fixture.cx.env.clock.wall_time(), || Ok(false))
        .await
        .expect("the target has no other owner");

    fixture.propose(Command::Recover(RecoveryStep::InitialiseFleet { fleet: FLEET })).await;
    fixture.propose(BackupCommand::SetBackupTarget(target)).await;
    fixture.propose(Command::CreateAccount(new_account(0, &["c1"]))).await;

    (fixture, repository)
}

#[tokio::test]
async fn failure_to_record_purge_is_retried_without_delaying_other_accounts() {
    let (fixture, repository) = fixture_with_backup_target().await;
    let is_purged = async |account| repository.list_backups(account, Vec::new()).await.expect("listed").backups.purged;
    let mut recorder = HistoryRecorder::default();

    repository.record_events(AccountId::PROBE, &[HistoryEvent::ChainStarted]).await.expect("recorded");
    let tombstones = [AccountId::PROBE, account_id(0)].map(|account| Tombstone {
        account,
        resource: DeletedResource::Account,
        epoch: Epoch(1),
    });
    fixture.propose(DisasterRecoveryCommand::AddTombstones(tombstones.into())).await;
    assert!(recorder.queue_changed_accounts(&fixture.cx.directory).expect("readable"));

    let account_dir = Path::new(&repository.target.location).join(account_id(0).to_string());
    fs::write(&account_dir, "not a directory").expect("writable");
    recorder.write_pending(&fixture.cx).await.expect_err("the first account fails");
    assert!(is_purged(AccountId::PROBE).await);

    fs::remove_file(&account_dir).expect("removable");
    repository.record_events(account_id(0), &[HistoryEvent::ChainStarted]).await.expect("recorded");
    recorder.write_pending(&fixture.cx).await.expect("recorded");
    assert!(is_purged(account_id(0)).await);
}

#[tokio::test]
async fn backup_is_abandoned_when_account_has_left_the_cell() {
    let (fixture, repository) = fixture_with_backup_target().await;
    let [current_cell, former_cell] = ["c1", "c2"].map(|name| name.parse::<CellId>().expect("a valid name"));
    fixture.propose(BackupCommand::StartBackups { accounts: vec![account_id(0)] }).await;

    let poll_once = |cell| {
        wait_until_backup_is_obsolete(&fixture.cx, account_id(0), cell, &repository.target.location).now_or_never()
    };
    assert_eq!((poll_once(&current_cell), poll_once(&former_cell)), (None, Some(Ok(()))));
}
