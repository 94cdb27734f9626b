//! Tests for input that looks bad but is valid in S3. Each request gets the same response as in S3, which usually
//! ignores the unusual part.

use super::{
    assert_error, assert_response,
    client::{Client, TestRequest},
    md5_base64,
};

fn put(key: &str) -> TestRequest {
    TestRequest::new("PUT", &format!("/tolerant/{key}")).body("0123456789")
}

fn get(target: &str) -> TestRequest {
    TestRequest::new("GET", &format!("/tolerant{target}"))
}

pub async fn run_all(client: &Client) {
    assert_eq!(client.send(TestRequest::new("PUT", "/tolerant")).await.status, 200);
    check_ranges(client).await;
    check_date_conditions(client).await;
    check_checksums(client).await;
    check_stored_headers(client).await;
    check_unusual_key_characters(client).await;
    check_empty_and_missing_values(client).await;
    check_multipart_checksums(client).await;
    check_bucket_requests(client).await;

    let keys = ["/k", "/empty", "/sum", "/kept", "/k%0D%F0%9F%98%80"];
    for key in keys {
        let request =
            TestRequest::new("DELETE", &format!("/tolerant{key}")).header("x-amz-bypass-governance-retention", "true");
        assert_eq!(client.send(request).await.status, 204);
    }

    assert_eq!(client.send(TestRequest::new("DELETE", "/tolerant")).await.status, 204);
}

async fn check_ranges(client: &Client) {
    let old_etag = client.send(put("k").body("an older one")).await.header("etag").expect("stored").to_owned();
    let new_etag = client.send(put("k")).await.header("etag").expect("stored").to_owned();
    let if_range_request = |etag: &str| get("/k").header("range", "bytes=2-").header("if-range", etag);
    assert_response(&client.send(if_range_request(&old_etag)).await, 200, "0123456789");
    assert_response(&client.send(if_range_request(&new_etag)).await, 206, "23456789");
    for ignored_range in ["bytes=4-3", "bytes=0-1,4-5", "nonsense"] {
        assert_response(&client.send(get("/k").header("range", ignored_range)).await, 200, "0123456789");
    }

    assert_eq!(client.send(put("empty").body("")).await.status, 200);
    assert_response(&client.send(get("/empty").header("range", "bytes=-5")).await, 200, "");
}

/// Checks the date formats that conditional requests accept. It uses the object `k` that [`check_ranges`] has stored.
async fn check_date_conditions(client: &Client) {
    for past_date in [
        "Sun, 06 Nov 1994 08:49:37 GMT",
        "Sunday, 06-Nov-94 08:49:37 GMT",
        "Sun Nov  6 08:49:37 1994",
        "Sun, 6 Nov 1994 08:49:37 UTC",
        "Sun, 06 Nov 1994 08:49:37 +0000",
    ] {
        let response = client.send(get("/k").header("if-unmodified-since", past_date)).await;
        assert_eq!(response.status_and_code(), (412, "PreconditionFailed".to_owned()), "{past_date}");
    }

    assert_response(&client.send(get("/k").header("if-unmodified-since", "yesterday")).await, 200, "0123456789");
    assert_response(&client.send(get("/k").header("if-modified-since", "yesterday")).await, 200, "0123456789");
}

async fn check_checksums(client: &Client) {
    // These are checksums of `0123456789`, computed with Python's `hashlib` (MD5 and SHA-512) and `xxhash` packages.
    for (name, correct_checksum) in [
        ("x-amz-checksum-md5", "eB5eJF1ptWaXm4bijSPyxw=="),
        (
            "x-amz-checksum-sha512",
            "u5bC/EDS1UYX1vJ2/r5XH2I6ja3wtzSFUpmw4Qf9oyz2tp8toys2RF1zaQuTy9D3v8IOD38oVT0qRCjyO3FukA==",
        ),
        ("x-amz-checksum-xxhash64", "P1/BeKgYZ+c="),
    ] {
        let wrong_checksum = format!("A{}", &correct_checksum[1..]);
        assert_error(&client.send(put("sum").header(name, &wrong_checksum)).await, 400, "BadDigest");
        let put_response = client.send(put("sum").header(name, correct_checksum)).await;
        assert_eq!((put_response.status, put_response.header(name)), (200, Some(correct_checksum)), "{name}");
        let get_response = client.send(get("/sum").header("x-amz-checksum-mode", "enabled")).await;
        assert_eq!(get_response.header(name), Some(correct_checksum), "{name}");
    }

    let attributes = client.send(get("/sum?attributes").header("x-amz-object-attributes", "Checksum,ObjectSize")).await;
    assert_eq!(attributes.element_text("ChecksumXXHASH64").as_deref(), Some("P1/BeKgYZ+c="));
    assert_eq!((attributes.element_text("ObjectSize").as_deref(), attributes.element_text("ETag")), (Some("10"), None));
}

async fn check_stored_headers(client: &Client) {
    for expires in ["0", "Fri, 1 Sep 2023 00:00:00 GMT", "never, I hope"] {
        let request = put("kept").header("expires", expires).header("cache-control", "no-cache");
        let put_response = client.send(request.header("x-amz-meta-name", "gr\u{fc}\u{df}e")).await;
        assert_eq!(put_response.status, 200, "{expires}");

        let get_response = client.send(get("/kept")).await;
        assert_eq!(get_response.header("expires"), Some(expires));
        assert_eq!(get_response.header("x-amz-meta-name"), Some("=?UTF-8?B?Z3LDvMOfZQ==?="));

        let conditional_get =
            get("/kept").header("if-none-match", get_response.header("etag").expect("the response has an ETag"));
        let not_modified_response = client.send(conditional_get).await;
        assert_eq!((not_modified_response.status, not_modified_response.header("expires")), (304, Some(expires)));
        assert_eq!(not_modified_response.header("cache-control"), Some("no-cache"));
    }

    let override_response = client.send(get("/kept?response-expires=soon")).await;
    assert_eq!((override_response.status, override_response.header("expires")), (200, Some("soon")));
}

async fn check_unusual_key_characters(client: &Client) {
    let key = "/tolerant/k%0D%F0%9F%98%80";
    assert_eq!(client.send(TestRequest::new("PUT", key).body("x")).await.status, 200);
    let listing = client.send(get("?list-type=2&prefix=k%0D")).await;
    assert_eq!(listing.element_text("Key").as_deref(), Some("k&#xd;\u{1F600}"));

    let document = "<Delete><Object><Key>k&#13;&#128512;</Key><VersionId>null</VersionId></Object></Delete>";
    let delete =
        TestRequest::new("POST", "/tolerant?delete").body(document).header("content-md5", &md5_base64(document));
    let delete_response = client.send(delete).await;
    assert_eq!(delete_response.element_text("Key").as_deref(), Some("k&#xd;\u{1F600}"));
    assert_eq!(delete_response.element_text("VersionId").as_deref(), Some("null"));
    assert_eq!(client.send(TestRequest::new("HEAD", key)).await.status, 404);
}

async fn check_empty_and_missing_values(client: &Client) {
    let first_page = client.send(get("?list-type=2&continuation-token=")).await;
    assert!(
        first_page.status == 200 && first_page.element_text("ContinuationToken").as_deref() == Some(""),
        "{first_page:?}"
    );

    assert_eq!(client.send(TestRequest::new("GET", "/?continuation-token=")).await.status, 200);
    for (encoding_query, prefix) in [("", "&#xa;"), ("&encoding-type=url", "%0A")] {
        for listing_query in ["", "list-type=2", "versions", "uploads"] {
            let listing = client.send(get(&format!("?{listing_query}&prefix=%0A{encoding_query}"))).await;
            assert_eq!(listing.element_text("Prefix").as_deref(), Some(prefix), "{listing_query}{encoding_query}");
        }
    }

    // Deleting a missing key fails with `If-Match`, but succeeds with `x-amz-if-match-size`.
    let delete = || TestRequest::new("DELETE", "/tolerant/nothing");
    for (name, value, status) in [("if-match", "*", 404), ("if-match", "\"0\"", 404), ("x-amz-if-match-size", "1", 204)]
    {
        assert_eq!(client.send(delete().header(name, value)).await.status, status, "{name}: {value}");
    }
}

async fn check_multipart_checksums(client: &Client) {
    let create = TestRequest::new("POST", "/tolerant/parts?uploads").header("x-amz-checksum-algorithm", "crc32");
    let create_response = client.send(create.header("x-amz-checksum-type", "composite")).await;
    assert_eq!(create_response.header("x-amz-checksum-type"), Some("COMPOSITE"));

    let target = format!("/tolerant/parts?uploadId={}", create_response.element_text("UploadId").expect("an upload"));
    let mut parts = String::new();
    for number in [1, 3] {
        let part_response =
            client.send(TestRequest::new("PUT", &format!("{target}&partNumber={number}")).body("a")).await;
        assert_eq!((part_response.status, part_response.header("x-amz-checksum-type")), (200, None));
        let etag = part_response.header("etag").expect("stored");
        let checksum = part_response.header("x-amz-checksum-crc32").expect("computed");
        parts.push_str(&format!(
            "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag><ChecksumCRC32>{checksum}</ChecksumCRC32></Part>"
        ));
    }

    let listing = client.send(TestRequest::new("GET", &target)).await;
    assert_eq!(listing.element_text("NextPartNumberMarker").as_deref(), Some("3"));
    let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    assert_error(&client.send(TestRequest::new("POST", &target).body(document)).await, 400, "InvalidPartOrder");
    assert_eq!(client.send(TestRequest::new("DELETE", &target)).await.status, 204);
}

async fn check_bucket_requests(client: &Client) {
    let storage_class_response = client.send(get("?default-storage-class")).await;
    assert_eq!(
        (storage_class_response.status, storage_class_response.element_text("DefaultStorageClass").as_deref()),
        (200, Some("STANDARD"))
    );

    assert_error(&client.send(TestRequest::new("GET", "/intolerant?default-storage-class")).await, 404, "NoSuchBucket");
    let tags = client
        .send(
            TestRequest::new("GET", "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Atolerant").header("x-amz-account-id", "1"),
        )
        .await;

    assert_eq!(tags.status, 200, "{tags:?}");
    let preflight = b"OPTIONS /tolerant/k HTTP/1.1\r\nhost: x\r\norigin: http://a\r\nconnection: close\r\n\r\n";
    assert_error(&client.send_raw(preflight).await, 403, "AccessForbidden");

    let create = |inner: &str| {
        TestRequest::new("PUT", "/tolerant")
            .body(format!("<CreateBucketConfiguration>{inner}</CreateBucketConfiguration>"))
    };

    // Creating a bucket that the account already owns succeeds only in us-east-1.
    assert_error(&client.send(TestRequest::new("PUT", "/tolerant")).await, 409, "BucketAlreadyOwnedByYou");
    let other_region = create("<LocationConstraint>eu-west-1</LocationConstraint>");
    assert_error(&client.send(other_region).await, 409, "BucketAlreadyOwnedByYou");
    assert_error(&client.send(create("<Bucket/>")).await, 501, "NotImplemented");
}
