//! Golden tests for bucket imports and foreign version ids, which format 15 adds.

use super::GoldenLines;
use crate::{
    bucket_import::{BucketImportAction, BucketImportCommand, BucketImportRecord, VersionOrigin},
    command::{Command, CommandEnvelope, CommandResponse, Outcome, Rejection},
    keys,
    record::BucketId,
    testing::delete_objects,
    version::{ClientVersionId, DeleteMarker},
};
use bulkhead_model::{AccessKeyId, Timestamp};

#[test]
fn bucket_import_matches_golden_bytes() {
    let bucket = BucketId(1);
    let key: AccessKeyId = "key".parse().expect("valid");
    let version_id = ClientVersionId::parse("aaaaaaaaaaaaaaaaaaaa").expect("valid");
    let origin = Some(VersionOrigin { version_id, modified_at: Timestamp(2), etag: None });
    let envelope = |action| {
        CommandEnvelope::new(
            Timestamp(3),
            Command::BucketImport(Box::new(BucketImportCommand { key: key.clone(), action })),
        )
    };

    let mut lines = GoldenLines(Vec::new());
    lines.add(
        "Record",
        &BucketImportRecord { source: "s".into(), key: key.clone(), changed_at: Timestamp(2), is_open: true },
    );
    lines.add("Marker", &DeleteMarker { name: version_id.to_name(), ..DeleteMarker::default() });
    lines.add("Open", &envelope(BucketImportAction::SetState { bucket, source: "s".into(), is_open: true }));
    lines.add(
        "Write",
        &envelope(BucketImportAction::Write { origin, command: Box::new(delete_objects(bucket, &["k"])) }),
    );
    lines.add("Changed", &Outcome::Ok(CommandResponse::ImportedVersionChanged(version_id)));
    lines.add("InProgress", &Outcome::Err(Rejection::BucketImportInProgress));

    assert_eq!(
        lines.0,
        [
            "Record 0f0173036b65790201",
            "Marker 0f0214616161616161616161616161616161616161616100",
            "Open 0f03000035036b65790001017301",
            "Write 0f03000035036b657901010214616161616161616161616161616161616161616102001a0101016b000000000000",
            "Changed 0f001102146161616161616161616161616161616161616161",
            "InProgress 0f012f"
        ]
    );
    assert_eq!(hex::encode(keys::buckets::import(bucket).key), "110000000000000001");
    let pointer = keys::versions::pointer(bucket, "k", version_id.to_name()).expect("the id is foreign");
    assert_eq!(pointer.key, [keys::versions::null_version_pointer(bucket, "k").key, vec![b'a'; 20]].concat());
}
