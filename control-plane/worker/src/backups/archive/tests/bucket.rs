//! Tests of S3 backup targets, with injected failures.

use super::{
    Setup, account,
    s3::{self, Fault, S3},
    serve,
};
use crate::{
    backups::archive::{Archive, BackupError, store::read_text},
    limits::backups::STORE_TRIES,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;

async fn with_store(store: S3) -> (Setup, Arc<Mutex<S3>>) {
    let mut setup = Setup::new().await;
    let store = Arc::new(Mutex::new(store));
    let credentials = setup.dir.path().join("credentials");
    std::fs::write(&credentials, "id\nsecret\n").expect("writable");
    setup.target.to = format!("http://{}/b/fleet", serve(&setup.env, s3::routes(Arc::clone(&store))).await);
    setup.target.credentials_file = Some(credentials.to_string_lossy().into_owned());
    (setup, store)
}

fn fault(request: &'static str, status: u16, code: &'static str) -> Fault {
    Fault { request, status, code, is_executed: false }
}

fn backup_files(store: &Mutex<S3>) -> Vec<String> {
    store.lock().files.keys().filter(|key| key.contains(&account().to_string())).cloned().collect()
}

#[tokio::test]
async fn a_byte_order_mark_is_not_part_of_the_access_key_id() {
    let (setup, _store) = with_store(S3::default()).await;
    let file = setup.target.credentials_file.as_ref().expect("an S3 target");
    std::fs::write(file, "\u{feff}id\nsecret\n").expect("writable");
    assert_eq!(read_text(file, &setup.env).await.expect("readable"), "id\nsecret\n");
    setup.open().await;
}

#[tokio::test]
async fn nothing_is_written_while_it_is_unknown_whether_the_bucket_has_object_lock() {
    let (setup, store) = with_store(S3 { has_lock: true, ..S3::default() }).await;
    let unavailable = vec![fault("?object-lock", 503, "SlowDown"); STORE_TRIES as usize];
    for faults in
        [unavailable, vec![fault("?object-lock", 400, "ExpiredToken")], vec![fault("?object-lock", 200, "NotS3")]]
    {
        store.lock().faults = faults;
        assert!(matches!(Archive::create(setup.target.clone(), &setup.env).await, Err(BackupError::Unavailable(_))));
    }
    assert!(store.lock().files.is_empty());

    store.lock().faults = vec![fault("?object-lock", 503, "SlowDown")];
    setup.back_up(&setup.open().await, "a").await.expect("backed up");
    let locked: Vec<_> = store.lock().locked.iter().cloned().collect();
    assert_eq!((locked.len(), locked), (3, backup_files(&store)));
}

#[tokio::test]
async fn a_store_without_object_lock_versioning_or_ranges_is_usable() {
    let faults = vec![fault("?object-lock", 501, "NotImplemented"), fault("?versioning", 501, "NotImplemented")];
    let (setup, store) = with_store(S3 { faults, ignores_ranges: true, ..S3::default() }).await;
    let archive = setup.open().await;
    setup.back_up(&archive, "a").await.expect("backed up");
    assert_eq!(setup.back_up(&archive, "b").await.expect("backed up").index, 1);
    archive.forget(account()).await.expect("removed");
    assert!(backup_files(&store).is_empty());
}

#[tokio::test]
async fn a_removal_fails_unless_every_version_is_known_to_be_gone() {
    let (setup, store) = with_store(S3 { has_versions: true, ..S3::default() }).await;
    let archive = setup.open().await;
    for key in ["a", "b"] {
        setup.back_up(&archive, key).await.expect("backed up");
    }
    for fault in [fault("?versioning", 403, "AccessDenied"), fault("&versions", 200, "NotS3")] {
        store.lock().faults = vec![fault];
        assert!(matches!(archive.forget(account()).await, Err(BackupError::Unavailable(_))));
    }
    // Versions and delete markers then alternate in the listing.
    let files = backup_files(&store);
    assert_eq!(files.len(), 5);
    store.lock().markers.extend(files.into_iter().skip(1));
    archive.forget(account()).await.expect("removed");
    assert!(backup_files(&store).is_empty() && store.lock().markers.is_empty());
}

#[tokio::test]
async fn a_put_that_was_stored_but_failed_does_not_collide_with_itself() {
    let (setup, store) = with_store(S3::default()).await;
    let archive = setup.open().await;
    store.lock().faults = vec![Fault { is_executed: true, ..fault("PUT", 500, "InternalError") }];
    archive.write("file", Bytes::from_static(b"bytes"), None).await.expect("stored");
    for other in ["byte", "bytes!", "BYTES"] {
        assert!(archive.write("file", other.into(), None).await.is_err(), "{other}");
    }
    assert_eq!(store.lock().files["fleet/file"], "bytes");
}

#[tokio::test]
async fn conflicts_throttling_and_timeouts_are_retried_and_refusals_are_not() {
    let (setup, store) = with_store(S3::default()).await;
    let archive = setup.open().await;
    for (status, code) in [(409, "ConditionalRequestConflict"), (429, "TooManyRequests"), (400, "RequestTimeout")] {
        store.lock().faults = vec![fault("PUT", status, code)];
        assert_eq!(archive.write(code, Bytes::new(), None).await, Ok(()));
    }
    store.lock().faults = vec![fault("PUT", 400, "InvalidArgument")];
    assert!(archive.write("refused", Bytes::new(), None).await.is_err());
}

#[tokio::test]
async fn a_store_that_ignores_if_none_match_is_refused() {
    let (setup, store) = with_store(S3 { ignores_conditions: true, ..S3::default() }).await;
    let refusal = Archive::create(setup.target.clone(), &setup.env).await.err();
    assert!(refusal.is_some_and(|why| why.to_string().contains("ignores If-None-Match")));

    store.lock().ignores_conditions = false;
    let archive = setup.open().await;
    store.lock().ignores_conditions = true;
    assert!(archive.check_conditional_writes().await.is_err());
}
