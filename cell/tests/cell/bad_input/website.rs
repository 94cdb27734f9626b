//! Tests for website buckets, with requests in the form in which the router forwards them.

use super::{
    assert_error, assert_response,
    client::{Client, TestRequest, TestResponse},
};

const INDEX_DOCUMENT_XML: &str = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>";

fn bucket_request(method: &'static str, target: &str) -> TestRequest {
    TestRequest::new(method, &format!("/site{target}"))
}

async fn configure_website(client: &Client, content: &str) {
    let document = format!("<WebsiteConfiguration>{content}</WebsiteConfiguration>");
    assert_eq!(client.send(bucket_request("PUT", "?website").body(document)).await.status, 200, "{content}");
}

async fn request_page(client: &Client, method: &str, path: &str) -> TestResponse {
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: site.example\r\nx-bulkhead-website: site\r\nconnection: close\r\n\r\n"
    );
    client.send_raw(head.as_bytes()).await
}

pub async fn run_all(client: &Client) {
    assert_eq!(client.send(bucket_request("PUT", "")).await.status, 200);
    for (key, body) in [("index.html", "home"), ("docs/index.html", "docs"), ("404.html", "lost"), ("a%20b", "file")] {
        assert_eq!(client.send(bucket_request("PUT", &format!("/{key}")).body(body)).await.status, 200);
    }
    let redirect_put = bucket_request("PUT", "/moved").header("x-amz-website-redirect-location", "/docs/");
    assert_eq!(client.send(redirect_put).await.status, 200);
    let invalid_redirect = bucket_request("PUT", "/nowhere").header("x-amz-website-redirect-location", "v2/");
    assert_error(&client.send(invalid_redirect).await, 400, "InvalidRedirectLocation");

    assert_error(&client.send(bucket_request("GET", "?website")).await, 404, "NoSuchWebsiteConfiguration");
    assert_error(&request_page(client, "GET", "/").await, 404, "NoSuchWebsiteConfiguration");
    configure_website(client, INDEX_DOCUMENT_XML).await;

    let configuration = client.send(bucket_request("GET", "?website")).await;
    assert!(configuration.text().contains(INDEX_DOCUMENT_XML), "{configuration:?}");
    // A website serves only objects that are publicly readable.
    let denied_response = request_page(client, "GET", "/").await;
    assert_eq!(
        (denied_response.status, denied_response.header("content-type")),
        (403, Some("text/html; charset=utf-8"))
    );

    assert_eq!(client.send(bucket_request("DELETE", "?publicAccessBlock")).await.status, 204);
    let policy = r#"{"Statement":[{"Effect":"Allow","Principal":"*","Action":["s3:GetObject","s3:ListBucket"],"Resource":["arn:aws:s3:::site","arn:aws:s3:::site/*"]}]}"#;
    assert_eq!(client.send(bucket_request("PUT", "?policy").body(policy)).await.status, 204);

    check_pages(client).await;
    check_redirects(client).await;
    assert_eq!(client.send(bucket_request("DELETE", "?website")).await.status, 204);
    assert_error(&request_page(client, "GET", "/").await, 404, "NoSuchWebsiteConfiguration");
}

async fn check_pages(client: &Client) {
    assert_response(&request_page(client, "GET", "/").await, 200, "home");
    assert_response(&request_page(client, "GET", "/docs/?acl&versionId=x").await, 200, "docs");
    assert_response(&request_page(client, "GET", "/a%20b").await, 200, "file");

    let head_response = request_page(client, "HEAD", "/").await;
    assert_eq!(
        (head_response.status, head_response.header("content-length"), head_response.body.len()),
        (200, Some("4"), 0)
    );
    for (path, status, location) in [("/docs", 302, "/docs/"), ("/moved", 301, "/docs/")] {
        let response = request_page(client, "GET", path).await;
        assert_eq!((response.status, response.header("location")), (status, Some(location)));
    }

    let not_found_response = request_page(client, "GET", "/nothing").await;
    assert!(
        not_found_response.status == 404 && not_found_response.text().contains("<p>NoSuchKey: "),
        "{not_found_response:?}"
    );

    configure_website(client, &format!("{INDEX_DOCUMENT_XML}<ErrorDocument><Key>404.html</Key></ErrorDocument>")).await;
    assert_response(&request_page(client, "GET", "/nothing").await, 404, "lost");
    assert_error(&request_page(client, "PUT", "/index.html").await, 405, "MethodNotAllowed");
    assert_error(&request_page(client, "POST", "/").await, 405, "MethodNotAllowed");
}

async fn check_redirects(client: &Client) {
    let rule = |condition: &str, redirect: &str| {
        format!("<RoutingRule><Condition>{condition}</Condition><Redirect>{redirect}</Redirect></RoutingRule>")
    };
    let rules = [
        rule("<KeyPrefixEquals>old/</KeyPrefixEquals>", "<ReplaceKeyPrefixWith>docs/</ReplaceKeyPrefixWith>"),
        rule(
            "<HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals>",
            "<Protocol>https</Protocol><HostName>other.example</HostName><HttpRedirectCode>302</HttpRedirectCode>",
        ),
    ];

    configure_website(client, &format!("{INDEX_DOCUMENT_XML}<RoutingRules>{}</RoutingRules>", rules.concat())).await;
    for (path, status, location) in
        [("/old/a%20b", 301, "http://site.example/docs/a%20b"), ("/nothing", 302, "https://other.example/nothing")]
    {
        let response = request_page(client, "GET", path).await;
        assert_eq!((response.status, response.header("location")), (status, Some(location)));
    }

    assert_response(&request_page(client, "GET", "/").await, 200, "home");
    configure_website(client, "<RedirectAllRequestsTo><HostName>new.example</HostName></RedirectAllRequestsTo>").await;
    assert_eq!(request_page(client, "GET", "/a/b").await.header("location"), Some("http://new.example/a/b"));
}
