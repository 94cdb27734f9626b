//! Tests zip downloads against a scripted S3 handler, to cover failures and sizes that are expensive to produce in a
//! real fleet.

use super::ZipDownloads;
use crate::{S3Handler, error::ConsoleError, limits};
use axum::{
    body::{Body, to_bytes},
    response::{IntoResponse as _, Response},
};
use bulkhead_service::{
    Env,
    http::{ClientAddress, RequestBody},
    limits::STALL_TIMEOUT,
};
use futures::{FutureExt as _, future::ready, stream};
use http::{Request, StatusCode};
use http_body_util::Full;
use parking_lot::Mutex;
use std::{iter::repeat_with, ops::Range, sync::Arc};

fn scripted_downloads(responses: impl IntoIterator<Item = Response, IntoIter: Send + 'static>) -> ZipDownloads {
    let responses = Mutex::new(responses.into_iter());
    let s3: S3Handler = Arc::new(move |_| ready(responses.lock().next().expect("a scripted response")).boxed());
    ZipDownloads::new(Env::for_tests(1), s3)
}

async fn start_download(downloads: &ZipDownloads) -> Result<Response, ConsoleError> {
    start_download_with_fields(downloads, "").await
}

async fn start_download_with_fields(downloads: &ZipDownloads, fields: &str) -> Result<Response, ConsoleError> {
    let request =
        Request::post("/api/zip").extension(ClientAddress(([127, 0, 0, 1], 1).into())).body(()).expect("valid");
    let form = Full::from(format!("access_key_id=a&secret_access_key=b&session_token=c&bucket=photos&{fields}"));
    let body = RequestBody::from_http_body(form, STALL_TIMEOUT, downloads.env.clock.clone());
    downloads.start(request.into_parts().0, body).await
}

fn listing_page(keys: Range<usize>, is_truncated: bool) -> Response {
    let entry = |key| format!("<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>");
    let entries: String = keys.map(entry).collect();
    let pagination_xml =
        format!("<IsTruncated>{is_truncated}</IsTruncated><NextContinuationToken>t</NextContinuationToken>");
    format!("<ListBucketResult>{entries}{pagination_xml}</ListBucketResult>").into_response()
}

fn listing_pages(key_count: usize) -> impl Iterator<Item = Response> {
    (0..key_count)
        .step_by(1000)
        .map(move |first| listing_page(first..key_count.min(first + 1000), first + 1000 < key_count))
}

fn slow_down() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "<Error><Code>SlowDown</Code></Error>").into_response()
}

async fn count_entries(downloads: &ZipDownloads) -> u64 {
    let zip =
        to_bytes(start_download(downloads).await.expect("accepted").into_body(), usize::MAX).await.expect("complete");
    rawzip::ZipArchive::from_slice(&zip).expect("a zip file").entries_hint()
}

#[tokio::test(start_paused = true)]
async fn throttled_requests_are_retried_for_a_limited_time() {
    let briefly_throttled =
        scripted_downloads([slow_down(), listing_page(0..1, false), slow_down(), slow_down(), "data".into_response()]);
    assert_eq!(count_entries(&briefly_throttled).await, 1);
    let error = start_download(&scripted_downloads(repeat_with(slow_down))).await.expect_err("always throttled");
    assert!(error.to_string().contains("SlowDown"), "{error}");
}

#[tokio::test]
async fn interrupted_object_aborts_download() {
    let interrupted = Body::from_stream(stream::iter([Ok(vec![0; limits::ZIP_BUFFER_BYTES]), Err("connection lost")]));
    let response = start_download(&scripted_downloads([listing_page(0..1, false), interrupted.into_response()]))
        .await
        .expect("accepted");
    assert!(to_bytes(response.into_body(), usize::MAX).await.is_err());
}

#[tokio::test]
async fn folder_is_zipped_at_object_limit_and_rejected_above_it() {
    let downloads_with_keys =
        |key_count| scripted_downloads(listing_pages(key_count).chain(repeat_with(Response::default)));
    // This many entries require the zip64 format.
    assert_eq!(count_entries(&downloads_with_keys(limits::ZIP_OBJECTS_MAX)).await, 100_000);
    let error = start_download(&downloads_with_keys(limits::ZIP_OBJECTS_MAX + 1)).await.expect_err("too many objects");
    assert!(error.to_string().contains("limited to 100000 objects"), "{error}");
}

#[tokio::test]
async fn download_holds_permit_until_client_disconnects() {
    let download_responses = || [listing_page(0..1, false), vec![0_u8; limits::ZIP_BUFFER_BYTES].into_response()];
    let downloads = scripted_downloads(repeat_with(download_responses).flatten());
    let mut responses = Vec::new();
    for _ in 0..limits::ZIP_DOWNLOADS_PER_SOURCE_MAX {
        responses.push(start_download(&downloads).await.expect("a free permit"));
    }

    assert!(start_download(&downloads).await.is_err());
    responses.pop();
    assert!(start_download(&downloads).await.is_ok());
}

#[tokio::test]
async fn overlapping_selection_contains_each_object_once() {
    let listings = [listing_page(10..11, true), listing_page(10..13, false)];
    let downloads = scripted_downloads(listings.into_iter().chain(repeat_with(Response::default)));

    let response = start_download_with_fields(&downloads, "file=%25310&folder=1").await.expect("accepted");
    let zip = to_bytes(response.into_body(), usize::MAX).await.expect("complete");

    assert_eq!(rawzip::ZipArchive::from_slice(&zip).expect("a zip file").entries_hint(), 3);
}

#[tokio::test]
async fn missing_file_is_not_replaced_by_a_longer_key() {
    let downloads = scripted_downloads([listing_page(10..11, false)]);

    let error = start_download_with_fields(&downloads, "file=1").await.expect_err("the file is missing");

    assert!(error.to_string().contains("does not exist"), "{error}");
}
