//! Tests a cell through its HTTP APIs. Each kind of bad input must return its S3 error and store nothing, and input
//! that S3 tolerates must be accepted. The submodules also test access control, IAM, KMS, versioning, websites and a
//! node with a full disk.

mod access;
mod client;
mod cluster;
mod early_rejection;
mod full_disk;
mod iam;
mod identities;
mod kms;
mod kms_usage;
mod non_owners;
mod parser_limits;
mod principals;
mod probe_account;
mod purged;
mod standalone;
mod tolerated_input;
mod versions;
mod website;

use bulkhead_cell_limits::{DOCUMENT_BYTES_MAX, PART_BYTES_MAX};
use client::{Client, TestRequest, TestResponse};
use cluster::Cluster;
use time::Duration;

/// All cases share one cell, because they are independent and a cell takes seconds to start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_bad_input_returns_its_s3_error() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(0);
    assert_eq!(client.send(TestRequest::new("PUT", "/bucket")).await.status, 200);
    assert_eq!(client.send(TestRequest::new("PUT", "/bucket/kept").body("kept")).await.status, 200);

    check_authentication(&client).await;
    check_paths_and_queries(&client).await;
    check_headers_and_bodies(&client).await;
    check_streamed_bodies(&client).await;
    check_multipart_uploads(&client).await;
    early_rejection::check_rejection_before_body_is_read(&client).await;
    tolerated_input::run_all(&client).await;
    versions::run_all(&client).await;
    access::run_all(&client).await;
    non_owners::run_all(&cluster, &client).await;
    website::run_all(&client).await;
    identities::run_all(&client).await;
    iam::run_all(&client).await;
    principals::run_all(&client).await;
    purged::run_all(&cluster).await;
    probe_account::check_new_secret_is_accepted_at_once(&cluster).await;
    parser_limits::check_xml_documents(&client).await;
    parser_limits::check_part_lists(&client).await;
    parser_limits::check_request_heads(&client).await;
    parser_limits::check_chunked_encoding(&client).await;
    parser_limits::check_rate_limit(&cluster, &client).await;

    let listing = cluster.client(1).send(TestRequest::new("GET", "/bucket?list-type=2")).await;
    let text = listing.text();
    assert_eq!(text.matches("<Key>").count(), 1, "bad input was stored: {text}");
    assert!(text.contains("<Key>kept</Key>"), "{text}");

    // The following check of the readiness message is not about bad input. It is here to avoid starting another cell.
    let not_ready_reason = cluster.stop_all_but_first().await;
    assert!(
        not_ready_reason.contains("a majority of nodes 1, 2, 3 to be reachable; start the nodes that are down"),
        "{not_ready_reason}"
    );
}

#[track_caller]
fn expect_ok(response: TestResponse) -> TestResponse {
    assert!((200..300).contains(&response.status), "{} {}", response.status, response.text());
    response
}

#[track_caller]
fn assert_response(response: &TestResponse, status: u16, body: &str) {
    assert_eq!((response.status, response.text().as_str()), (status, body), "{response:?}");
}

#[track_caller]
fn assert_error(response: &TestResponse, status: u16, code: &str) {
    assert_eq!(response.status_and_code(), (status, code.to_owned()), "{}", response.text());
    assert!(response.header("x-amz-request-id").is_some(), "no request id");
    assert_eq!(response.element_text("RequestId").as_deref(), response.header("x-amz-request-id"));
}

async fn check_authentication(client: &Client) {
    let get = || TestRequest::new("GET", "/bucket/kept");
    let wrong_secret_client = Client { secret: "another".to_owned(), ..client.clone() };
    assert_error(&wrong_secret_client.send(get()).await, 403, "SignatureDoesNotMatch");

    let client_with_unknown_key = Client { access_key: "AKIAAAAAAAAAAAAAAAAA".to_owned(), ..client.clone() };
    assert_error(&client_with_unknown_key.send(get()).await, 403, "InvalidAccessKeyId");
    let other_signer_response = client_with_unknown_key.send(get().header("x-bulkhead-signer", "123456789012")).await;
    assert_error(&other_signer_response, 403, "AccessDenied");
    for skew in [Duration::minutes(16), Duration::minutes(-16)] {
        let skewed_client = Client { clock_skew: skew, ..client.clone() };
        assert_error(&skewed_client.send(get()).await, 403, "RequestTimeTooSkewed");
    }

    let anonymous_response =
        client.send_raw(b"GET /bucket/kept HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await;
    assert_error(&anonymous_response, 403, "AccessDenied");

    let presigned_request = |client: &Client, seconds| {
        let target = client.presign("GET", "/bucket/kept", seconds);
        format!("GET {target} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n\r\n", client.address)
    };

    let valid_response = client.send_raw(presigned_request(client, 60).as_bytes()).await;
    assert_eq!((valid_response.status, valid_response.body.as_slice()), (200, &b"kept"[..]));
    let slow_clock_client = Client { clock_skew: Duration::minutes(-10), ..client.clone() };
    assert_error(&client.send_raw(presigned_request(&slow_clock_client, 60).as_bytes()).await, 403, "AccessDenied");
    assert_error(
        &client.send_raw(presigned_request(client, 604_801).as_bytes()).await,
        400,
        "AuthorizationQueryParametersError",
    );

    let admin_target = client.presign("GET", "/minio/admin/v3/info", 60);
    let admin_request = format!("GET {admin_target} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n\r\n", client.address);
    assert_eq!(client.send_raw(admin_request.as_bytes()).await.status, 403, "a presigned URL makes no admin call");

    let tampered_request = presigned_request(client, 60).replace("/bucket/kept", "/bucket/other");
    assert_error(&client.send_raw(tampered_request.as_bytes()).await, 403, "SignatureDoesNotMatch");
}

async fn check_paths_and_queries(client: &Client) {
    for (method, target, status, code) in [
        ("GET", "/no-such-bucket", 404, "NoSuchBucket"),
        ("GET", "/bucket/no-such-key", 404, "NoSuchKey"),
        ("PUT", "/Upper", 400, "InvalidBucketName"),
        ("PUT", "/minio", 400, "InvalidBucketName"),
        ("PUT", "/ab", 400, "InvalidBucketName"),
        ("PUT", "/192.168.1.1", 400, "InvalidBucketName"),
        ("PUT", "/bucket", 409, "BucketAlreadyOwnedByYou"),
        ("DELETE", "/bucket", 409, "BucketNotEmpty"),
        ("GET", "/bucket?cors", 404, "NoSuchCORSConfiguration"),
        ("GET", "/bucket?inventory", 501, "NotImplemented"),
        ("PUT", "/bucket?replication", 400, "MalformedXML"),
        ("PUT", "/bucket?abac", 501, "NotImplemented"),
        ("PUT", "/bucket/key?tagging", 400, "MissingRequestBodyError"),
        ("PUT", "/bucket/key?renameObject", 501, "NotImplemented"),
        ("PUT", "/bucket/key?uploadId=abc", 405, "MethodNotAllowed"),
        ("PUT", "/bucket/key?partNumber=1", 400, "InvalidArgument"),
        ("GET", "/bucket/kept?versionId=abc", 400, "InvalidArgument"),
        ("GET", "/bucket/kept?partNumber=2", 416, "InvalidPartNumber"),
        ("GET", "/bucket?list-type=2&max-keys=-1", 400, "InvalidArgument"),
        ("GET", "/bucket?list-type=2&max-keys=many", 400, "InvalidArgument"),
        ("GET", "/bucket?list-type=2&continuation-token=%21", 400, "InvalidArgument"),
        ("GET", "/bucket?list-type=3", 400, "InvalidArgument"),
        ("GET", "/bucket?encoding-type=base64", 400, "InvalidArgument"),
        ("GET", "/bucket/key?uploadId=abc", 404, "NoSuchUpload"),
    ] {
        let response = client.send(TestRequest::new(method, target)).await;
        assert_eq!(response.status_and_code(), (status, code.to_owned()), "{method} {target}");
    }

    assert_eq!(client.send(TestRequest::new("GET", "/bucket?nothing-s3-knows=1")).await.status, 200);
    let long_key = "k".repeat(1_025);
    assert_error(&client.send(TestRequest::new("PUT", &format!("/bucket/{long_key}"))).await, 400, "KeyTooLongError");

    let range_response = client.send(TestRequest::new("GET", "/bucket/kept").header("range", "bytes=9-")).await;
    assert_error(&range_response, 416, "InvalidRange");
    assert_eq!(range_response.header("content-range"), Some("bytes */4"));

    let head_response = client.send(TestRequest::new("HEAD", "/bucket/no-such-key")).await;
    assert_eq!((head_response.status, head_response.body.len()), (404, 0));
    let message =
        client.send(TestRequest::new("GET", "/bucket?inventory")).await.element_text("Message").unwrap_or_default();
    assert!(message.contains("ListBucketInventoryConfigurations"), "{message}");
}

async fn check_headers_and_bodies(client: &Client) {
    let put = || TestRequest::new("PUT", "/bucket/bad").body("abc");
    for (request, status, code) in [
        (put().header("content-md5", "AAAAAAAAAAAAAAAAAAAAAA=="), 400, "BadDigest"),
        (put().header("content-md5", "nonsense"), 400, "InvalidDigest"),
        (put().header("x-amz-checksum-crc32", "AAAAAA=="), 400, "BadDigest"),
        (put().header("x-amz-checksum-sha256", "AAAAAA=="), 400, "InvalidRequest"),
        (
            put().payload_hash("e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"),
            400,
            "XAmzContentSHA256Mismatch",
        ),
        (put().header("x-amz-server-side-encryption", "aws:kms:dsse"), 501, "NotImplemented"),
        (put().header("x-amz-server-side-encryption", "aes256"), 400, "InvalidArgument"),
        (put().header("x-amz-acl", "public-read"), 400, "AccessControlListNotSupported"),
        (put().header("if-match", "\"00000000000000000000000000000000\""), 404, "NoSuchKey"),
        (TestRequest::new("PUT", "/bucket/kept").body("abc").header("if-none-match", "*"), 412, "PreconditionFailed"),
        (put().header("x-amz-meta-large", &"m".repeat(2_100)), 400, "MetadataTooLarge"),
        (put().header("x-amz-expected-bucket-owner", "123456789012"), 403, "AccessDenied"),
    ] {
        assert_error(&client.send(request).await, status, code);
    }

    let oversized_put = TestRequest::new("PUT", "/bucket/bad").payload_hash("UNSIGNED-PAYLOAD");
    let oversized_object_head =
        client.signed_head(&oversized_put, usize::try_from(PART_BYTES_MAX).expect("64 bits") + 1);
    assert_error(&client.send_raw(oversized_object_head.as_bytes()).await, 400, "EntityTooLarge");

    let head_for_truncated_body = client.signed_head(&put().payload_hash("UNSIGNED-PAYLOAD"), 10);
    if let Some(response) = client.send_raw_and_half_close(format!("{head_for_truncated_body}abc").as_bytes()).await {
        assert_error(&response, 400, "IncompleteBody");
    }

    let delete = |body: &str| TestRequest::new("POST", "/bucket?delete").body(body);
    assert_error(&client.send(delete("<Delete>")).await, 400, "InvalidRequest");
    let delete_with_md5 = |body: &str| delete(body).header("content-md5", &md5_base64(body));
    assert_error(&client.send(delete_with_md5("<Delete><Object>")).await, 400, "MalformedXML");
    assert_error(&client.send(delete_with_md5("<Delete></Delete>")).await, 400, "MalformedXML");

    let keys: String = (0..1_001).map(|index| format!("<Object><Key>{index}</Key></Object>")).collect();
    assert_error(&client.send(delete_with_md5(&format!("<Delete>{keys}</Delete>"))).await, 400, "MalformedXML");
    let document = "<Delete><Object><Key>kept</Key></Object></Delete>";
    assert_error(&client.send(delete(document).header("content-md5", &md5_base64("other"))).await, 400, "BadDigest");

    let oversized_document_head = client.signed_head(
        &delete("").payload_hash("UNSIGNED-PAYLOAD").header("content-md5", &md5_base64("")),
        DOCUMENT_BYTES_MAX + 1,
    );
    assert_error(&client.send_raw(oversized_document_head.as_bytes()).await, 400, "MaxMessageLengthExceeded");
}

fn md5_base64(text: &str) -> String {
    use base64::{Engine as _, engine::general_purpose::STANDARD};
    use md5::Digest as _;
    STANDARD.encode(md5::Md5::digest(text))
}

/// Checks `aws-chunked` bodies. The test data `123456789` has the CRC32 `cbf43926`, which is `y/Q5Jg==` in base64.
async fn check_streamed_bodies(client: &Client) {
    const UNSIGNED_STREAMING_PAYLOAD: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";
    let chunked_put = |encoded_body: &str, declared_len: &str| {
        TestRequest::new("PUT", "/bucket/bad")
            .body(encoded_body)
            .payload_hash(UNSIGNED_STREAMING_PAYLOAD)
            .header("x-amz-decoded-content-length", declared_len)
            .header("x-amz-trailer", "x-amz-checksum-crc32")
    };

    for (encoded_body, declared_len, code) in [
        ("9\r\n123456789\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n", "9", "BadDigest"),
        ("9\r\n123456789\r\n0\r\n\r\n", "9", "InvalidRequest"),
        ("9\r\n123456789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n", "8", "IncompleteBody"),
        ("9\r\n123456789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n", "10", "IncompleteBody"),
        ("9\r\n123456789\r\n", "9", "IncompleteBody"),
        ("z\r\n123456789\r\n0\r\n\r\n", "9", "InvalidRequest"),
    ] {
        let response = client.send(chunked_put(encoded_body, declared_len)).await;
        assert_eq!(response.status_and_code(), (400, code.to_owned()), "{encoded_body:?}");
    }

    let undeclared_trailer = TestRequest::new("PUT", "/bucket/bad")
        .body("9\r\n123456789\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n")
        .payload_hash(UNSIGNED_STREAMING_PAYLOAD)
        .header("x-amz-decoded-content-length", "9");

    assert_error(&client.send(undeclared_trailer).await, 400, "InvalidRequest");
    let valid_put = chunked_put("9\r\n123456789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n", "9");
    let put_response = client.send(valid_put).await;
    assert_eq!((put_response.status, put_response.header("x-amz-checksum-crc32")), (200, Some("y/Q5Jg==")));

    let get_response =
        client.send(TestRequest::new("GET", "/bucket/bad").header("x-amz-checksum-mode", "ENABLED")).await;
    assert_eq!(
        (get_response.body.as_slice(), get_response.header("x-amz-checksum-crc32")),
        (&b"123456789"[..], Some("y/Q5Jg=="))
    );
    assert_eq!(client.send(TestRequest::new("DELETE", "/bucket/bad")).await.status, 204);

    let put_with_bad_chunk_signatures = TestRequest::new("PUT", "/bucket/bad")
        .payload_hash("STREAMING-AWS4-HMAC-SHA256-PAYLOAD")
        .header("x-amz-decoded-content-length", "3")
        .body(format!("3;chunk-signature={0}\r\nabc\r\n0;chunk-signature={0}\r\n\r\n", "0".repeat(64)));
    assert_error(&client.send(put_with_bad_chunk_signatures).await, 403, "SignatureDoesNotMatch");
}

async fn check_multipart_uploads(client: &Client) {
    let create_response = client.send(TestRequest::new("POST", "/bucket/parts?uploads")).await;
    let id = create_response.element_text("UploadId").expect("an upload");
    let part = |number: u32| TestRequest::new("PUT", &format!("/bucket/parts?partNumber={number}&uploadId={id}"));
    let mut etags = Vec::new();
    for number in [1, 2] {
        let put_response = client.send(part(number).body("small")).await;
        etags.push(put_response.header("etag").expect("stored").trim_matches('"').to_owned());
    }

    assert_error(&client.send(part(0).body("x")).await, 400, "InvalidArgument");
    assert_error(&client.send(part(10_001).body("x")).await, 400, "InvalidArgument");
    let unknown_upload = format!("/bucket/parts?partNumber=1&uploadId={}", "0".repeat(32));
    assert_error(&client.send(TestRequest::new("PUT", &unknown_upload).body("x")).await, 404, "NoSuchUpload");

    let completion_body = |parts: &[(u32, &str)]| {
        let parts: String = parts
            .iter()
            .map(|(number, etag)| format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"))
            .collect();
        format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
    };

    let complete = |body: String| TestRequest::new("POST", &format!("/bucket/parts?uploadId={id}")).body(body);
    for (body, code) in [
        (completion_body(&[(1, &etags[0]), (2, &etags[1])]), "EntityTooSmall"),
        (completion_body(&[(2, &etags[1]), (1, &etags[0])]), "InvalidPartOrder"),
        (completion_body(&[(1, &etags[0]), (3, &etags[1])]), "InvalidPart"),
        (completion_body(&[(1, &"0".repeat(32))]), "InvalidPart"),
        (completion_body(&[]), "MalformedXML"),
        ("<CompleteMultipartUpload><Part>".to_owned(), "MalformedXML"),
        ("not xml".to_owned(), "MalformedXML"),
        (String::new(), "MalformedXML"),
    ] {
        let response = client.send(complete(body.clone())).await;
        assert_eq!(response.status_and_code(), (400, code.to_owned()), "{body}");
    }

    assert_eq!(client.send(TestRequest::new("DELETE", &format!("/bucket/parts?uploadId={id}"))).await.status, 204);
}
