//! Tests of signed chains that a worker has altered, and of chains whose key is missing.

use super::{BackupFixture, account, cell::FakeCell, chain_names};
use crate::backups::repository::{BackupError, backup, days};
use bulkhead_model::Timestamp;
use bulkhead_transfer::backup::BackupPage;
use futures::FutureExt as _;
use std::fs;

#[tokio::test]
async fn expired_chain_is_kept_if_the_worker_has_altered_its_successor() {
    type Alteration = fn(&mut FakeCell);
    let cases: [(Alteration, bool); 4] = [
        (|_| {}, true),
        (|cell| cell.alters_chunks = true, false),
        (|cell| cell.alter_page = Some(|page| page.exported.page = Some("other rows".into())), false),
        (|cell| cell.alter_page = Some(|page| page.catalogue.buckets.clear()), false),
    ];

    for (number, (alter, is_authentic)) in cases.into_iter().enumerate() {
        let (fixture, repository) = BackupFixture::with_repository().await;
        fixture.put_and_back_up(&repository, "a").await.expect("backed up");
        fixture.advance_clock(days(31));
        alter(&mut fixture.cell.lock());
        let point = fixture.put_and_back_up(&repository, "b").await.expect("backed up");
        fixture.advance_clock(days(31));

        let result = fixture.prune(&repository, &point.chain).await;

        assert_eq!(matches!(result, Err(BackupError::Damaged { .. })), !is_authentic, "{number}: {result:?}");
        assert_eq!(chain_names(&repository).await.len(), if is_authentic { 1 } else { 2 }, "{number}");
    }
}

#[tokio::test]
async fn backup_counts_only_if_the_cell_has_signed_it_for_this_attempt() {
    let alterations: [fn(&mut BackupPage); 3] = [
        |page| page.exported.page = None,
        |page| page.backup_signature = None,
        |page| page.digests.iter_mut().for_each(|digests| digests.account.rows += 1),
    ];
    for alter in alterations {
        let (fixture, repository) = BackupFixture::with_repository().await;
        fixture.cell.lock().alter_page = Some(alter);

        assert!(fixture.put_and_back_up(&repository, "a").await.is_err());
        assert_eq!(repository.stored_backups().await.points, []);
    }

    let (fixture, repository) = BackupFixture::with_repository().await;
    let later_attempt = backup::BackupSource { read_at: Timestamp(1), ..BackupFixture::new().await.source };
    let later_attempt = backup::BackupSource { cell_client: fixture.source.cell_client.clone(), ..later_attempt };
    let result =
        backup::back_up(&repository, &later_attempt, &|chain| fixture.write_backup(&repository, chain).boxed()).await;
    assert!(matches!(result, Err(BackupError::Unavailable(_))), "{result:?}");
}

#[tokio::test]
async fn unsigned_chain_is_extended_until_a_full_backup_is_due() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let unsigned = fixture.start_unsigned_chain(&repository, "a").await;

    assert_eq!(fixture.put_and_back_up(&repository, "b").await.expect("backed up").chain, unsigned.chain);
    fixture.advance_clock(days(31));
    let signed = fixture.put_and_back_up(&repository, "c").await.expect("backed up");

    assert!(signed.chain.ends_with("-signed"), "{signed:?}");
    assert_eq!(fixture.restore(&repository, &signed).await.0.objects, 3);
    assert_eq!(fixture.cell.lock().restored_chunks[&2], super::cell::blob_content(2));
}

#[tokio::test]
async fn chain_with_a_newer_key_is_reported_and_older_backups_stay_usable() {
    let fixture = BackupFixture::new().await;
    let old_repository = fixture.open_repository().await;
    let old_point = fixture.put_and_back_up(&old_repository, "a").await.expect("backed up");
    fs::write(&fixture.target.key_file, format!("{}\n{}", "1f".repeat(32), "0f".repeat(32))).expect("writable");
    fixture.put_and_back_up(&fixture.open_repository().await, "b").await.expect("backed up");

    let listing = old_repository.list_backups(account(), Vec::new()).await.expect("listed");

    assert_eq!(listing.backups.points, std::slice::from_ref(&old_point));
    assert!(listing.unreadable_backup_error.is_some_and(|error| error.to_string().contains("newer backup key")));
    assert_eq!(fixture.restore(&old_repository, &old_point).await.0.objects, 1);
    assert!(fixture.put_and_back_up(&old_repository, "c").await.is_err(), "the replaced key must not be used again");
}
