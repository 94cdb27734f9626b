//! Tests for the access that a bucket's ACL gives to callers other than the owner, and for the object metadata that
//! they can see.

use super::{
    assert_error,
    client::{Client, TestRequest, TestResponse},
    cluster::Cluster,
    expect_ok, md5_base64,
};
use bulkhead_model::AccountId;
use futures::future::join_all;

fn bucket_request(method: &'static str, target: &str) -> TestRequest {
    TestRequest::new(method, &format!("/shared{target}"))
}

/// Sends a request without a signature. `client` supplies only the node's address.
async fn send_anonymous(client: &Client, request: &TestRequest) -> TestResponse {
    let headers: String = request.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let method = request.method;
    let target = &request.target;
    let len = request.body.len();
    let head =
        format!("{method} {target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}content-length: {len}\r\n\r\n");
    client.send_raw(&[head.as_bytes(), &request.body].concat()).await
}

fn put_ownership_request(ownership: &str) -> TestRequest {
    let rule = format!("<Rule><ObjectOwnership>{ownership}</ObjectOwnership></Rule>");
    bucket_request("PUT", "?ownershipControls").body(format!("<OwnershipControls>{rule}</OwnershipControls>"))
}

fn put_versioning_request(status: &str) -> TestRequest {
    let status = format!("<Status>{status}</Status>");
    bucket_request("PUT", "?versioning").body(format!("<VersioningConfiguration>{status}</VersioningConfiguration>"))
}

pub async fn run_all(cluster: &Cluster, owner: &Client) {
    let account = AccountId::new(AccountId::FIRST + 8).expect("in range");
    cluster.put_account(account).await;
    let other_account_client = cluster.client_with_new_key(account, "AKIAAAAAAAAAAAAAAAA8").await;
    expect_ok(owner.send(bucket_request("PUT", "")).await);
    expect_ok(owner.send(bucket_request("DELETE", "?publicAccessBlock")).await);
    expect_ok(owner.send(put_ownership_request("BucketOwnerPreferred")).await);
    expect_ok(owner.send(bucket_request("PUT", "/kept").body("mine")).await);
    expect_ok(owner.send(bucket_request("PUT", "?acl").header("x-amz-acl", "public-read-write")).await);
    check_non_owner_can_only_add_objects(owner, &other_account_client).await;
    check_multipart_uploads(owner, &other_account_client).await;
    check_form_uploads(owner).await;
    check_missing_keys(owner).await;
    check_null_version_is_protected(owner).await;
    check_disabling_acls(owner, account).await;
    check_tag_and_lock_visibility(owner).await;
}

/// Callers with write permission from the ACL may add objects, but not replace or delete them.
async fn check_non_owner_can_only_add_objects(owner: &Client, other_account_client: &Client) {
    let put = |key: &str| bucket_request("PUT", key).body("x");
    let delete_xml = "<Delete><Object><Key>kept</Key></Object></Delete>";
    let delete = bucket_request("POST", "?delete").body(delete_xml).header("content-md5", &md5_base64(delete_xml));
    for request in [put("/kept"), put("/kept").header("if-none-match", "*"), bucket_request("DELETE", "/kept")] {
        assert_error(&other_account_client.send(request.clone()).await, 403, "AccessDenied");
        assert_error(&send_anonymous(owner, &request).await, 403, "AccessDenied");
    }

    assert_error(&send_anonymous(owner, &delete).await, 403, "AccessDenied");
    assert!(other_account_client.send(delete).await.text().contains("<Code>AccessDenied</Code>"));
    expect_ok(other_account_client.send(put("/theirs").header("x-amz-acl", "public-read")).await);
    expect_ok(send_anonymous(owner, &bucket_request("GET", "/theirs")).await);

    let copy = |key| bucket_request("PUT", key).header("x-amz-copy-source", "/shared/theirs");
    assert_error(&other_account_client.send(copy("/kept")).await, 403, "AccessDenied");
    expect_ok(other_account_client.send(copy("/copy")).await);

    // With a body of this size, the node rejects the request before it reads the body.
    let large_put = bucket_request("PUT", "/kept").body(vec![7; 2 << 20]);
    assert_error(&other_account_client.send(large_put).await, 403, "AccessDenied");

    let concurrent_put = put("/contested");
    let responses = join_all((0..4).map(|_| send_anonymous(owner, &concurrent_put))).await;
    let successes = responses.iter().filter(|response| response.status == 200).count();
    assert_eq!(successes, 1, "exactly one of the concurrent writes must succeed: {responses:?}");
    assert_eq!(expect_ok(owner.send(bucket_request("GET", "/kept")).await).text(), "mine");
}

/// A non-owner cannot replace an object with a multipart upload, and can access only the uploads that it has initiated.
async fn check_multipart_uploads(owner: &Client, other_account_client: &Client) {
    let create_upload = async |client: &Client, key: &str| {
        let create_response = expect_ok(client.send(bucket_request("POST", &format!("{key}?uploads"))).await);
        format!("{key}?uploadId={}", create_response.element_text("UploadId").expect("an upload"))
    };

    let part = |upload: &str| bucket_request("PUT", &format!("{upload}&partNumber=1")).body("x");
    let complete = |upload: &str, etag: &str| {
        let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
        bucket_request("POST", upload).body(format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"))
    };

    for (key, status) in [("/kept", 403), ("/parts", 200)] {
        let upload = create_upload(other_account_client, key).await;
        let etag = expect_ok(other_account_client.send(part(&upload)).await).header("etag").expect("stored").to_owned();
        expect_ok(other_account_client.send(bucket_request("GET", &upload)).await);
        assert_eq!(other_account_client.send(complete(&upload, &etag)).await.status, status, "{key}");
        let abort_status = other_account_client.send(bucket_request("DELETE", &upload)).await.status;
        assert_eq!(abort_status, if status == 200 { 404 } else { 204 }, "{key}");
    }

    let upload = create_upload(owner, "/large").await;
    let etag = expect_ok(owner.send(part(&upload)).await).header("etag").expect("stored").to_owned();
    for request in
        [part(&upload), complete(&upload, &etag), bucket_request("GET", &upload), bucket_request("DELETE", &upload)]
    {
        assert_error(&other_account_client.send(request.clone()).await, 403, "AccessDenied");
        assert_error(&send_anonymous(owner, &request).await, 403, "AccessDenied");
    }

    expect_ok(owner.send(complete(&upload, &etag)).await);
}

/// A POST form upload without a signed policy is an anonymous request. It may set the ACL of the new object.
async fn check_form_uploads(owner: &Client) {
    let form = |fields: &[(&str, &str)]| {
        let part = |(name, value): &(&str, &str)| {
            format!("--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
        };
        let file = "--b\r\ncontent-disposition: form-data; name=\"file\"; filename=\"a.txt\"\r\n\r\nhello\r\n--b--\r\n";
        let body = fields.iter().map(part).collect::<String>() + file;
        bucket_request("POST", "").header("content-type", "multipart/form-data; boundary=b").body(body)
    };

    assert_error(&send_anonymous(owner, &form(&[("key", "kept")])).await, 403, "AccessDenied");
    let metadata_fields = [("acl", "public-read"), ("Content-Disposition", "attachment; filename=\"${filename}\"")];
    assert_eq!(send_anonymous(owner, &form(&[&[("key", "form")], &metadata_fields[..]].concat())).await.status, 204);

    let get_response = expect_ok(send_anonymous(owner, &bucket_request("GET", "/form")).await);
    assert_eq!(get_response.header("content-disposition"), Some("attachment; filename=\"a.txt\""));
}

/// Callers who may list the bucket may also learn that a key does not exist.
async fn check_missing_keys(owner: &Client) {
    assert_error(&send_anonymous(owner, &bucket_request("GET", "/nothing")).await, 404, "NoSuchKey");
    assert_eq!(send_anonymous(owner, &bucket_request("HEAD", "/nothing")).await.status, 404);
    assert_error(&send_anonymous(owner, &bucket_request("GET", "/kept")).await, 403, "AccessDenied");
    expect_ok(
        owner
            .send(bucket_request("PUT", "?acl").header("x-amz-grant-write", &format!("uri=\"{ALL_USERS_URI}\"")))
            .await,
    );
    assert_error(&send_anonymous(owner, &bucket_request("GET", "/nothing")).await, 403, "AccessDenied");
}

const ALL_USERS_URI: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

/// While versioning is suspended, a write replaces the null version, even if a delete marker hides it. Such a write by
/// a non-owner is therefore denied.
async fn check_null_version_is_protected(owner: &Client) {
    expect_ok(owner.send(bucket_request("PUT", "/hidden").body("old")).await);
    expect_ok(owner.send(put_versioning_request("Enabled")).await);
    let delete_response = expect_ok(owner.send(bucket_request("DELETE", "/hidden")).await);
    expect_ok(send_anonymous(owner, &bucket_request("PUT", "/hidden").body("x")).await);
    expect_ok(owner.send(bucket_request("DELETE", "/hidden")).await);
    expect_ok(owner.send(put_versioning_request("Suspended")).await);
    assert_error(&send_anonymous(owner, &bucket_request("PUT", "/hidden").body("x")).await, 403, "AccessDenied");
    expect_ok(send_anonymous(owner, &bucket_request("PUT", "/later").body("x")).await);
    assert_eq!(expect_ok(owner.send(bucket_request("GET", "/hidden?versionId=null")).await).text(), "old");
    assert!(delete_response.header("x-amz-version-id").is_some());
}

/// ACLs can be disabled only when the bucket's ACL grants nothing to others. After that, reading an ACL returns the
/// effective grants.
async fn check_disabling_acls(owner: &Client, account: AccountId) {
    assert_error(
        &owner.send(put_ownership_request("BucketOwnerEnforced")).await,
        400,
        "InvalidBucketAclWithObjectOwnership",
    );

    expect_ok(owner.send(bucket_request("PUT", "?acl").header("x-amz-acl", "private")).await);
    let grantee = format!("id={}", account.canonical_id());
    expect_ok(owner.send(bucket_request("PUT", "/theirs?acl").header("x-amz-grant-read", &grantee)).await);

    // Returns the number of grants and of display names. Each grant has a display name, and so does the owner.
    let grant_and_name_counts = async |target: &str| {
        let acl_xml = expect_ok(owner.send(bucket_request("GET", target)).await).text();
        (acl_xml.matches("<Grant>").count(), acl_xml.matches("<DisplayName>tester</DisplayName>").count())
    };

    assert_eq!((grant_and_name_counts("?acl").await, grant_and_name_counts("/theirs?acl").await), ((1, 2), (2, 3)));
    expect_ok(owner.send(put_ownership_request("BucketOwnerEnforced")).await);
    assert_eq!((grant_and_name_counts("?acl").await, grant_and_name_counts("/theirs?acl").await), ((1, 2), (1, 2)));
}

/// Tag and lock headers are returned only to callers with permission to read them.
async fn check_tag_and_lock_visibility(owner: &Client) {
    const TAG_AND_LOCK_HEADERS: [&str; 3] =
        ["x-amz-object-lock-mode", "x-amz-object-lock-legal-hold", "x-amz-tagging-count"];
    expect_ok(owner.send(TestRequest::new("PUT", "/sealed").header("x-amz-bucket-object-lock-enabled", "true")).await);

    let put = TestRequest::new("PUT", "/sealed/k").body("x").header("x-amz-object-lock-mode", "GOVERNANCE");
    let put = put.header("x-amz-object-lock-retain-until-date", "2035-01-01T00:00:00Z");
    expect_ok(owner.send(put.header("x-amz-object-lock-legal-hold", "ON").header("x-amz-tagging", "a")).await);
    expect_ok(owner.send(TestRequest::new("DELETE", "/sealed?publicAccessBlock")).await);

    let allow_everyone = async |actions: &str| {
        let policy = format!(
            r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":[{actions}],"Resource":"arn:aws:s3:::sealed/*"}}}}"#
        );
        expect_ok(owner.send(TestRequest::new("PUT", "/sealed?policy").body(policy)).await);
    };

    for (actions, expected) in [
        (r#""s3:GetObject""#, [false, false, false]),
        (r#""s3:GetObject", "s3:GetObjectLegalHold""#, [false, true, false]),
        (r#""s3:GetObject", "s3:GetObjectRetention", "s3:GetObjectTagging""#, [true, false, true]),
    ] {
        allow_everyone(actions).await;
        for method in ["HEAD", "GET"] {
            let response = expect_ok(send_anonymous(owner, &TestRequest::new(method, "/sealed/k")).await);
            assert_eq!(
                TAG_AND_LOCK_HEADERS.map(|name| response.header(name).is_some()),
                expected,
                "{method} with {actions}"
            );
        }
    }

    let owner_response = expect_ok(owner.send(TestRequest::new("HEAD", "/sealed/k")).await);
    assert!(TAG_AND_LOCK_HEADERS.iter().all(|name| owner_response.header(name).is_some()), "{owner_response:?}");
}
