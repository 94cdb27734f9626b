//! Tests of S3 backup targets, with injected failures.

use super::{
    BackupFixture, account,
    s3::{self, FakeS3, Fault},
    serve,
};
use crate::{
    backups::repository::{
        BackupError, BackupRepository,
        bucket::{BucketStore, Provider},
        store::{TargetStore, read_secret_file},
    },
    limits::backups::S3_REQUEST_ATTEMPTS,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;

async fn fixture_with_store(store: FakeS3) -> (BackupFixture, Arc<Mutex<FakeS3>>) {
    let mut fixture = BackupFixture::new().await;
    let store = Arc::new(Mutex::new(store));
    let credentials = fixture.dir.path().join("credentials");
    std::fs::write(&credentials, "id\nsecret\n").expect("writable");
    fixture.target.location = format!("http://{}/b/fleet", serve(&fixture.env, s3::routes(Arc::clone(&store))).await);
    fixture.target.credentials_file = Some(credentials.to_string_lossy().into_owned());
    (fixture, store)
}

fn fault(request: &'static str, status: u16, code: &'static str) -> Fault {
    Fault { request_pattern: request, status, code, takes_effect: false }
}

fn backup_files(store: &Mutex<FakeS3>) -> Vec<String> {
    store.lock().files.keys().filter(|key| key.contains(&account().to_string())).cloned().collect()
}

#[tokio::test]
async fn byte_order_mark_is_not_part_of_access_key_id() {
    let (fixture, _store) = fixture_with_store(FakeS3::default()).await;
    let file = fixture.target.credentials_file.as_ref().expect("an S3 target");
    std::fs::write(file, "\u{feff}id\nsecret\n").expect("writable");
    assert_eq!(read_secret_file(file, &fixture.env).await.expect("readable"), "id\nsecret\n");
    fixture.open_repository().await;
}

#[tokio::test]
async fn nothing_is_written_while_object_lock_status_is_unknown() {
    let (fixture, store) = fixture_with_store(FakeS3 { has_object_lock: true, ..FakeS3::default() }).await;
    let unavailable = vec![fault("?object-lock", 503, "SlowDown"); S3_REQUEST_ATTEMPTS as usize];
    for faults in
        [unavailable, vec![fault("?object-lock", 400, "ExpiredToken")], vec![fault("?object-lock", 200, "NotS3")]]
    {
        store.lock().faults = faults;
        assert!(matches!(
            BackupRepository::create(fixture.target.clone(), &fixture.env).await,
            Err(BackupError::Unavailable(_))
        ));
    }

    assert!(store.lock().files.is_empty());

    store.lock().faults = vec![fault("?object-lock", 503, "SlowDown")];
    fixture.put_and_back_up(&fixture.open_repository().await, "a").await.expect("backed up");
    let locked_keys: Vec<_> = store.lock().locked_keys.iter().cloned().collect();
    assert_eq!((locked_keys.len(), locked_keys), (3, backup_files(&store)));
}

#[tokio::test]
async fn store_without_object_lock_versioning_or_ranges_is_usable() {
    let faults = vec![fault("?object-lock", 501, "NotImplemented"), fault("?versioning", 501, "NotImplemented")];
    let (fixture, store) = fixture_with_store(FakeS3 { faults, ignores_ranges: true, ..FakeS3::default() }).await;
    let repository = fixture.open_repository().await;
    fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    assert_eq!(fixture.put_and_back_up(&repository, "b").await.expect("backed up").last_index_number, 1);
    repository.remove_account(account()).await.expect("removed");
    assert!(backup_files(&store).is_empty());
}

#[tokio::test]
async fn removal_fails_unless_all_versions_are_confirmed_deleted() {
    let (fixture, store) = fixture_with_store(FakeS3 { has_versioning: true, ..FakeS3::default() }).await;
    let repository = fixture.open_repository().await;
    for key in ["a", "b"] {
        fixture.put_and_back_up(&repository, key).await.expect("backed up");
    }

    for fault in [fault("?versioning", 403, "AccessDenied"), fault("&versions", 200, "NotS3")] {
        store.lock().faults = vec![fault];
        assert!(matches!(repository.remove_account(account()).await, Err(BackupError::Unavailable(_))));
    }

    // Add delete markers, so that the listing alternates between versions and delete markers.
    let files = backup_files(&store);
    assert_eq!(files.len(), 5);
    store.lock().delete_markers.extend(files.into_iter().skip(1));
    repository.remove_account(account()).await.expect("removed");
    assert!(backup_files(&store).is_empty() && store.lock().delete_markers.is_empty());
}

#[tokio::test]
async fn retried_put_succeeds_if_failed_attempt_stored_the_file() {
    let (fixture, store) = fixture_with_store(FakeS3::default()).await;
    let repository = fixture.open_repository().await;
    store.lock().faults = vec![Fault { takes_effect: true, ..fault("PUT", 500, "InternalError") }];
    repository.write("file", Bytes::from_static(b"bytes"), None).await.expect("stored");
    for different_body in ["byte", "bytes!", "BYTES"] {
        assert!(repository.write("file", different_body.into(), None).await.is_err(), "{different_body}");
    }
    assert_eq!(store.lock().files["fleet/file"], "bytes");
}

#[tokio::test]
async fn transient_errors_are_retried_and_rejections_are_not() {
    let (fixture, store) = fixture_with_store(FakeS3::default()).await;
    let repository = fixture.open_repository().await;
    for (status, code) in [(409, "ConditionalRequestConflict"), (429, "TooManyRequests"), (400, "RequestTimeout")] {
        store.lock().faults = vec![fault("PUT", status, code)];
        assert_eq!(repository.write(code, Bytes::new(), None).await, Ok(()));
    }
    store.lock().faults = vec![fault("PUT", 400, "InvalidArgument")];
    assert!(repository.write("refused", Bytes::new(), None).await.is_err());
}

#[tokio::test]
async fn store_that_ignores_if_none_match_is_rejected() {
    let (fixture, store) = fixture_with_store(FakeS3 { ignores_if_none_match: true, ..FakeS3::default() }).await;
    let error = BackupRepository::create(fixture.target.clone(), &fixture.env).await.err();
    assert!(error.is_some_and(|error| error.to_string().contains("ignores If-None-Match")));

    store.lock().ignores_if_none_match = false;
    let repository = fixture.open_repository().await;
    store.lock().ignores_if_none_match = true;
    assert!(repository.check_conditional_writes().await.is_err());
}

#[tokio::test]
async fn store_that_does_not_implement_if_none_match_is_rejected() {
    let faults = vec![fault("PUT", 501, "NotImplemented")];
    let (fixture, store) = fixture_with_store(FakeS3 { faults, ..FakeS3::default() }).await;
    let error = BackupRepository::create(fixture.target.clone(), &fixture.env).await.err();
    assert!(matches!(error, Some(BackupError::Refused(reason)) if reason.contains("a PUT with If-None-Match")));
    assert!(store.lock().files.is_empty());
}

#[test]
fn provider_is_recognised_by_the_host_name() {
    for (url, provider) in [
        ("https://storage.googleapis.com/b/p", Provider::Gcs),
        ("https://b.Storage.GoogleAPIs.com:443?style=virtual", Provider::Gcs),
        ("https://0f.r2.cloudflarestorage.com/b", Provider::R2),
        ("https://0f.eu.r2.cloudflarestorage.com/b", Provider::R2),
        ("https://storage.googleapis.com.test/b", Provider::S3),
        ("https://s3.test/b/0f.r2.cloudflarestorage.com", Provider::S3),
    ] {
        assert_eq!(Provider::from_url(url), provider, "{url}");
    }
}

/// Opens a repository with one backup, and from then on treats the simulated store as `provider`, which its loopback
/// address does not select.
async fn open_as(provider: Provider, fixture: &BackupFixture, store: &Mutex<FakeS3>) -> BackupRepository {
    let mut repository = fixture.open_repository().await;
    fixture.put_and_back_up(&repository, "a").await.expect("backed up");
    store.lock().denies_settings = true;
    store.lock().is_gcs = provider == Provider::Gcs;
    let bucket = BucketStore::open(&fixture.target, provider, &fixture.env).await.expect("opened");
    repository.store = TargetStore::Bucket(Box::new(bucket));
    repository
}

#[tokio::test]
async fn r2_and_gcs_need_no_access_to_bucket_settings_and_never_overwrite() {
    for provider in [Provider::R2, Provider::Gcs] {
        let (fixture, store) = fixture_with_store(FakeS3::default()).await;
        let repository = open_as(provider, &fixture, &store).await;
        assert_eq!(repository.check_conditional_writes().await, Ok(()), "{provider:?}");
        assert_eq!(repository.write("file", "first".into(), None).await, Ok(()));
        assert!(repository.write("file", "second".into(), None).await.is_err());
        assert_eq!(store.lock().files["fleet/file"], "first");

        assert_eq!(repository.store.read_range("file", Some(1..3)).await, Ok(Some("ir".into())));
        assert_eq!(repository.list_accounts().await, Ok(vec![account()]));
        repository.remove_account(account()).await.expect("removed");
        assert!(backup_files(&store).is_empty());

        let mut target = fixture.target.clone();
        assert!(BucketStore::open(&target, Provider::S3, &fixture.env).await.is_err());
        target.use_compliance_mode = true;
        assert!(matches!(BucketStore::open(&target, provider, &fixture.env).await, Err(BackupError::Refused(_))));
    }
}

#[tokio::test]
async fn removal_from_gcs_deletes_generations_and_survives_a_lost_response() {
    let (fixture, store) = fixture_with_store(FakeS3 { has_versioning: true, ..FakeS3::default() }).await;
    let repository = open_as(Provider::Gcs, &fixture, &store).await;
    store.lock().faults = vec![Fault { takes_effect: true, ..fault("DELETE", 500, "InternalError") }];
    repository.remove_account(account()).await.expect("removed");
    assert!(backup_files(&store).is_empty() && store.lock().delete_markers.is_empty());
}
