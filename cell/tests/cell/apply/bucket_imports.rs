//! Tests the import of a bucket from another service: who may write, and that versions keep their ids, dates and order.

use super::{
    bucket_id, create_versioned_bucket, index_with_bucket,
    moves::{AccountCopier, target_cell},
    put_inline,
};
use bulkhead_cell_index::{
    bucket_import::{self, BucketImportAction, BucketImportCommand, VersionOrigin},
    command::{BucketChange, BucketModeConflict, Command, DeleteObject, Rejection},
    format,
    list::VersionsQuery,
    record::{BucketId, Object},
    replication::{IncomingVersion, ReplicationCommand},
    version::{ClientVersionId, DefaultRetention, RetentionMode, RetentionPeriod, VersionId},
    version_lookup::{self, StoredVersion},
};
use bulkhead_index_testing::{
    START_TIME, TestIndex, account, create_upload, delete_bucket, delete_objects, etag,
    undo::{advance_time, run_rewind, whole_account_scope, with_undo_log},
    upload_id,
};
use bulkhead_model::{AccessKeyId, Timestamp};

const FIRST: &str = "f0000000-0000-4000-8000-000000000001";
const SECOND: &str = "a0000000-0000-4000-8000-000000000002";
const MARKER: &str = "c0000000-0000-4000-8000-000000000003";
/// Has the form of Bulkhead's own ids, but does not contain a date.
const HEX: &str = "ffffffffffffffffffffffffffffffff";
const DATE: Timestamp = Timestamp(START_TIME.0 / 2);

fn id(text: &str) -> ClientVersionId {
    ClientVersionId::parse(text).expect("valid")
}

fn by_importer(importer: u64, action: BucketImportAction) -> Command {
    Command::BucketImport(Box::new(BucketImportCommand { key: AccessKeyId::for_user(account(1), importer), action }))
}

fn set_state(importer: u64, bucket: BucketId, source: &str, is_open: bool) -> Command {
    by_importer(importer, BucketImportAction::SetState { bucket, source: source.into(), is_open })
}

fn import_write(version_id: &str, modified_at: Timestamp, command: Command) -> Command {
    let origin = Some(VersionOrigin { version_id: id(version_id), modified_at, etag: Some(etag(9)) });
    by_importer(1, BucketImportAction::Write { origin, command: Box::new(command) })
}

fn import_object(test_index: &mut TestIndex, bucket: BucketId, version_id: &str, modified_at: Timestamp) -> Command {
    import_write(version_id, modified_at, Command::PutObject(test_index.build_inline_put(bucket, "k", 1, 5)))
}

/// Imports five versions of the key `k`, all with the same date.
fn import_history(test_index: &mut TestIndex) -> BucketId {
    let bucket = create_versioned_bucket(test_index, "imported", 1);
    test_index.run_ok(set_state(1, bucket, "minio", true));
    for version_id in [FIRST, "null", HEX, MARKER, SECOND] {
        let command = match version_id {
            MARKER => import_write(MARKER, DATE, delete_objects(bucket, &["k"])),
            _ => import_object(test_index, bucket, version_id, DATE),
        };
        test_index.run_ok(command);
    }
    bucket
}

fn find(test_index: &TestIndex, bucket: BucketId, version_id: &str) -> Option<StoredVersion> {
    version_lookup::find_version(&test_index.store, bucket, "k", id(version_id)).expect("in-memory read")
}

fn find_object(test_index: &TestIndex, bucket: BucketId, version_id: &str) -> Object {
    find(test_index, bucket, version_id).and_then(StoredVersion::into_object).expect("the object exists")
}

/// Lists one version at a time, with the last listed id as the marker, and checks that each id can be looked up.
fn history(test_index: &TestIndex, bucket: BucketId) -> Vec<String> {
    let mut ids: Vec<String> = Vec::new();
    for _ in 0..10 {
        let version_marker = ids.last().map(|last| id(last));
        let key_marker = version_marker.map(|_| "k");
        let query = VersionsQuery { key_marker, version_marker, max_versions: 1, ..VersionsQuery::default() };
        let page = test_index.view().list_versions(bucket, &query).expect("in-memory read");
        let Some(entry) = page.versions.first() else { break };

        let version_id = entry.version.client_version_id().to_string();
        assert_eq!(find(test_index, bucket, &version_id).map(|found| found.version()), Some(entry.version));
        ids.push(version_id);
    }
    ids
}

fn delete_version(version_id: &str) -> DeleteObject {
    DeleteObject { key: "k".into(), version: Some(id(version_id)), ..DeleteObject::default() }
}

#[test]
fn imported_versions_keep_their_ids_dates_etags_and_order() {
    let mut test_index = TestIndex::new();
    let bucket = import_history(&mut test_index);
    assert_eq!(history(&test_index, bucket), [SECOND, MARKER, HEX, "null", FIRST]);

    let object = find_object(&test_index, bucket, FIRST);
    assert_eq!((object.modified_at, object.etag), (DATE, etag(9)));
    assert_eq!(find(&test_index, bucket, MARKER).map(|marker| marker.version().id.written_at()), Some(DATE));

    // The second deletion must find the version that the first has made noncurrent.
    test_index.run_ok(set_state(1, bucket, "minio", false));
    let add_marker = DeleteObject { key: "k".into(), ..DeleteObject::default() };
    let objects = vec![add_marker, delete_version(SECOND), delete_version(HEX), delete_version(MARKER)];
    test_index.run_ok(Command::DeleteObjects { bucket, objects, bypass_governance: false });
    assert_eq!(history(&test_index, bucket)[1..], ["null", FIRST]);
}

#[test]
fn version_that_is_imported_again_replaces_the_first_copy() {
    let mut test_index = TestIndex::new();
    let bucket = import_history(&mut test_index);
    for version_id in [FIRST, "null", HEX] {
        let command = import_object(&mut test_index, bucket, version_id, Timestamp(DATE.0 - 1));
        test_index.run_ok(command);
    }

    assert_eq!(history(&test_index, bucket), [HEX, "null", FIRST, SECOND, MARKER]);
    assert_eq!(find_object(&test_index, bucket, FIRST).modified_at, Timestamp(DATE.0 - 1));
}

#[test]
fn id_from_another_bulkhead_becomes_the_internal_id() {
    let mut test_index = TestIndex::new();
    let bucket = import_history(&mut test_index);
    let source_id = VersionId::new(DATE, 70);
    let text = ClientVersionId::Id(source_id).to_string();
    for version_id in [text.as_str(), FIRST] {
        let command = import_object(&mut test_index, bucket, version_id, DATE);
        test_index.run_ok(command);
    }

    assert_eq!(find_object(&test_index, bucket, &text).version().id, source_id);
    assert_eq!(history(&test_index, bucket)[..2], [FIRST, &text]);
}

#[test]
fn only_the_key_that_last_opened_a_bucket_can_change_it() {
    let mut test_index = TestIndex::new();
    let bucket = import_history(&mut test_index);
    for command in [
        Command::PutObject(test_index.build_inline_put(bucket, "k", 1, 5)),
        create_upload(bucket, "k", upload_id(1)),
        delete_objects(bucket, &["k"]),
        delete_bucket(bucket, "imported"),
        Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: false } },
        Command::ExpireByLifecycle { bucket, revision: 0, items: Vec::new() },
        set_state(2, bucket, "minio", false),
        set_state(2, bucket, "garage", true),
    ] {
        assert_eq!(test_index.run_rejected(command), Rejection::BucketImportInProgress);
    }

    test_index.run_ok(set_state(2, bucket, "minio", true));
    let late_write = import_object(&mut test_index, bucket, FIRST, DATE);
    assert_eq!(test_index.run_rejected(late_write), Rejection::BucketImportInProgress);
}

#[test]
fn finished_import_accepts_no_foreign_dates_and_cannot_be_reopened() {
    let mut test_index = TestIndex::new();
    let bucket = import_history(&mut test_index);
    test_index.run_ok(set_state(1, bucket, "minio", false));

    let late_write = import_object(&mut test_index, bucket, FIRST, DATE);
    assert_eq!(test_index.run_rejected(late_write), Rejection::NoBucketImport);
    assert_eq!(test_index.run_rejected(set_state(1, bucket, "minio", true)), Rejection::BucketNotEmpty);

    put_inline(&mut test_index, bucket, "k", 2, 5);
    assert_eq!(history(&test_index, bucket)[1], SECOND);
}

#[test]
fn future_dates_and_versions_without_versioning_are_rejected() {
    let (mut test_index, bucket) = index_with_bucket("plain");
    test_index.run_ok(set_state(1, bucket, "minio", true));

    let conflict = Rejection::BucketModeConflict(BucketModeConflict::ImportWithoutVersioning);
    for (command, expected) in [
        (import_object(&mut test_index, bucket, "null", Timestamp(START_TIME.0 * 2)), Rejection::ClockBehind),
        (import_object(&mut test_index, bucket, FIRST, DATE), conflict.clone()),
        (import_write("null", DATE, delete_objects(bucket, &["k"])), conflict),
    ] {
        assert_eq!(test_index.run_rejected(command), expected);
    }
}

#[test]
fn default_retention_does_not_apply_to_imported_versions() {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "locked", 1);
    let retention = DefaultRetention { mode: RetentionMode::Compliance, period: RetentionPeriod::Years(90) };
    let change = BucketChange::ObjectLock { default_retention: Some(retention) };
    test_index.run_ok(Command::ChangeBucket { bucket, change });
    test_index.run_ok(set_state(1, bucket, "minio", true));

    let command = import_object(&mut test_index, bucket, FIRST, DATE);
    test_index.run_ok(command);
    assert_eq!(find_object(&test_index, bucket, FIRST).attributes.retention, None);
}

#[test]
fn copy_of_an_account_finds_imported_versions_and_stays_open() {
    let mut source = TestIndex::new();
    let mut target = target_cell();
    let bucket = import_history(&mut source);
    let mut copier = AccountCopier::start(&mut source, &mut target, 1, None);
    copier.catch_up(&source, &mut target);

    let command = import_object(&mut source, bucket, FIRST, DATE);
    source.run_ok(command);
    copier.catch_up(&source, &mut target);

    let copied_bucket = bucket_id(&target, "imported");
    assert_eq!(history(&target, copied_bucket), [FIRST, SECOND, MARKER, HEX, "null"]);
    assert!(bucket_import::is_open(&target.store, copied_bucket).expect("in-memory read"));
}

#[test]
fn replicas_keep_foreign_ids_and_are_stored_once() {
    let mut test_index = TestIndex::new();
    let source = import_history(&mut test_index);
    let bucket = create_versioned_bucket(&mut test_index, "replicas", 1);
    let marker = find(&test_index, source, MARKER).expect("imported").version();

    for version_id in [SECOND, FIRST, FIRST] {
        let put = test_index.build_inline_put(bucket, "k", 1, 5);
        let object = Object { layout: put.layout, ..find_object(&test_index, source, version_id) };
        let replica = IncomingVersion::Replica { object: format::encode(&object).into(), body: put.body };
        for version in [replica, IncomingVersion::ImportedDeleteMarker(marker)] {
            test_index.run_ok(Command::Replication(ReplicationCommand::StoreVersion {
                bucket,
                key: "k".into(),
                version,
            }));
        }
    }

    assert_eq!(history(&test_index, bucket), [SECOND, MARKER, FIRST]);
}

#[test]
fn rewind_keeps_imported_versions_and_does_not_reopen_the_import() {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = import_history(&mut test_index);
    let rewind_point = advance_time(&mut test_index);
    test_index.run_ok(set_state(1, bucket, "minio", false));
    test_index.run_ok(Command::ChangeBucket { bucket, change: BucketChange::Tags(vec![("t".into(), "v".into())]) });
    put_inline(&mut test_index, bucket, "k", 2, 5);

    advance_time(&mut test_index);
    run_rewind(&mut test_index, whole_account_scope(rewind_point));
    assert_eq!(history(&test_index, bucket)[2..], [SECOND, MARKER, HEX, "null", FIRST]);
    assert!(!bucket_import::is_open(&test_index.store, bucket).expect("in-memory read"));
}
