//! Tests creating, completing, reading and aborting multipart uploads.

use super::harness::{TestCell, collect_body, get_request, put_request, test_data};
use bulkhead_cell_index::{
    checksum_hasher::ChecksumHasher,
    command::{Rejection, WriteCondition},
    record::{ChecksumAlgorithm, ChecksumKind, ContentHeaders, Etag, UploadId},
};
use bulkhead_cell_ops::{
    OpError, abort_multipart_upload,
    body::Body,
    complete_multipart_upload::{self, RequestedPart},
    copy_object::SourceObject,
    create_multipart_upload, get_object, list_multipart_uploads, list_parts, put_object, upload_part, upload_part_copy,
};
use bytes::Bytes;

const MIB: usize = 1 << 20;
const CHECKSUM_ALGORITHM: ChecksumAlgorithm = ChecksumAlgorithm::Crc64Nvme;

async fn create_upload(cell: &TestCell, algorithm: Option<ChecksumAlgorithm>) -> UploadId {
    let request = create_multipart_upload::Request {
        bucket: "bucket".into(),
        key: "big".into(),
        headers: ContentHeaders { content_type: Some("text/plain".into()), ..ContentHeaders::default() },
        checksum_algorithm: algorithm,
        checksum_kind: None,
        attributes: Default::default(),
        encryption: Default::default(),
    };

    create_multipart_upload::run(cell.node(0), &cell.root_caller(1), request).await.expect("created").upload_id
}

async fn put_part(cell: &TestCell, upload: UploadId, number: u16, body: Bytes) -> Result<Etag, OpError> {
    let body = Body::from_bytes(body);
    let request = upload_part::Request {
        bucket: "bucket".into(),
        key: "big".into(),
        upload_id: upload,
        part_number: number,
        body,
        encryption: Default::default(),
    };

    upload_part::run(cell.node(number.into()), &cell.root_caller(1), request).await.map(|part| part.etag)
}

async fn complete_upload(
    cell: &TestCell,
    upload: UploadId,
    parts: &[(u16, Etag)],
) -> Result<complete_multipart_upload::Response, OpError> {
    let to_requested_part = |&(number, etag): &(u16, Etag)| RequestedPart { number, etag: Some(etag), checksum: None };
    let request = complete_multipart_upload::Request {
        bucket: "bucket".into(),
        key: "big".into(),
        upload_id: upload,
        parts: parts.iter().map(to_requested_part).collect(),
        condition: WriteCondition::default(),
        checksum: None,
        checksum_kind: None,
        declared_len: None,
        encryption: Default::default(),
    };

    complete_multipart_upload::run(cell.node(1), &cell.root_caller(1), request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_and_copied_parts_become_one_object() {
    let cell = TestCell::start_with_bucket().await;
    let source = test_data(12 * MIB);
    put_object::run(cell.node(0), &cell.root_caller(1), put_request("source", source.clone())).await.expect("stored");

    let upload_id = create_upload(&cell, Some(CHECKSUM_ALGORITHM)).await;
    let first_etag = put_part(&cell, upload_id, 1, test_data(5 * MIB + 1)).await.expect("stored");
    put_part(&cell, upload_id, 7, test_data(3)).await.expect("stored");

    let last_etag = put_part(&cell, upload_id, 7, test_data(10)).await.expect("put again");
    let range = (MIB as u64 + 5, 7 * MIB as u64);
    let request = upload_part_copy::Request {
        source: SourceObject { bucket: "bucket".into(), key: "source".into(), ..Default::default() },
        source_range: Some(range),
        bucket: "bucket".into(),
        key: "big".into(),
        upload_id,
        part_number: 4,
        encryption: Default::default(),
    };

    let copied_etag = upload_part_copy::run(cell.node(2), &cell.root_caller(1), request).await.expect("copied").0.etag;

    let request = list_parts::Request {
        bucket: "bucket".into(),
        key: "big".into(),
        upload_id,
        start_after: 1,
        entries_max: 1,
        customer_key: None,
    };

    let page = list_parts::run(cell.node(0), &cell.root_caller(1), request).await.expect("listed");
    assert_eq!((page.parts[0].number, page.parts[0].etag, page.next_marker), (4, copied_etag, Some(4)));

    let completion = complete_upload(&cell, upload_id, &[(1, first_etag), (4, copied_etag), (7, last_etag)])
        .await
        .expect("completed");
    let copied_part_body = source.slice(range.0 as usize..=range.1 as usize);
    let expected_body = [test_data(5 * MIB + 1), copied_part_body.clone(), test_data(10)].concat();
    let mut hasher = ChecksumHasher::new(CHECKSUM_ALGORITHM);
    hasher.update(&expected_body);
    assert_eq!((completion.len, completion.etag.part_count), (expected_body.len() as u64, Some(3)));

    let checksum = completion.checksum.expect("the upload has an algorithm");
    assert_eq!((checksum.kind, checksum.value), (ChecksumKind::FullObject, hasher.finish()));
    assert!(cell.get(2, "big").await.expect("there") == expected_body);

    let request = get_object::Request { part_number: Some(4), ..get_request("big") };
    let part = get_object::run(cell.node(0), &cell.root_caller(1), request).await.expect("there");
    assert_eq!((part.metadata.part_count, part.len), (Some(3), copied_part_body.len() as u64));
    assert_eq!(part.metadata.headers.content_type.as_deref(), Some("text/plain"));
    assert!(collect_body(part.body).await == copied_part_body);

    let retry_result = complete_upload(&cell, upload_id, &[(1, first_etag), (4, copied_etag), (7, last_etag)])
        .await
        .expect("a retry with the same parts succeeds");
    assert_eq!(retry_result.etag, completion.etag);

    let retry_result = complete_upload(&cell, upload_id, &[(1, first_etag)]).await;
    assert!(matches!(retry_result, Err(OpError::Rejected(Rejection::NoSuchUpload))), "{retry_result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_completions_are_rejected_and_abort_removes_upload() {
    let cell = TestCell::start_with_bucket().await;
    let upload_id = create_upload(&cell, None).await;
    let first_etag = put_part(&cell, upload_id, 1, test_data(10)).await.expect("stored");
    let second_etag = put_part(&cell, upload_id, 2, test_data(20)).await.expect("stored");

    for (parts, expected) in [
        (vec![(2, second_etag), (1, first_etag)], Rejection::InvalidPartOrder),
        (vec![(1, second_etag)], Rejection::InvalidPart { number: 1 }),
        (vec![(3, first_etag)], Rejection::InvalidPart { number: 3 }),
        (vec![(1, first_etag), (2, second_etag)], Rejection::EntityTooSmall { number: 1, len: 10, min: 5 << 20 }),
    ] {
        let result = complete_upload(&cell, upload_id, &parts).await;
        assert!(matches!(&result, Err(OpError::Rejected(rejection)) if *rejection == expected), "{result:?}");
    }

    assert!(matches!(complete_upload(&cell, upload_id, &[]).await, Err(OpError::MalformedXml(_))));
    let part_zero_result = put_part(&cell, upload_id, 0, test_data(1)).await;
    assert!(matches!(part_zero_result, Err(OpError::InvalidArgument { .. })), "{part_zero_result:?}");

    let request = list_multipart_uploads::Request { bucket: "bucket".into(), entries_max: 10, ..Default::default() };
    let listing = list_multipart_uploads::run(cell.node(2), &cell.root_caller(1), request).await.expect("listed");
    assert_eq!(listing.uploads.iter().map(|upload| upload.upload_id).collect::<Vec<_>>(), [upload_id]);
    let request = abort_multipart_upload::Request { bucket: "bucket".into(), key: "big".into(), upload_id };
    abort_multipart_upload::run(cell.node(2), &cell.root_caller(1), request).await.expect("aborted");
    let result = put_part(&cell, upload_id, 1, test_data(10)).await;
    assert!(matches!(result, Err(OpError::Rejected(Rejection::NoSuchUpload))), "{result:?}");
}
