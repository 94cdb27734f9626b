//! Access to a bucket by others than its owner: policies, public access blocks, anonymous requests and CORS.

use super::{
    client::{Answer, Ask, Client},
    expect, md5_of, ok,
};

const PAGE: &str = "https://app.example";

fn ask(method: &'static str, target: &str) -> Ask {
    Ask::new(method, &format!("/open{target}"))
}

/// Sends a request without a signature.
async fn anonymous(client: &Client, method: &str, target: &str, headers: &str) -> Answer {
    let head = format!("{method} /open{target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n");
    client.raw(head.as_bytes()).await
}

/// A statement about all objects of the bucket.
fn statement(effect: &str, action: &str, condition: &str) -> String {
    format!(
        r#"{{"Effect":"{effect}","Principal":"*","Action":"{action}","Resource":["arn:aws:s3:::open","arn:aws:s3:::open/*"]{condition}}}"#
    )
}

fn policy(statements: &[String]) -> Ask {
    ask("PUT", "?policy").body(format!(r#"{{"Version":"2012-10-17","Statement":[{}]}}"#, statements.join(",")))
}

pub async fn all(client: &Client) {
    ok(client.send(ask("PUT", "")).await);
    ok(client.send(ask("PUT", "/page").body("hello")).await);
    blocks(client).await;
    everyone(client).await;
    acls(client).await;
    conditions(client).await;
    origins(client).await;
    forms(client).await;
}

/// A new bucket blocks public access, and takes no policy that allows it.
async fn blocks(client: &Client) {
    let public = policy(&[statement("Allow", "s3:GetObject", "")]);
    let block = ok(client.send(ask("GET", "?publicAccessBlock")).await);
    assert_eq!(block.text().matches(">true<").count(), 4);
    expect(&client.send(public.clone()).await, 403, "AccessDenied");
    expect(&client.send(ask("GET", "?policy")).await, 404, "NoSuchBucketPolicy");
    expect(&anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");

    assert_eq!(client.send(ask("DELETE", "?publicAccessBlock")).await.status, 204);
    expect(&client.send(ask("GET", "?publicAccessBlock")).await, 404, "NoSuchPublicAccessBlockConfiguration");
    ok(client.send(ask("GET", "?ownershipControls")).await);
    assert_eq!(client.send(ask("DELETE", "?ownershipControls")).await.status, 204);
    expect(&client.send(ask("GET", "?ownershipControls")).await, 404, "OwnershipControlsNotFoundError");
    assert_eq!(client.send(public.clone()).await.status, 204);
    assert_eq!(client.send(ask("GET", "?policy")).await.body, public.body);
    assert_eq!(ok(client.send(ask("GET", "?policyStatus")).await).element("IsPublic").as_deref(), Some("true"));

    // The block closes a bucket whose policy is there already.
    let restrict = "<PublicAccessBlockConfiguration><RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";
    ok(client.send(ask("PUT", "?publicAccessBlock").body(restrict)).await);
    expect(&anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");
    ok(client.send(ask("GET", "/page")).await);
    assert_eq!(client.send(ask("DELETE", "?publicAccessBlock")).await.status, 204);
}

/// Everyone may do what the policy allows, and nothing else.
async fn everyone(client: &Client) {
    assert_eq!(ok(anonymous(client, "GET", "/page", "").await).body, b"hello");
    expect(&anonymous(client, "PUT", "/page", "content-length: 0\r\n").await, 403, "AccessDenied");
    expect(&anonymous(client, "DELETE", "/page", "").await, 403, "AccessDenied");
    expect(&anonymous(client, "GET", "?list-type=2", "").await, 403, "AccessDenied");
    expect(&anonymous(client, "GET", "/page?versionId=null", "").await, 403, "AccessDenied");
    expect(&anonymous(client, "GET", "/page?response-expires=x", "").await, 400, "InvalidRequest");
    // A missing object is answered with 403 to a caller who may not list the bucket.
    expect(&anonymous(client, "GET", "/other", "").await, 403, "AccessDenied");
    ok(client.send(policy(&[statement("Allow", "s3:GetObject", ""), statement("Allow", "s3:ListBucket", "")])).await);
    expect(&anonymous(client, "GET", "/other", "").await, 404, "NoSuchKey");
    let body = "<Delete><Object><Key>page</Key></Object></Delete>";
    let delete = format!("content-md5: {}\r\ncontent-length: {}\r\n\r\n{body}", md5_of(body), body.len());
    expect(&anonymous(client, "POST", "?delete", &delete).await, 403, "AccessDenied");
    ok(client.send(ask("GET", "/page")).await);
    // The policy itself is never open to others.
    ok(client.send(policy(&[statement("Allow", "s3:*", "")])).await);
    ok(anonymous(client, "GET", "?list-type=2", "").await);
    expect(&anonymous(client, "GET", "?policy", "").await, 403, "AccessDenied");
    expect(&anonymous(client, "DELETE", "?policy", "").await, 403, "AccessDenied");
}

/// ACLs count once they are switched on, and only as far as public access is not blocked.
async fn acls(client: &Client) {
    let public = |ask: Ask| ask.header("x-amz-acl", "public-read");
    let put = ask("PUT", "/listed").body("hello");
    let own = ask("PUT", "/page?acl").header("x-amz-acl", "private");
    assert_eq!(client.send(ask("DELETE", "?policy")).await.status, 204);
    expect(&client.send(public(put.clone())).await, 400, "AccessControlListNotSupported");
    expect(&client.send(public(ask("PUT", "?acl"))).await, 400, "AccessControlListNotSupported");
    expect(&client.send(public(Ask::new("PUT", "/with-acl"))).await, 400, "InvalidBucketAclWithObjectOwnership");
    ok(client.send(own.clone()).await);

    let controls = |ownership: &str| {
        let rule = format!("<Rule><ObjectOwnership>{ownership}</ObjectOwnership></Rule>");
        ask("PUT", "?ownershipControls").body(format!("<OwnershipControls>{rule}</OwnershipControls>"))
    };
    expect(&client.send(controls("ObjectWriter")).await, 501, "NotImplemented");
    ok(client.send(controls("BucketOwnerPreferred")).await);
    let shown = ok(client.send(ask("GET", "?ownershipControls")).await);
    assert_eq!(shown.element("ObjectOwnership").as_deref(), Some("BucketOwnerPreferred"));
    ok(client.send(public(put.clone())).await);
    assert_eq!(ok(anonymous(client, "GET", "/listed", "").await).body, b"hello");
    expect(&anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");
    expect(&anonymous(client, "GET", "/listed?acl", "").await, 403, "AccessDenied");
    expect(&anonymous(client, "DELETE", "/listed", "").await, 403, "AccessDenied");
    expect(&anonymous(client, "GET", "?list-type=2", "").await, 403, "AccessDenied");
    ok(client.send(public(ask("PUT", "?acl"))).await);
    ok(anonymous(client, "GET", "?list-type=2", "").await);
    let listed = ok(client.send(ask("GET", "/listed?acl")).await);
    assert!(listed.text().contains("AllUsers"));
    let wait = ask("PUT", "/page?acl").body(listed.body.clone());
    ok(client.send(wait).await);
    ok(anonymous(client, "GET", "/page", "").await);
    ok(client.send(own).await);
    expect(&anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");

    let block = |name: &str| {
        let inner = format!("<{name}>true</{name}>");
        ask("PUT", "?publicAccessBlock")
            .body(format!("<PublicAccessBlockConfiguration>{inner}</PublicAccessBlockConfiguration>"))
    };
    ok(client.send(block("IgnorePublicAcls")).await);
    expect(&anonymous(client, "GET", "/listed", "").await, 403, "AccessDenied");
    ok(client.send(block("BlockPublicAcls")).await);
    ok(anonymous(client, "GET", "/listed", "").await);
    expect(&client.send(public(put)).await, 403, "AccessDenied");
    assert_eq!(client.send(ask("DELETE", "?publicAccessBlock")).await.status, 204);
    // Switched off, the ACLs of objects stay and have no effect.
    ok(client.send(ask("PUT", "?acl").header("x-amz-acl", "private")).await);
    ok(client.send(controls("BucketOwnerEnforced")).await);
    expect(&anonymous(client, "GET", "/listed", "").await, 403, "AccessDenied");
}

/// A denial binds the owner too, who can always replace the policy.
async fn conditions(client: &Client) {
    let elsewhere = r#","Condition":{"NotIpAddress":{"aws:SourceIp":"192.0.2.0/24"}}"#;
    let all = [statement("Allow", "s3:GetObject", ""), statement("Deny", "s3:*", elsewhere)];
    ok(client.send(policy(&all)).await);
    let from = |address: &str| format!("x-bulkhead-client: {address}\r\n");
    ok(anonymous(client, "GET", "/page", &from("192.0.2.7")).await);
    expect(&anonymous(client, "GET", "/page", &from("198.51.100.1")).await, 403, "AccessDenied");
    let denied = client.send(ask("GET", "/page").header("x-bulkhead-client", "198.51.100.1")).await;
    expect(&denied, 403, "AccessDenied");
    let message = denied.element("Message").unwrap_or_default();
    assert!(message.contains("s3:GetObject") && message.contains("explicit deny"), "{message}");
    assert_eq!(client.send(ask("DELETE", "?policy")).await.status, 204);
    expect(&anonymous(client, "GET", "/page", "").await, 403, "AccessDenied");
    expect(&client.send(policy(&[statement("Allow", "s3:Fly", "")])).await, 400, "MalformedPolicy");
}

/// Pages of an allowed origin see answers, also errors. Others do not.
async fn origins(client: &Client) {
    let preflight = |origin: &str| {
        format!("origin: {origin}\r\naccess-control-request-method: PUT\r\naccess-control-request-headers: x-a\r\n")
    };
    expect(&anonymous(client, "OPTIONS", "/page", &preflight(PAGE)).await, 403, "AccessForbidden");
    expect(&client.send(ask("GET", "?cors")).await, 404, "NoSuchCORSConfiguration");
    let rules = format!(
        "<CORSConfiguration><CORSRule><AllowedOrigin>{PAGE}</AllowedOrigin><AllowedMethod>PUT</AllowedMethod><AllowedMethod>GET</AllowedMethod>\
         <AllowedHeader>*</AllowedHeader><ExposeHeader>ETag</ExposeHeader></CORSRule></CORSConfiguration>"
    );
    ok(client.send(ask("PUT", "?cors").body(rules)).await);
    let allowed = ok(anonymous(client, "OPTIONS", "/page", &preflight(PAGE)).await);
    assert_eq!(allowed.header("access-control-allow-origin"), Some(PAGE));
    assert_eq!(allowed.header("access-control-allow-headers"), Some("x-a"));
    expect(&anonymous(client, "OPTIONS", "/page", &preflight("https://other.example")).await, 403, "AccessForbidden");

    let page = ok(client.send(ask("GET", "/page").header("origin", PAGE)).await);
    assert_eq!(page.header("access-control-expose-headers"), Some("ETag"));
    let refused = anonymous(client, "GET", "/page", &format!("origin: {PAGE}\r\n")).await;
    assert_eq!((refused.status, refused.header("access-control-allow-origin")), (403, Some(PAGE)));
    let other = client.send(ask("GET", "/page").header("origin", "https://other.example")).await;
    assert_eq!((other.status, other.header("access-control-allow-origin")), (200, None));
    assert_eq!(client.send(ask("DELETE", "?cors")).await.status, 204);
    expect(&anonymous(client, "OPTIONS", "/page", &preflight(PAGE)).await, 403, "AccessForbidden");
}

/// A form uploads what its signed policy allows.
async fn forms(client: &Client) {
    let post = async |policy: &str, fields: &[(&str, &str)], file: &str| {
        let policy =
            |own: &str| format!(r#"{{"expiration": "2100-01-01T00:00:00Z", "conditions": [{own}, {policy}]}}"#);
        let signed = client.sign_form(policy);
        let fields = signed.iter().map(|(name, value)| (*name, value.as_str())).chain(fields.iter().copied());
        let part = |(name, value)| format!("--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n");
        let fields: String = fields.map(part).collect();
        let file = format!(
            "--b\r\ncontent-disposition: form-data; name=\"file\"; filename=\"a b.txt\"\r\n\r\n{file}\r\n--b--\r\n"
        );
        let body = [fields, file].concat();
        let head =
            format!("content-type: multipart/form-data; boundary=b\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        anonymous(client, "POST", "", &head).await
    };
    let policy = r#"{"bucket": "open"}, ["starts-with", "$key", "up/"], ["starts-with", "$Content-Type", "text/"], ["content-length-range", 1, 5]"#;
    let fields = [("key", "up/${filename}"), ("Content-Type", "text/plain")];
    let uploaded = post(policy, &fields, "hello").await;
    assert_eq!(
        (uploaded.status, uploaded.header("location")),
        (204, Some("http://x/open/up/a%20b.txt")),
        "{uploaded:?}"
    );
    let read = ok(client.send(ask("GET", "/up/a%20b.txt")).await);
    assert_eq!((read.header("content-type"), read.body.as_slice()), (Some("text/plain"), &b"hello"[..]));

    expect(&post(policy, &fields, "hello!").await, 400, "EntityTooLarge");
    expect(&post(policy, &fields, "").await, 400, "EntityTooSmall");
    expect(&post(policy, &[("key", "other"), fields[1]], "hello").await, 403, "AccessDenied");
    expect(&post(policy, &[fields[0], fields[1], ("x-amz-meta-a", "b")], "hello").await, 403, "AccessDenied");
    let redirect =
        r#"{"bucket": "open"}, {"key": "up/x"}, ["eq", "$success_action_redirect", "https://app.example/done"]"#;
    let fields = [("key", "up/x"), ("success_action_redirect", "https://app.example/done")];
    let sent = post(redirect, &fields, "hello").await;
    assert_eq!(
        (sent.status, sent.header("location")),
        (303, Some("https://app.example/done?bucket=open&key=up%2Fx&etag=%225d41402abc4b2a76b9719d911017c592%22"))
    );
    let no_form = client.send(ask("POST", "").body("hello")).await;
    expect(&no_form, 412, "PreconditionFailed");
}
