//! Tests of the restrictions that are stored with an account's backups.

use super::{BackupFixture, account};
use crate::{backups::repository::BackupError, limits::backups::RESTRICTIONS_FILES_KEPT};
use bulkhead_model::{
    AccessKeyId, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use std::{fs, time::Duration};

fn revocations(numbers: impl IntoIterator<Item = u64>) -> Restrictions {
    let mut restrictions = Restrictions::default();
    for number in numbers {
        restrictions.impose(Restriction::RevokedRoleSessions(number.to_string()), Timestamp(1));
    }
    restrictions
}

#[tokio::test]
async fn revoked_session_is_dropped_only_when_a_jump_is_confirmed() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    let clock = &fixture.env.clock;
    let session = Restriction::RevokedSession(AccessKeyId::for_user(account(), 1));
    let is_revoked_after = async |restriction| {
        let mut added = Restrictions::default();
        added.impose(restriction, clock.wall_time());
        repository.update_restrictions(account(), &added, false).await.expect("saved");
        repository.load_restrictions(account(), false).await.expect("readable").get(&session).is_some()
    };
    assert!(is_revoked_after(session.clone()).await);

    let now = clock.wall_time();
    clock.set_trusted_time(now, now);
    clock.set_manual_time(now.plus(Duration::from_hours(100 * 24)));
    assert!(is_revoked_after(Restriction::Suspension).await);
    clock.confirm();
    assert!(!is_revoked_after(Restriction::Suspension).await);
}

#[tokio::test]
async fn restrictions_are_written_only_if_they_are_new_and_the_account_has_backups() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let update = async |number| repository.update_restrictions(account(), &revocations([number]), false).await;
    assert_eq!((update(0).await, repository.list_accounts().await), (Ok(false), Ok(Vec::new())));

    let chain = fixture.put_and_back_up(&repository, "a").await.expect("backed up").chain;
    for number in 0..20 {
        assert_eq!([update(number).await, update(number).await], [Ok(true), Ok(false)]);
    }

    let files = fs::read_dir(fixture.path(&format!("{}/{chain}", account()))).expect("listed").flatten();
    let file_count = files.filter(|file| file.file_name().to_string_lossy().ends_with(".restrictions")).count();
    assert_eq!(file_count, RESTRICTIONS_FILES_KEPT);
    assert_eq!(repository.load_restrictions(account(), false).await, Ok(revocations(0..20)));
}

#[tokio::test]
async fn concurrent_writers_lose_no_restriction() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let chain = fixture.put_and_back_up(&repository, "a").await.expect("backed up").chain;
    let save = async |number| repository.save_restrictions(account(), &chain, &revocations([number])).await;

    for number in (0..10).step_by(2) {
        assert_eq!(tokio::join!(save(number), save(number + 1)), (Ok(()), Ok(())));
    }

    assert_eq!(repository.load_restrictions(account(), false).await, Ok(revocations(0..10)));
}

#[tokio::test]
async fn damaged_restrictions_file_is_replaced_only_on_request() {
    let (fixture, repository) = BackupFixture::with_repository().await;
    let chain = fixture.put_and_back_up(&repository, "a").await.expect("backed up").chain;
    let update = async |number, skips| repository.update_restrictions(account(), &revocations([number]), skips).await;
    assert_eq!([update(0, false).await, update(1, false).await], [Ok(true), Ok(true)]);

    let last_file = fixture.path(&format!("{}/{chain}/00000001.restrictions", account()));
    fs::remove_file(&last_file).and_then(|()| fs::write(&last_file, "damaged")).expect("replaceable");

    assert!(matches!(update(2, false).await, Err(BackupError::Refused(_))));
    assert_eq!(update(2, true).await, Ok(true));
    assert_eq!(repository.load_restrictions(account(), false).await, Ok(revocations([0, 2])));
}
