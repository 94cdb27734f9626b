//! Tests of backup target ownership when two fleets use the same target.

use super::{BackupFixture, FLEET, account, chain_names};
use crate::backups::archive::{BackupError, BackupRepository, ChainMarker};
use bulkhead_model::FleetId;
use std::{fs, time::Duration};

const OTHER_FLEET: FleetId = FleetId(2);

fn is_read_only<T>(result: Result<T, BackupError>) -> bool {
    matches!(result, Err(BackupError::NotOwner(_)))
}

/// Checks that nothing can be written, pruned or removed through `archive`, which has two chains.
async fn assert_read_only(setup: &BackupFixture, archive: &BackupRepository) {
    let chains = chain_names(archive).await;
    assert!(is_read_only(setup.back_up(archive, "refused").await));
    assert!(is_read_only(setup.prune(archive, &chains[1]).await));
    assert!(is_read_only(archive.add_marker(account(), &chains[1], ChainMarker::Damaged).await));
    assert!(is_read_only(archive.remove_account(account()).await));
    assert_eq!(chain_names(archive).await, chains);
    assert_eq!(archive.stored_backups().await.points.len(), 2);
}

/// A target with two chains, of which the first has expired.
async fn setup_with_two_chains() -> (BackupFixture, BackupRepository) {
    let mut setup = BackupFixture::new().await;
    setup.target.full_interval_days = 0;
    setup.target.keep_days = 0;

    let archive = setup.open_repository().await;
    for key in ["a", "b"] {
        setup.back_up(&archive, key).await.expect("backed up");
    }

    setup.advance_clock(Duration::from_secs(1));
    (setup, archive)
}

#[tokio::test]
async fn takeover_makes_new_fleet_writer_and_former_owner_read_only() {
    let (setup, former_owner) = setup_with_two_chains().await;
    let (mut new_owner, claim_result) = setup.open_as(OTHER_FLEET).await;
    assert!(is_read_only(claim_result));
    assert_read_only(&setup, &new_owner).await;

    new_owner.take_over_ownership(OTHER_FLEET).await.expect("taken over");
    assert_read_only(&setup, &former_owner).await;
    assert!(is_read_only(setup.open_as(FLEET).await.1));
    setup.back_up(&new_owner, "c").await.expect("backed up");
}

#[tokio::test]
async fn unowned_target_is_claimed_by_the_fleet_that_used_it() {
    let (setup, mut archive) = setup_with_two_chains().await;
    let now = setup.env.clock.wall_time();
    let first_chain_start = archive.list_chains(account()).await.expect("listed")[0].1;

    // A fleet may claim an unowned target if it has a record of a backup, or configured the target before the first
    // backup.
    for (configured_at, has_backups) in [(now, true), (first_chain_start, false)] {
        fs::remove_dir_all(setup.path("owners")).expect("removable");
        let (newcomer, claim_result) = setup.open_as(OTHER_FLEET).await;
        assert!(is_read_only(claim_result));
        assert_read_only(&setup, &newcomer).await;
        archive.claim_ownership(FLEET, configured_at, || Ok(has_backups)).await.expect("the fleet owns the target");
    }

    setup.back_up(&archive, "c").await.expect("backed up");
}

#[tokio::test]
async fn damaged_owner_file_blocks_writes_until_takeover() {
    let (setup, mut archive) = setup_with_two_chains().await;
    let file = setup.path("owners/00000000.json");
    fs::remove_file(&file).and_then(|()| fs::write(&file, "{")).expect("writable");
    assert!(matches!(archive.remove_account(account()).await, Err(BackupError::Damaged { .. })));
    archive.take_over_ownership(FLEET).await.expect("taken over");
    archive.remove_account(account()).await.expect("removed");
}
