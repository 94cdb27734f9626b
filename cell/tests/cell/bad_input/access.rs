//! Tests for access to a bucket by callers other than its owner: policies, public access blocks, anonymous requests and
//! CORS.

use super::{
    assert_error,
    client::{Client, TestRequest, TestResponse},
    expect_ok, md5_base64,
};

const ALLOWED_ORIGIN: &str = "https://app.example";

fn bucket_request(method: &'static str, target: &str) -> TestRequest {
    TestRequest::new(method, &format!("/open{target}"))
}

/// Sends a request without a signature.
async fn send_anonymous(client: &Client, method: &str, target: &str, headers: &str) -> TestResponse {
    let head = format!("{method} /open{target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n");
    client.send_raw(head.as_bytes()).await
}

/// Returns a policy statement that covers the bucket and all its objects.
fn statement(effect: &str, action: &str, condition: &str) -> String {
    format!(
        r#"{{"Effect":"{effect}","Principal":"*","Action":"{action}","Resource":["arn:aws:s3:::open","arn:aws:s3:::open/*"]{condition}}}"#
    )
}

fn put_policy_request(statements: &[String]) -> TestRequest {
    bucket_request("PUT", "?policy")
        .body(format!(r#"{{"Version":"2012-10-17","Statement":[{}]}}"#, statements.join(",")))
}

pub async fn run_all(client: &Client) {
    expect_ok(client.send(bucket_request("PUT", "")).await);
    expect_ok(client.send(bucket_request("PUT", "/page").body("hello")).await);
    check_public_access_block(client).await;
    check_anonymous_access(client).await;
    check_acls(client).await;
    check_deny_conditions(client).await;
    check_cors(client).await;
    check_form_uploads(client).await;
}

/// A new bucket blocks public access and rejects a policy that allows it.
async fn check_public_access_block(client: &Client) {
    let put_public_policy = put_policy_request(&[statement("Allow", "s3:GetObject", "")]);
    let block_response = expect_ok(client.send(bucket_request("GET", "?publicAccessBlock")).await);
    assert_eq!(block_response.text().matches(">true<").count(), 4);
    assert_error(&client.send(put_public_policy.clone()).await, 403, "AccessDenied");
    assert_error(&client.send(bucket_request("GET", "?policy")).await, 404, "NoSuchBucketPolicy");
    assert_error(&send_anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");

    assert_eq!(client.send(bucket_request("DELETE", "?publicAccessBlock")).await.status, 204);
    assert_error(
        &client.send(bucket_request("GET", "?publicAccessBlock")).await,
        404,
        "NoSuchPublicAccessBlockConfiguration",
    );

    expect_ok(client.send(bucket_request("GET", "?ownershipControls")).await);
    assert_eq!(client.send(bucket_request("DELETE", "?ownershipControls")).await.status, 204);
    assert_error(
        &client.send(bucket_request("GET", "?ownershipControls")).await,
        404,
        "OwnershipControlsNotFoundError",
    );

    assert_eq!(client.send(put_public_policy.clone()).await.status, 204);
    assert_eq!(client.send(bucket_request("GET", "?policy")).await.body, put_public_policy.body);
    assert_eq!(
        expect_ok(client.send(bucket_request("GET", "?policyStatus")).await).element_text("IsPublic").as_deref(),
        Some("true")
    );

    // A public access block also restricts a bucket that already has a public policy.
    let restrict_body = "<PublicAccessBlockConfiguration><RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";
    expect_ok(client.send(bucket_request("PUT", "?publicAccessBlock").body(restrict_body)).await);
    assert_error(&send_anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");
    expect_ok(client.send(bucket_request("GET", "/page")).await);
    assert_eq!(client.send(bucket_request("DELETE", "?publicAccessBlock")).await.status, 204);
}

/// Anonymous callers may do only what the policy allows.
async fn check_anonymous_access(client: &Client) {
    assert_eq!(expect_ok(send_anonymous(client, "GET", "/page", "").await).body, b"hello");
    assert_error(&send_anonymous(client, "PUT", "/page", "content-length: 0\r\n").await, 403, "AccessDenied");
    assert_error(&send_anonymous(client, "DELETE", "/page", "").await, 403, "AccessDenied");
    assert_error(&send_anonymous(client, "GET", "?list-type=2", "").await, 403, "AccessDenied");
    assert_error(&send_anonymous(client, "GET", "/page?versionId=null", "").await, 403, "AccessDenied");
    assert_error(&send_anonymous(client, "GET", "/page?response-expires=x", "").await, 400, "InvalidRequest");

    // A caller who is not allowed to list the bucket gets 403 for a missing object.
    assert_error(&send_anonymous(client, "GET", "/other", "").await, 403, "AccessDenied");
    expect_ok(
        client
            .send(put_policy_request(&[
                statement("Allow", "s3:GetObject", ""),
                statement("Allow", "s3:ListBucket", ""),
            ]))
            .await,
    );
    assert_error(&send_anonymous(client, "GET", "/other", "").await, 404, "NoSuchKey");

    let body = "<Delete><Object><Key>page</Key></Object></Delete>";
    let delete_headers_and_body =
        format!("content-md5: {}\r\ncontent-length: {}\r\n\r\n{body}", md5_base64(body), body.len());
    assert_error(&send_anonymous(client, "POST", "?delete", &delete_headers_and_body).await, 403, "AccessDenied");
    expect_ok(client.send(bucket_request("GET", "/page")).await);

    // Only the owner can read or delete the policy.
    expect_ok(client.send(put_policy_request(&[statement("Allow", "s3:*", "")])).await);
    expect_ok(send_anonymous(client, "GET", "?list-type=2", "").await);
    assert_error(&send_anonymous(client, "GET", "?policy", "").await, 403, "AccessDenied");
    assert_error(&send_anonymous(client, "DELETE", "?policy", "").await, 403, "AccessDenied");
}

/// ACLs take effect only when they are enabled, and only to the extent that public access is not blocked.
async fn check_acls(client: &Client) {
    let with_public_acl = |request: TestRequest| request.header("x-amz-acl", "public-read");
    let put = bucket_request("PUT", "/listed").body("hello");
    let put_private_acl = bucket_request("PUT", "/page?acl").header("x-amz-acl", "private");
    assert_eq!(client.send(bucket_request("DELETE", "?policy")).await.status, 204);
    assert_error(&client.send(with_public_acl(put.clone())).await, 400, "AccessControlListNotSupported");

    assert_error(
        &client.send(with_public_acl(bucket_request("PUT", "?acl"))).await,
        400,
        "AccessControlListNotSupported",
    );

    assert_error(
        &client.send(with_public_acl(TestRequest::new("PUT", "/with-acl"))).await,
        400,
        "InvalidBucketAclWithObjectOwnership",
    );

    expect_ok(client.send(put_private_acl.clone()).await);

    let put_ownership = |ownership: &str| {
        let rule = format!("<Rule><ObjectOwnership>{ownership}</ObjectOwnership></Rule>");
        bucket_request("PUT", "?ownershipControls").body(format!("<OwnershipControls>{rule}</OwnershipControls>"))
    };

    assert_error(&client.send(put_ownership("ObjectWriter")).await, 501, "NotImplemented");
    expect_ok(client.send(put_ownership("BucketOwnerPreferred")).await);
    let controls_response = expect_ok(client.send(bucket_request("GET", "?ownershipControls")).await);
    assert_eq!(controls_response.element_text("ObjectOwnership").as_deref(), Some("BucketOwnerPreferred"));
    expect_ok(client.send(with_public_acl(put.clone())).await);
    assert_eq!(expect_ok(send_anonymous(client, "GET", "/listed", "").await).body, b"hello");
    assert_error(&send_anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");
    assert_error(&send_anonymous(client, "GET", "/listed?acl", "").await, 403, "AccessDenied");
    assert_error(&send_anonymous(client, "DELETE", "/listed", "").await, 403, "AccessDenied");
    assert_error(&send_anonymous(client, "GET", "?list-type=2", "").await, 403, "AccessDenied");
    expect_ok(client.send(with_public_acl(bucket_request("PUT", "?acl"))).await);
    expect_ok(send_anonymous(client, "GET", "?list-type=2", "").await);

    let acl_response = expect_ok(client.send(bucket_request("GET", "/listed?acl")).await);
    assert!(acl_response.text().contains("AllUsers"));
    let put_acl = bucket_request("PUT", "/page?acl").body(acl_response.body.clone());
    expect_ok(client.send(put_acl).await);
    expect_ok(send_anonymous(client, "GET", "/page", "").await);
    expect_ok(client.send(put_private_acl).await);
    assert_error(&send_anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");

    let put_public_access_block = |name: &str| {
        let inner = format!("<{name}>true</{name}>");
        bucket_request("PUT", "?publicAccessBlock")
            .body(format!("<PublicAccessBlockConfiguration>{inner}</PublicAccessBlockConfiguration>"))
    };

    expect_ok(client.send(put_public_access_block("IgnorePublicAcls")).await);
    assert_error(&send_anonymous(client, "GET", "/listed", "").await, 403, "AccessDenied");
    expect_ok(client.send(put_public_access_block("BlockPublicAcls")).await);
    expect_ok(send_anonymous(client, "GET", "/listed", "").await);
    assert_error(&client.send(with_public_acl(put)).await, 403, "AccessDenied");
    assert_eq!(client.send(bucket_request("DELETE", "?publicAccessBlock")).await.status, 204);

    // When ACLs are disabled, objects keep their ACLs, but the ACLs have no effect.
    expect_ok(client.send(bucket_request("PUT", "?acl").header("x-amz-acl", "private")).await);
    expect_ok(client.send(put_ownership("BucketOwnerEnforced")).await);
    assert_error(&send_anonymous(client, "GET", "/listed", "").await, 403, "AccessDenied");
}

/// An explicit deny also applies to the owner, but the owner can always replace the policy.
async fn check_deny_conditions(client: &Client) {
    let outside_subnet_condition = r#","Condition":{"NotIpAddress":{"aws:SourceIp":"192.0.2.0/24"}}"#;
    let statements = [statement("Allow", "s3:GetObject", ""), statement("Deny", "s3:*", outside_subnet_condition)];
    expect_ok(client.send(put_policy_request(&statements)).await);

    let client_address_header = |address: &str| format!("x-bulkhead-client: {address}\r\n");
    expect_ok(send_anonymous(client, "GET", "/page", &client_address_header("192.0.2.7")).await);
    assert_error(
        &send_anonymous(client, "GET", "/page", &client_address_header("198.51.100.1")).await,
        403,
        "AccessDenied",
    );

    let denied_response = client.send(bucket_request("GET", "/page").header("x-bulkhead-client", "198.51.100.1")).await;
    assert_error(&denied_response, 403, "AccessDenied");
    let message = denied_response.element_text("Message").unwrap_or_default();
    assert!(message.contains("s3:GetObject") && message.contains("explicit deny"), "{message}");
    assert_eq!(client.send(bucket_request("DELETE", "?policy")).await.status, 204);
    assert_error(&send_anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");
    assert_error(&client.send(put_policy_request(&[statement("Allow", "s3:Fly", "")])).await, 400, "MalformedPolicy");
}

/// Responses to an allowed origin carry CORS headers, even error responses. Responses to other origins do not.
async fn check_cors(client: &Client) {
    let preflight_headers = |origin: &str| {
        format!("origin: {origin}\r\naccess-control-request-method: PUT\r\naccess-control-request-headers: x-a\r\n")
    };
    assert_error(
        &send_anonymous(client, "OPTIONS", "/page", &preflight_headers(ALLOWED_ORIGIN)).await,
        403,
        "AccessForbidden",
    );
    assert_error(&client.send(bucket_request("GET", "?cors")).await, 404, "NoSuchCORSConfiguration");

    let rules = format!(
        "<CORSConfiguration><CORSRule><AllowedOrigin>{ALLOWED_ORIGIN}</AllowedOrigin><AllowedMethod>PUT</AllowedMethod><AllowedMethod>GET</AllowedMethod>\
         <AllowedHeader>*</AllowedHeader><ExposeHeader>ETag</ExposeHeader></CORSRule></CORSConfiguration>"
    );

    expect_ok(client.send(bucket_request("PUT", "?cors").body(rules)).await);
    let preflight_response =
        expect_ok(send_anonymous(client, "OPTIONS", "/page", &preflight_headers(ALLOWED_ORIGIN)).await);
    assert_eq!(preflight_response.header("access-control-allow-origin"), Some(ALLOWED_ORIGIN));
    assert_eq!(preflight_response.header("access-control-allow-headers"), Some("x-a"));
    assert_error(
        &send_anonymous(client, "OPTIONS", "/page", &preflight_headers("https://other.example")).await,
        403,
        "AccessForbidden",
    );

    let page_response = expect_ok(client.send(bucket_request("GET", "/page").header("origin", ALLOWED_ORIGIN)).await);
    assert_eq!(page_response.header("access-control-expose-headers"), Some("ETag"));
    let rejected_response = send_anonymous(client, "GET", "/page", &format!("origin: {ALLOWED_ORIGIN}\r\n")).await;
    assert_eq!(
        (rejected_response.status, rejected_response.header("access-control-allow-origin")),
        (403, Some(ALLOWED_ORIGIN))
    );

    let other_origin_response =
        client.send(bucket_request("GET", "/page").header("origin", "https://other.example")).await;
    assert_eq!(
        (other_origin_response.status, other_origin_response.header("access-control-allow-origin")),
        (200, None)
    );

    assert_eq!(client.send(bucket_request("DELETE", "?cors")).await.status, 204);
    assert_error(
        &send_anonymous(client, "OPTIONS", "/page", &preflight_headers(ALLOWED_ORIGIN)).await,
        403,
        "AccessForbidden",
    );
}

/// A POST form upload succeeds only if its signed policy allows it.
async fn check_form_uploads(client: &Client) {
    let post = async |conditions: &str, fields: &[(&str, &str)], file: &str| {
        let build_policy = |signing_conditions: &str| {
            format!(r#"{{"expiration": "2100-01-01T00:00:00Z", "conditions": [{signing_conditions}, {conditions}]}}"#)
        };
        let signature_fields = client.sign_form(build_policy);
        let fields = signature_fields.iter().map(|(name, value)| (*name, value.as_str())).chain(fields.iter().copied());
        let part = |(name, value)| format!("--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n");
        let fields: String = fields.map(part).collect();
        let file = format!(
            "--b\r\ncontent-disposition: form-data; name=\"file\"; filename=\"a b.txt\"\r\n\r\n{file}\r\n--b--\r\n"
        );
        let body = [fields, file].concat();
        let headers_and_body =
            format!("content-type: multipart/form-data; boundary=b\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        send_anonymous(client, "POST", "", &headers_and_body).await
    };

    let conditions = r#"{"bucket": "open"}, ["starts-with", "$key", "up/"], ["starts-with", "$Content-Type", "text/"], ["content-length-range", 1, 5]"#;
    let fields = [("key", "up/${filename}"), ("Content-Type", "text/plain")];
    let upload_response = post(conditions, &fields, "hello").await;
    assert_eq!(
        (upload_response.status, upload_response.header("location")),
        (204, Some("http://x/open/up/a%20b.txt")),
        "{upload_response:?}"
    );

    let get_response = expect_ok(client.send(bucket_request("GET", "/up/a%20b.txt")).await);
    assert_eq!(
        (get_response.header("content-type"), get_response.body.as_slice()),
        (Some("text/plain"), &b"hello"[..])
    );

    assert_error(&post(conditions, &fields, "hello!").await, 400, "EntityTooLarge");
    assert_error(&post(conditions, &fields, "").await, 400, "EntityTooSmall");
    assert_error(&post(conditions, &[("key", "other"), fields[1]], "hello").await, 403, "AccessDenied");
    assert_error(&post(conditions, &[fields[0], fields[1], ("x-amz-meta-a", "b")], "hello").await, 403, "AccessDenied");

    let redirect_conditions =
        r#"{"bucket": "open"}, {"key": "up/x"}, ["eq", "$success_action_redirect", "https://app.example/done"]"#;
    let fields = [("key", "up/x"), ("success_action_redirect", "https://app.example/done")];
    let redirect_response = post(redirect_conditions, &fields, "hello").await;
    assert_eq!(
        (redirect_response.status, redirect_response.header("location")),
        (303, Some("https://app.example/done?bucket=open&key=up%2Fx&etag=%225d41402abc4b2a76b9719d911017c592%22"))
    );

    let non_form_response = client.send(bucket_request("POST", "").body("hello")).await;
    assert_error(&non_form_response, 412, "PreconditionFailed");
}
