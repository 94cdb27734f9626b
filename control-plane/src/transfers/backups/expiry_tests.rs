//! Tests of when the backups of an account that has left the fleet are removed.

use super::{
    command::{BackupCommand, TargetJobCommand},
    controller::expiry::remove_expired_backups,
    tests::fixture_with_backup_target,
};
use crate::{
    accounts::plan::restrictions,
    directory::{
        command::{Command, DisasterRecoveryCommand, RecoveryStep, recovery::ImportedAccount},
        read,
    },
    machine::tests::{account_id, key_id},
    recovery::apply::tests::imported_account,
    testing::ControlPlaneFixture,
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{
    Epoch, FleetId, Timestamp,
    restrictions::Restriction,
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_worker::backups::repository::{BackupRepository, days};
use std::{fs, path::Path, time::Duration};

const CHAIN: &str = "0000000000001-00000000";

/// An account with one chain in a target that keeps backups for 30 days.
struct ExpiryFixture {
    fleet: ControlPlaneFixture,
    repository: BackupRepository,
}

impl ExpiryFixture {
    async fn new() -> Self {
        let (fleet, repository) = fixture_with_backup_target().await;
        fs::create_dir_all(Path::new(&repository.target.location).join(format!("{}/{CHAIN}", account_id(0))))
            .expect("writable");

        fleet.propose(Command::ActivateAccount { account: account_id(0), key: key_id(0) }).await;
        Self { fleet, repository }
    }

    async fn purged() -> Self {
        let fixture = Self::new().await;
        fixture.purge().await;
        fixture
    }

    async fn purge(&self) {
        let tombstone = Tombstone { account: account_id(0), resource: DeletedResource::Account, epoch: Epoch(1) };
        self.fleet.propose(Command::BeginDeleteAccount { account: account_id(0) }).await;
        self.fleet.propose(DisasterRecoveryCommand::AddTombstones(vec![tombstone])).await;
        self.fleet.propose(Command::RemoveAccountRecord { account: account_id(0) }).await;
    }

    async fn has_backups_after(&self, duration: Duration) -> bool {
        self.fleet.advance_clock(duration);
        remove_expired_backups(&self.fleet.cx).await.expect("a usable target");
        self.repository.list_accounts().await.expect("listed").contains(&account_id(0))
    }

    fn is_expiring(&self) -> bool {
        read::backups::expiring_backups(&self.fleet.cx.directory.local_view(), account_id(0))
            .expect("readable")
            .is_some()
    }
}

#[tokio::test]
async fn backups_of_purged_account_are_removed_after_keep_days_but_never_at_once() {
    for (keep_days, kept_days) in [(30, 30), (0, 1)] {
        let fixture = ExpiryFixture::purged().await;
        let target = BackupTarget { keep_days, ..fixture.repository.target.clone() };
        fixture.fleet.propose(BackupCommand::SetBackupTarget(target)).await;

        assert!(fixture.has_backups_after(days(kept_days) - Duration::from_secs(1)).await);
        assert!(!fixture.has_backups_after(Duration::from_secs(2)).await);
        assert!(!fixture.is_expiring());
    }
}

#[tokio::test]
async fn tombstone_without_record_of_the_purge_removes_no_backups() {
    let fixture = ExpiryFixture::purged().await;
    let record = read::backups::expiring_backups(&fixture.fleet.cx.directory.local_view(), account_id(0));
    let purged_at = record.expect("readable").expect("purged").purged_at;

    // This leaves the directory as it is after a purge by an earlier release, or after a recovery from the cells.
    fixture.fleet.propose(TargetJobCommand::EndBackupExpiry { account: account_id(0), purged_at }).await;

    assert!(fixture.has_backups_after(days(1_000)).await);
}

#[tokio::test]
async fn restore_ends_the_expiry() {
    let fixture = ExpiryFixture::purged().await;
    let imported = ImportedAccount { epoch: Epoch(1_002), keys: Vec::new(), ..imported_account(0) };
    let cell = "c1".parse().expect("a valid name");
    fixture.fleet.propose(Command::Recover(RecoveryStep::ImportAccounts { cell, accounts: vec![imported] })).await;

    assert!(!fixture.is_expiring());
    assert!(fixture.has_backups_after(days(1_000)).await);
}

#[tokio::test]
async fn backups_are_kept_if_only_the_target_knows_of_a_restore() {
    let fixture = ExpiryFixture::purged().await;
    let view = fixture.fleet.cx.directory.local_view();
    let mut restrictions = read::restrictions(&view, Some(account_id(0))).expect("readable");
    restrictions.lift(Restriction::AccountDeletion);
    fixture.repository.save_restrictions(account_id(0), CHAIN, &restrictions).await.expect("saved");

    assert!(fixture.has_backups_after(days(1_000)).await);
}

#[tokio::test]
async fn backups_with_writes_that_the_account_had_lost_are_kept() {
    let fixture = ExpiryFixture::purged().await;
    let newer_backup = vec![Restriction::NewerBackup(Timestamp(1))];
    restrictions::impose(&fixture.fleet.cx.directory, account_id(0), newer_backup, Timestamp(2))
        .await
        .expect("imposed");

    assert!(fixture.has_backups_after(days(1_000)).await);
}

#[tokio::test]
async fn purge_in_a_rehearsal_removes_no_backups_after_a_take_over() {
    let mut fixture = ExpiryFixture::new().await;
    fixture.repository.take_over_ownership(FleetId(2)).await.expect("taken over");
    fixture.purge().await;
    fixture.fleet.advance_clock(days(1));
    fixture.repository.take_over_ownership(FleetId(1)).await.expect("taken over");

    assert!(fixture.has_backups_after(days(1_000)).await);
}
