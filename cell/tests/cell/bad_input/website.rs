//! Buckets as websites, as the router asks for them.

use super::{
    client::{Answer, Ask, Client},
    expect, is,
};

const INDEX: &str = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>";

fn ask(method: &'static str, target: &str) -> Ask {
    Ask::new(method, &format!("/site{target}"))
}

/// Configures the website.
async fn configure(client: &Client, content: &str) {
    let document = format!("<WebsiteConfiguration>{content}</WebsiteConfiguration>");
    assert_eq!(client.send(ask("PUT", "?website").body(document)).await.status, 200, "{content}");
}

async fn page(client: &Client, method: &str, path: &str) -> Answer {
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: site.example\r\nx-bulkhead-website: site\r\nconnection: close\r\n\r\n"
    );
    client.raw(head.as_bytes()).await
}

pub async fn all(client: &Client) {
    assert_eq!(client.send(ask("PUT", "")).await.status, 200);
    for (key, body) in [("index.html", "home"), ("docs/index.html", "docs"), ("404.html", "lost"), ("a%20b", "file")] {
        assert_eq!(client.send(ask("PUT", &format!("/{key}")).body(body)).await.status, 200);
    }
    let moved = ask("PUT", "/moved").header("x-amz-website-redirect-location", "/docs/");
    assert_eq!(client.send(moved).await.status, 200);
    let nowhere = ask("PUT", "/nowhere").header("x-amz-website-redirect-location", "v2/");
    expect(&client.send(nowhere).await, 400, "InvalidRedirectLocation");

    expect(&client.send(ask("GET", "?website")).await, 404, "NoSuchWebsiteConfiguration");
    expect(&page(client, "GET", "/").await, 404, "NoSuchWebsiteConfiguration");
    configure(client, INDEX).await;
    let shown = client.send(ask("GET", "?website")).await;
    assert!(shown.text().contains(INDEX), "{shown:?}");
    // A website shows only what everyone may read.
    let closed = page(client, "GET", "/").await;
    assert_eq!((closed.status, closed.header("content-type")), (403, Some("text/html; charset=utf-8")));
    assert_eq!(client.send(ask("DELETE", "?publicAccessBlock")).await.status, 204);
    let policy = r#"{"Statement":[{"Effect":"Allow","Principal":"*","Action":["s3:GetObject","s3:ListBucket"],"Resource":["arn:aws:s3:::site","arn:aws:s3:::site/*"]}]}"#;
    assert_eq!(client.send(ask("PUT", "?policy").body(policy)).await.status, 204);

    pages(client).await;
    redirects(client).await;
    assert_eq!(client.send(ask("DELETE", "?website")).await.status, 204);
    expect(&page(client, "GET", "/").await, 404, "NoSuchWebsiteConfiguration");
}

async fn pages(client: &Client) {
    is(&page(client, "GET", "/").await, 200, "home");
    is(&page(client, "GET", "/docs/?acl&versionId=x").await, 200, "docs");
    is(&page(client, "GET", "/a%20b").await, 200, "file");
    let head = page(client, "HEAD", "/").await;
    assert_eq!((head.status, head.header("content-length"), head.body.len()), (200, Some("4"), 0));
    for (path, status, location) in [("/docs", 302, "/docs/"), ("/moved", 301, "/docs/")] {
        let redirected = page(client, "GET", path).await;
        assert_eq!((redirected.status, redirected.header("location")), (status, Some(location)));
    }
    let lost = page(client, "GET", "/nothing").await;
    assert!(lost.status == 404 && lost.text().contains("<p>NoSuchKey: "), "{lost:?}");
    configure(client, &format!("{INDEX}<ErrorDocument><Key>404.html</Key></ErrorDocument>")).await;
    is(&page(client, "GET", "/nothing").await, 404, "lost");
    expect(&page(client, "PUT", "/index.html").await, 405, "MethodNotAllowed");
    expect(&page(client, "POST", "/").await, 405, "MethodNotAllowed");
}

async fn redirects(client: &Client) {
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
    configure(client, &format!("{INDEX}<RoutingRules>{}</RoutingRules>", rules.concat())).await;
    for (path, status, location) in
        [("/old/a%20b", 301, "http://site.example/docs/a%20b"), ("/nothing", 302, "https://other.example/nothing")]
    {
        let redirected = page(client, "GET", path).await;
        assert_eq!((redirected.status, redirected.header("location")), (status, Some(location)));
    }
    is(&page(client, "GET", "/").await, 200, "home");
    configure(client, "<RedirectAllRequestsTo><HostName>new.example</HostName></RedirectAllRequestsTo>").await;
    assert_eq!(page(client, "GET", "/a/b").await.header("location"), Some("http://new.example/a/b"));
}
