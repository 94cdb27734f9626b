//! Input that looks bad but is valid in S3: each gets S3's answer, which most often is to ignore the oddity.

use super::{
    client::{Ask, Client},
    expect, is, md5_of,
};

fn put(key: &str) -> Ask {
    Ask::new("PUT", &format!("/tolerant/{key}")).body("0123456789")
}

fn get(target: &str) -> Ask {
    Ask::new("GET", &format!("/tolerant{target}"))
}

pub async fn all(client: &Client) {
    assert_eq!(client.send(Ask::new("PUT", "/tolerant")).await.status, 200);
    ranges(client).await;
    conditions(client).await;
    checksums(client).await;
    headers_that_are_kept(client).await;
    keys_of_any_character(client).await;
    what_is_not_there(client).await;
    checksums_of_uploads(client).await;
    buckets(client).await;
    let keys = ["/k", "/empty", "/sum", "/kept", "/k%0D%F0%9F%98%80"];
    for key in keys {
        let deleted =
            Ask::new("DELETE", &format!("/tolerant{key}")).header("x-amz-bypass-governance-retention", "true");
        assert_eq!(client.send(deleted).await.status, 204);
    }
    assert_eq!(client.send(Ask::new("DELETE", "/tolerant")).await.status, 204);
}

async fn ranges(client: &Client) {
    let old = client.send(put("k").body("an older one")).await.header("etag").expect("stored").to_owned();
    let new = client.send(put("k")).await.header("etag").expect("stored").to_owned();
    let resumed = |etag: &str| get("/k").header("range", "bytes=2-").header("if-range", etag);
    is(&client.send(resumed(&old)).await, 200, "0123456789");
    is(&client.send(resumed(&new)).await, 206, "23456789");
    for whole in ["bytes=4-3", "bytes=0-1,4-5", "nonsense"] {
        is(&client.send(get("/k").header("range", whole)).await, 200, "0123456789");
    }
    assert_eq!(client.send(put("empty").body("")).await.status, 200);
    is(&client.send(get("/empty").header("range", "bytes=-5")).await, 200, "");
}

/// The object `k` was stored just now.
async fn conditions(client: &Client) {
    for old in [
        "Sun, 06 Nov 1994 08:49:37 GMT",
        "Sunday, 06-Nov-94 08:49:37 GMT",
        "Sun Nov  6 08:49:37 1994",
        "Sun, 6 Nov 1994 08:49:37 UTC",
        "Sun, 06 Nov 1994 08:49:37 +0000",
    ] {
        let answer = client.send(get("/k").header("if-unmodified-since", old)).await;
        assert_eq!(answer.error(), (412, "PreconditionFailed".to_owned()), "{old}");
    }
    is(&client.send(get("/k").header("if-unmodified-since", "yesterday")).await, 200, "0123456789");
    is(&client.send(get("/k").header("if-modified-since", "yesterday")).await, 200, "0123456789");
}

async fn checksums(client: &Client) {
    // Checksums of `0123456789`, the last from Python's xxhash package and the others from its hashlib.
    for (name, right) in [
        ("x-amz-checksum-md5", "eB5eJF1ptWaXm4bijSPyxw=="),
        (
            "x-amz-checksum-sha512",
            "u5bC/EDS1UYX1vJ2/r5XH2I6ja3wtzSFUpmw4Qf9oyz2tp8toys2RF1zaQuTy9D3v8IOD38oVT0qRCjyO3FukA==",
        ),
        ("x-amz-checksum-xxhash64", "P1/BeKgYZ+c="),
    ] {
        let wrong = format!("A{}", &right[1..]);
        expect(&client.send(put("sum").header(name, &wrong)).await, 400, "BadDigest");
        let stored = client.send(put("sum").header(name, right)).await;
        assert_eq!((stored.status, stored.header(name)), (200, Some(right)), "{name}");
        let read = client.send(get("/sum").header("x-amz-checksum-mode", "enabled")).await;
        assert_eq!(read.header(name), Some(right), "{name}");
    }
    let attributes = client.send(get("/sum?attributes").header("x-amz-object-attributes", "Checksum,ObjectSize")).await;
    assert_eq!(attributes.element("ChecksumXXHASH64").as_deref(), Some("P1/BeKgYZ+c="));
    assert_eq!((attributes.element("ObjectSize").as_deref(), attributes.element("ETag")), (Some("10"), None));
}

async fn headers_that_are_kept(client: &Client) {
    for expires in ["0", "Fri, 1 Sep 2023 00:00:00 GMT", "never, I hope"] {
        let stored = put("kept").header("expires", expires).header("cache-control", "no-cache");
        let stored = client.send(stored.header("x-amz-meta-name", "gr\u{fc}\u{df}e")).await;
        assert_eq!(stored.status, 200, "{expires}");
        let read = client.send(get("/kept")).await;
        assert_eq!(read.header("expires"), Some(expires));
        assert_eq!(read.header("x-amz-meta-name"), Some("=?UTF-8?B?Z3LDvMOfZQ==?="));
        let unchanged = get("/kept").header("if-none-match", read.header("etag").expect("it has one"));
        let unchanged = client.send(unchanged).await;
        assert_eq!((unchanged.status, unchanged.header("expires")), (304, Some(expires)));
        assert_eq!(unchanged.header("cache-control"), Some("no-cache"));
    }
    let overridden = client.send(get("/kept?response-expires=soon")).await;
    assert_eq!((overridden.status, overridden.header("expires")), (200, Some("soon")));
}

async fn keys_of_any_character(client: &Client) {
    let key = "/tolerant/k%0D%F0%9F%98%80";
    assert_eq!(client.send(Ask::new("PUT", key).body("x")).await.status, 200);
    let listed = client.send(get("?list-type=2&prefix=k%0D")).await;
    assert_eq!(listed.element("Key").as_deref(), Some("k&#xd;\u{1F600}"));
    let document = "<Delete><Object><Key>k&#13;&#128512;</Key><VersionId>null</VersionId></Object></Delete>";
    let delete = Ask::new("POST", "/tolerant?delete").body(document).header("content-md5", &md5_of(document));
    let deleted = client.send(delete).await;
    assert_eq!(deleted.element("Key").as_deref(), Some("k&#xd;\u{1F600}"));
    assert_eq!(deleted.element("VersionId").as_deref(), Some("null"));
    assert_eq!(client.send(Ask::new("HEAD", key)).await.status, 404);
}

async fn what_is_not_there(client: &Client) {
    let first = client.send(get("?list-type=2&continuation-token=")).await;
    assert!(first.status == 200 && first.element("ContinuationToken").as_deref() == Some(""), "{first:?}");
    assert_eq!(client.send(Ask::new("GET", "/?continuation-token=")).await.status, 200);
    for (query, prefix) in [("", "&#xa;"), ("&encoding-type=url", "%0A")] {
        for call in ["", "list-type=2", "versions", "uploads"] {
            let listed = client.send(get(&format!("?{call}&prefix=%0A{query}"))).await;
            assert_eq!(listed.element("Prefix").as_deref(), Some(prefix), "{call}{query}");
        }
    }
    // A missing key fails only If-Match.
    let delete = || Ask::new("DELETE", "/tolerant/nothing");
    for (name, value, status) in [("if-match", "*", 404), ("if-match", "\"0\"", 404), ("x-amz-if-match-size", "1", 204)]
    {
        assert_eq!(client.send(delete().header(name, value)).await.status, status, "{name}: {value}");
    }
}

async fn checksums_of_uploads(client: &Client) {
    let create = Ask::new("POST", "/tolerant/parts?uploads").header("x-amz-checksum-algorithm", "crc32");
    let created = client.send(create.header("x-amz-checksum-type", "composite")).await;
    assert_eq!(created.header("x-amz-checksum-type"), Some("COMPOSITE"));
    let target = format!("/tolerant/parts?uploadId={}", created.element("UploadId").expect("an upload"));
    let mut parts = String::new();
    for number in [1, 3] {
        let part = client.send(Ask::new("PUT", &format!("{target}&partNumber={number}")).body("a")).await;
        assert_eq!((part.status, part.header("x-amz-checksum-type")), (200, None));
        let tag = part.header("etag").expect("stored");
        let sum = part.header("x-amz-checksum-crc32").expect("computed");
        parts.push_str(&format!(
            "<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag><ChecksumCRC32>{sum}</ChecksumCRC32></Part>"
        ));
    }
    let listed = client.send(Ask::new("GET", &target)).await;
    assert_eq!(listed.element("NextPartNumberMarker").as_deref(), Some("3"));
    let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    expect(&client.send(Ask::new("POST", &target).body(document)).await, 400, "InvalidPartOrder");
    assert_eq!(client.send(Ask::new("DELETE", &target)).await.status, 204);
}

async fn buckets(client: &Client) {
    let class = client.send(get("?default-storage-class")).await;
    assert_eq!((class.status, class.element("DefaultStorageClass").as_deref()), (200, Some("STANDARD")));
    expect(&client.send(Ask::new("GET", "/intolerant?default-storage-class")).await, 404, "NoSuchBucket");
    let tags = client
        .send(Ask::new("GET", "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Atolerant").header("x-amz-account-id", "1"))
        .await;
    assert_eq!(tags.status, 200, "{tags:?}");
    let preflight = b"OPTIONS /tolerant/k HTTP/1.1\r\nhost: x\r\norigin: http://a\r\nconnection: close\r\n\r\n";
    expect(&client.raw(preflight).await, 403, "AccessForbidden");
    let create = |inner: &str| {
        Ask::new("PUT", "/tolerant").body(format!("<CreateBucketConfiguration>{inner}</CreateBucketConfiguration>"))
    };
    // Only in us-east-1 a second creation succeeds.
    expect(&client.send(Ask::new("PUT", "/tolerant")).await, 409, "BucketAlreadyOwnedByYou");
    let elsewhere = create("<LocationConstraint>eu-west-1</LocationConstraint>");
    expect(&client.send(elsewhere).await, 409, "BucketAlreadyOwnedByYou");
    expect(&client.send(create("<Bucket/>")).await, 501, "NotImplemented");
}
