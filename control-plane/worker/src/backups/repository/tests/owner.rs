//! Tests of backup target ownership when two fleets, or two copies of one, use the same target.

use super::{BackupFixture, FLEET, account, chain_names};
use crate::{
    backups::repository::{
        BackupError, BackupRepository, ChainMarker, ClaimKind, HistoryEvent, TargetClaim, TargetClaimId,
    },
    limits::backups::CLAIMS_KEPT,
};
use bulkhead_model::{
    FleetId, Timestamp,
    restrictions::{Restriction, Restrictions},
    settings::{SettingValue, Value},
};
use std::{fs, time::Duration};

const OTHER_FLEET: FleetId = FleetId(2);

fn is_not_owner_error<T>(result: Result<T, BackupError>) -> bool {
    matches!(result, Err(BackupError::NotOwner(_)))
}

/// Checks that nothing can be written, pruned or removed through `repository`, which has two chains.
async fn assert_read_only(fixture: &BackupFixture, repository: &BackupRepository) {
    let chains = chain_names(repository).await;
    assert!(is_not_owner_error(fixture.put_and_back_up(repository, "refused").await));
    assert!(is_not_owner_error(fixture.prune(repository, &chains[1]).await));
    assert!(is_not_owner_error(repository.add_marker(account(), &chains[1], ChainMarker::Damaged).await));
    assert!(is_not_owner_error(repository.remove_account(account()).await));
    assert_eq!(chain_names(repository).await, chains);
    assert_eq!(repository.stored_backups().await.points.len(), 2);
}

/// Returns a fixture whose backup target has two chains, of which the first has expired.
async fn fixture_with_two_chains() -> (BackupFixture, BackupRepository) {
    let mut fixture = BackupFixture::new().await;
    fixture.target.full_interval_days = 0;
    fixture.target.keep_days = 0;

    let repository = fixture.open_repository().await;
    for key in ["a", "b"] {
        fixture.put_and_back_up(&repository, key).await.expect("backed up");
    }

    fixture.advance_clock(Duration::from_secs(1));
    (fixture, repository)
}

#[tokio::test]
async fn takeover_makes_new_fleet_writer_and_former_owner_read_only() {
    let (fixture, former_owner) = fixture_with_two_chains().await;
    let (mut new_owner, ownership_result) = fixture.open_as(OTHER_FLEET).await;
    assert!(is_not_owner_error(ownership_result));
    assert_read_only(&fixture, &new_owner).await;

    new_owner.take_over_ownership(OTHER_FLEET).await.expect("taken over");
    assert_read_only(&fixture, &former_owner).await;
    assert!(is_not_owner_error(fixture.open_as(FLEET).await.1));
    fixture.put_and_back_up(&new_owner, "c").await.expect("backed up");
}

#[tokio::test]
async fn unowned_target_is_acquired_by_the_fleet_that_used_it() {
    let (fixture, mut repository) = fixture_with_two_chains().await;
    let now = fixture.env.clock.wall_time();
    let first_chain_start = repository.list_chains(account()).await.expect("listed")[0].1;

    // A fleet may become the owner of an unowned target if it has a record of a backup, or configured the target before
    // the first backup.
    for (configured_at, has_recorded_backups) in [(now, true), (first_chain_start, false)] {
        fs::remove_dir_all(fixture.path("owners")).expect("removable");
        let (other_fleet_repository, ownership_result) = fixture.open_as(OTHER_FLEET).await;
        assert!(is_not_owner_error(ownership_result));
        assert_read_only(&fixture, &other_fleet_repository).await;
        repository
            .acquire_ownership(FLEET, configured_at, || Ok(has_recorded_backups))
            .await
            .expect("the fleet owns the target");
    }

    fixture.put_and_back_up(&repository, "c").await.expect("backed up");
}

#[tokio::test]
async fn damaged_owner_file_blocks_writes_until_takeover() {
    let (fixture, mut repository) = fixture_with_two_chains().await;
    let file = fixture.path("owners/00000000.json");
    fs::remove_file(&file).and_then(|()| fs::write(&file, "{")).expect("writable");
    assert!(matches!(repository.remove_account(account()).await, Err(BackupError::Damaged { .. })));
    repository.take_over_ownership(FLEET).await.expect("taken over");
    repository.remove_account(account()).await.expect("removed");
}

/// Returns the number of the new claim.
async fn add_claim(repository: &mut BackupRepository, kind: ClaimKind) -> u32 {
    let number = repository.newest_claim().await.expect("owned").0 + 1;
    let id = TargetClaimId { number, at: Timestamp(1), random: 7 };
    assert!(repository.add_claim(TargetClaim { id, kind, is_provisional: false }).await.expect("writable"));
    number
}

#[tokio::test]
async fn readers_ignore_everything_that_a_disowned_copy_wrote() {
    let fixture = BackupFixture::new().await;
    let mut original = fixture.open_repository().await;
    add_claim(&mut original, ClaimKind::Start).await;
    let real_backup = fixture.put_and_back_up(&original, "real").await.expect("backed up");

    let mut copy = fixture.open_repository().await;
    let first_claim = add_claim(&mut copy, ClaimKind::Start).await;
    fixture.put_and_back_up(&copy, "test").await.expect("backed up");
    let mut restrictions = Restrictions::default();
    restrictions.impose(Restriction::Suspension, Timestamp(1));
    copy.update_restrictions(account(), &restrictions, false).await.expect("saved");
    let setting = SettingValue::for_all_accounts(Value::from("test"));
    copy.save_settings(&[("name".to_owned(), setting)].into(), Timestamp(1)).await.expect("saved");
    let purge = [HistoryEvent::Purged(fixture.env.clock.wall_time())];
    copy.record_events(account(), &purge).await.expect("recorded");
    assert_eq!(copy.load_restrictions(account(), false).await, Ok(restrictions));
    assert!(copy.stored_backups().await.purged);
    assert_eq!(copy.start_times().await, Ok(vec![Timestamp(1)]));

    add_claim(&mut original, ClaimKind::Disown(first_claim)).await;
    let reader = BackupRepository::open(fixture.target.clone(), &fixture.env).await.expect("opened");
    let stored = reader.stored_backups().await;
    assert_eq!((stored.points, stored.purged), (vec![real_backup.clone()], false));
    assert_eq!(reader.load_restrictions(account(), false).await, Ok(Restrictions::default()));
    assert!(reader.load_settings(None).await.expect("readable").is_empty());
    assert!(is_not_owner_error(copy.remove_account(account()).await));

    let next_backup = fixture.put_and_back_up(&original, "later").await.expect("backed up");
    assert!(next_backup.chain > real_backup.chain);
    original.record_events(account(), &purge).await.expect("the original can record the same event");
    assert!(original.history(account()).await.expect("readable").0.contains(&purge[0]));
}

#[tokio::test]
async fn old_claims_are_pruned_and_ownership_keeps_its_date() {
    let fixture = BackupFixture::new().await;
    let mut repository = fixture.open_repository().await;
    let since = repository.owned_since(FLEET).await.expect("readable");
    for _ in 0..CLAIMS_KEPT + 2 {
        add_claim(&mut repository, ClaimKind::Write).await;
    }

    assert_eq!(repository.owner_numbers().await.expect("listed").len(), CLAIMS_KEPT);
    assert_eq!(repository.owned_since(FLEET).await, Ok(since));
}
