//! Tests of backup target ownership when two fleets use the same target.

use super::{BackupFixture, FLEET, account, chain_names};
use crate::backups::repository::{BackupError, BackupRepository, ChainMarker};
use bulkhead_model::FleetId;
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
