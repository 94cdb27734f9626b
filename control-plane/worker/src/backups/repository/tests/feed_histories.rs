//! Tests that a chain is extended only from the history that wrote it, and that a chain which mixes two is detected.

use super::{BackupFixture, account, chain_names};
use crate::backups::{
    repository::{BackupError, days},
    task::CheckChain,
};
use bulkhead_transfer::chain_scan::{ChainScan, PassOutcome};

#[tokio::test]
async fn cell_that_returned_to_a_snapshot_starts_a_new_chain() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let first = fixture.put_and_back_up(&repository, "before the snapshot").await.expect("backed up");
    let lost = fixture.put_and_back_up(&repository, "lost").await.expect("backed up");
    assert_eq!(lost.chain, first.chain);

    fixture.cell.lock().keys[1] = "at the position of the lost object".into();
    let after_rollback = fixture.put_and_back_up(&repository, "later").await.expect("backed up");

    assert_ne!(after_rollback.chain, first.chain);
    assert_eq!(fixture.restore(&repository, &after_rollback).await.0.objects, 3);
    assert_eq!(fixture.restore(&repository, &lost).await.0.objects, 2);
}

#[tokio::test]
async fn chain_without_a_witness_ends_when_the_cell_is_upgraded() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    for (lacks_witnesses, chain_count) in [(true, 1), (true, 1), (false, 2), (false, 2), (true, 2), (false, 3)] {
        fixture.cell.lock().lacks_witnesses = lacks_witnesses;
        fixture.put_and_back_up(&repository, "a").await.expect("backed up");
        assert_eq!(chain_names(&repository).await.len(), chain_count);
    }
}

#[tokio::test]
async fn drill_sends_every_chunk_and_fails_if_the_digests_differ() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    let point = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    let chain = repository.load_chain(account(), &point).await.expect("readable");
    let drill = async |last_outcome| {
        fixture.expect_scan(&repository, &chain, None);
        fixture.cell.lock().pass_outcomes = vec![last_outcome, PassOutcome::NeedsAnotherPass];
        fixture.run_task(CheckChain(repository.chain_handle(&chain))).await.expect("accepted").result
    };

    assert_eq!(drill(PassOutcome::Equal).await, Ok(()));
    assert!(fixture.cell.lock().scan.as_ref().and_then(ChainScan::result).is_some());
    assert_eq!(fixture.cell.lock().scanned_chunks, 4, "the sample, and then all chunks");

    let result = drill(PassOutcome::Different("a difference".into())).await;
    assert!(matches!(&result, Err(BackupError::Damaged { reason, .. }) if reason.ends_with("a difference")));
}

#[tokio::test]
async fn chain_whose_digests_differ_is_replaced_and_lets_no_older_chain_expire() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    fixture.advance_clock(days(31));
    let point = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
    fixture.advance_clock(days(31));
    fixture.cell.lock().pass_outcomes = vec![PassOutcome::Different("a difference".into())];

    let result = fixture.prune(&repository, &point.chain).await;

    assert!(matches!(result, Err(BackupError::Damaged { .. })), "{result:?}");
    assert_eq!(chain_names(&repository).await.len(), 2);
    assert!(repository.load_chain(account(), &point).await.expect("readable").check_usable().is_err());
}
