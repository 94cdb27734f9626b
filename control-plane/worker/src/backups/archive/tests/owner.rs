//! Two fleets with the same target.

use super::{FLEET, Setup, account, chain_names};
use crate::backups::archive::{Archive, BackupError, Note};
use bulkhead_model::FleetId;
use std::{fs, time::Duration};

const OTHER: FleetId = FleetId(2);

fn is_read_only<T>(result: Result<T, BackupError>) -> bool {
    matches!(result, Err(BackupError::ReadOnly(_)))
}

/// Checks that nothing can be written, pruned or removed through `archive`, which has two chains.
async fn assert_only_reads(setup: &Setup, archive: &Archive) {
    let chains = chain_names(archive).await;
    assert!(is_read_only(setup.back_up(archive, "refused").await));
    assert!(is_read_only(setup.prune(archive, &chains[1]).await));
    assert!(is_read_only(archive.note(account(), &chains[1], Note::Damaged).await));
    assert!(is_read_only(archive.forget(account()).await));
    assert_eq!(chain_names(archive).await, chains);
    assert_eq!(archive.stored().await.points.len(), 2);
}

/// A target with two chains, of which the first has expired.
async fn with_two_chains() -> (Setup, Archive) {
    let mut setup = Setup::new().await;
    setup.target.full_days = 0;
    setup.target.keep_days = 0;
    let archive = setup.open().await;
    for key in ["a", "b"] {
        setup.back_up(&archive, key).await.expect("backed up");
    }
    setup.pass(Duration::from_secs(1));
    (setup, archive)
}

#[tokio::test]
async fn another_fleet_only_reads_until_it_takes_over_and_then_the_former_owner_only_reads() {
    let (setup, former) = with_two_chains().await;
    let (mut other, claimed) = setup.open_as(OTHER).await;
    assert!(is_read_only(claimed));
    assert_only_reads(&setup, &other).await;

    other.take_over(OTHER).await.expect("taken over");
    assert_only_reads(&setup, &former).await;
    assert!(is_read_only(setup.open_as(FLEET).await.1));
    setup.back_up(&other, "c").await.expect("backed up");
}

#[tokio::test]
async fn a_target_without_an_owner_goes_to_the_fleet_that_has_used_it() {
    let (setup, mut archive) = with_two_chains().await;
    let now = setup.env.clock.wall();
    let first = archive.chains(account()).await.expect("listed")[0].1;
    // The fleet has a record of a backup, or has set the target before the first one.
    for (since, has_backups) in [(now, true), (first, false)] {
        fs::remove_dir_all(setup.path("owners")).expect("removable");
        let (newcomer, claimed) = setup.open_as(OTHER).await;
        assert!(is_read_only(claimed));
        assert_only_reads(&setup, &newcomer).await;
        archive.claim(FLEET, since, || Ok(has_backups)).await.expect("its own target");
    }
    setup.back_up(&archive, "c").await.expect("backed up");
}

#[tokio::test]
async fn a_damaged_record_of_the_owner_stops_writes_until_a_takeover() {
    let (setup, mut archive) = with_two_chains().await;
    let file = setup.path("owners/00000000.json");
    fs::remove_file(&file).and_then(|()| fs::write(&file, "{")).expect("writable");
    assert!(matches!(archive.forget(account()).await, Err(BackupError::Damaged { .. })));
    archive.take_over(FLEET).await.expect("taken over");
    archive.forget(account()).await.expect("removed");
}
