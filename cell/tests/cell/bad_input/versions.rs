//! Versions, locks, tags and lifecycle rules over HTTP: the headers and documents of each call, and S3's errors.

use super::{
    client::{Answer, Ask, Client},
    expect, ok,
};

const UNTIL: &str = "2035-01-01T00:00:00.000Z";

fn ask(method: &'static str, target: &str) -> Ask {
    Ask::new(method, &format!("/versions{target}"))
}

fn document(root: &str, inner: &str) -> String {
    format!("<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{inner}</{root}>")
}

fn version(answer: &Answer) -> String {
    answer.header("x-amz-version-id").expect("a version id").to_owned()
}

pub async fn all(client: &Client) {
    let locked = ask("PUT", "").header("x-amz-bucket-object-lock-enabled", "true");
    created_once_all_nodes_read_the_format(client, locked).await;
    let status = ok(client.send(ask("GET", "?versioning")).await).text();
    assert!(status.contains("<Status>Enabled</Status>"), "{status}");
    versions(client).await;
    locks(client).await;
    tags(client).await;
    lifecycle(client).await;
}

/// A cell that was just formed raises its format within seconds. Until then new calls are answered with `503`, which clients repeat.
async fn created_once_all_nodes_read_the_format(client: &Client, create: Ask) {
    let created = async {
        loop {
            let answer = client.send(create.clone()).await;
            if answer.status != 503 {
                return answer;
            }
        }
    };
    ok(tokio::time::timeout(std::time::Duration::from_secs(60), created).await.expect("the format is raised"));
}

async fn versions(client: &Client) {
    let first = version(&ok(client.send(ask("PUT", "/k").body("one")).await));
    let second = version(&ok(client.send(ask("PUT", "/k").body("two")).await));
    let read = ok(client.send(ask("GET", &format!("/k?versionId={first}"))).await);
    assert_eq!((read.text().as_str(), version(&read)), ("one", first.clone()));
    let marker = ok(client.send(ask("DELETE", "/k")).await);
    assert_eq!((marker.status, marker.header("x-amz-delete-marker")), (204, Some("true")));
    let behind = client.send(ask("GET", "/k")).await;
    expect(&behind, 404, "NoSuchKey");
    assert_eq!((behind.header("x-amz-delete-marker"), version(&behind)), (Some("true"), version(&marker)));
    let named = client.send(ask("GET", &format!("/k?versionId={}", version(&marker)))).await;
    expect(&named, 405, "MethodNotAllowed");
    assert_eq!((named.header("x-amz-delete-marker"), named.header("allow")), (Some("true"), Some("DELETE")));
    expect(&client.send(ask("GET", &format!("/k?versionId={}", "0".repeat(32)))).await, 404, "NoSuchVersion");
    expect(&client.send(ask("GET", "/k?versionId=null")).await, 404, "NoSuchVersion");

    let listed = ok(client.send(ask("GET", "?versions&max-keys=2")).await).text();
    let markers = listed.matches("<DeleteMarker>").count();
    let versions = listed.matches("<Version>").count();
    assert_eq!((markers, versions), (1, 1), "{listed}");
    assert!(
        listed.contains("<IsTruncated>true</IsTruncated>")
            && listed.contains(&format!("<NextVersionIdMarker>{second}"))
    );
    let rest = ask("GET", &format!("?versions&key-marker=k&version-id-marker={second}"));
    let listed = ok(client.send(rest).await).text();
    assert!(listed.contains(&first) && !listed.contains(&format!("<VersionId>{second}")), "{listed}");

    let copy = ask("PUT", "/copy").header("x-amz-copy-source", &format!("versions/k?versionId={first}"));
    assert_eq!(ok(client.send(copy).await).header("x-amz-copy-source-version-id"), Some(first.as_str()));
    assert_eq!(client.send(ask("GET", "/copy")).await.text(), "one");
    let undelete = ok(client.send(ask("DELETE", &format!("/k?versionId={}", version(&marker)))).await);
    assert_eq!((undelete.header("x-amz-delete-marker"), version(&undelete)), (Some("true"), version(&marker)));
    assert_eq!(client.send(ask("GET", "/k")).await.text(), "two");
    let wrong = ask("DELETE", "/k").header("x-amz-if-match-size", "9");
    expect(&client.send(wrong).await, 412, "PreconditionFailed");
}

async fn locks(client: &Client) {
    let put = |mode: &str, until: &str| {
        let put = ask("PUT", "/locked").body("kept").header("x-amz-object-lock-mode", mode);
        put.header("x-amz-object-lock-retain-until-date", until)
    };
    expect(&client.send(put("COMPLIANCE", "2020-01-01T00:00:00Z")).await, 400, "InvalidArgument");
    let stored = version(&ok(client.send(put("GOVERNANCE", UNTIL)).await));
    let head = ok(client.send(ask("HEAD", "/locked")).await);
    assert_eq!(head.header("x-amz-object-lock-mode"), Some("GOVERNANCE"));
    assert_eq!(head.header("x-amz-object-lock-retain-until-date"), Some(UNTIL));
    let target = format!("/locked?versionId={stored}");
    let refused = client.send(ask("DELETE", &target)).await;
    expect(&refused, 403, "AccessDenied");
    assert!(refused.text().contains("01 Jan 2035"), "{}", refused.text());
    let hold = |status: &str| {
        let body = document("LegalHold", &format!("<Status>{status}</Status>"));
        ask("PUT", &format!("/locked?legal-hold&versionId={stored}")).body(body)
    };
    ok(client.send(hold("ON")).await);
    let bypass = || ask("DELETE", &target).header("x-amz-bypass-governance-retention", "true");
    expect(&client.send(bypass()).await, 403, "AccessDenied");
    ok(client.send(hold("OFF")).await);
    let longer =
        document("Retention", "<Mode>GOVERNANCE</Mode><RetainUntilDate>2036-01-01T00:00:00Z</RetainUntilDate>");
    ok(client.send(ask("PUT", &format!("/locked?retention&versionId={stored}")).body(longer)).await);
    let shown = ok(client.send(ask("GET", "/locked?retention")).await).text();
    assert!(shown.contains("<RetainUntilDate>2036-01-01T00:00:00.000Z</RetainUntilDate>"), "{shown}");
    let none = document("Retention", "");
    expect(&client.send(ask("PUT", "/locked?retention").body(none)).await, 403, "AccessDenied");
    ok(client.send(bypass()).await);

    let suspend = document("VersioningConfiguration", "<Status>Suspended</Status>");
    expect(&client.send(ask("PUT", "?versioning").body(suspend)).await, 409, "InvalidBucketState");
    let rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>";
    let configuration =
        document("ObjectLockConfiguration", &format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}"));
    ok(client.send(ask("PUT", "?object-lock").body(configuration)).await);
    assert!(ok(client.send(ask("GET", "?object-lock")).await).text().contains(rule));
    expect(&client.send(Ask::new("GET", "/bucket?object-lock")).await, 404, "ObjectLockConfigurationNotFoundError");
    expect(&client.send(Ask::new("GET", "/bucket/kept?retention")).await, 400, "InvalidRequest");
}

async fn tags(client: &Client) {
    let tagging = |tags: &str| document("Tagging", &format!("<TagSet>{tags}</TagSet>"));
    let tag = |key: &str, value: &str| format!("<Tag><Key>{key}</Key><Value>{value}</Value></Tag>");
    let stored = version(&ok(client.send(ask("PUT", "/tagged").header("x-amz-tagging", "a=1&b=2").body("x")).await));
    let head = ok(client.send(ask("HEAD", "/tagged")).await);
    assert_eq!(head.header("x-amz-tagging-count"), Some("2"));
    ok(client.send(ask("PUT", "/tagged?tagging").body(tagging(&tag("c", "3")))).await);
    let read = ok(client.send(ask("GET", "/tagged?tagging")).await);
    assert!(read.text().contains(&format!("<TagSet>{}</TagSet>", tag("c", "3"))), "{}", read.text());
    assert_eq!(version(&read), stored);
    let eleven: String = (0..11).map(|n| tag(&n.to_string(), "")).collect();
    expect(&client.send(ask("PUT", "/tagged?tagging").body(tagging(&eleven))).await, 400, "BadRequest");
    assert_eq!(ok(client.send(ask("DELETE", "/tagged?tagging")).await).status, 204);
    assert!(ok(client.send(ask("GET", "/tagged?tagging")).await).text().contains("<TagSet></TagSet>"));

    expect(&client.send(ask("GET", "?tagging")).await, 404, "NoSuchTagSet");
    assert_eq!(ok(client.send(ask("PUT", "?tagging").body(tagging(&tag("team", "a")))).await).status, 204);
    assert!(ok(client.send(ask("GET", "?tagging")).await).text().contains(&tag("team", "a")));
    let control =
        |method| Ask::new(method, "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Aversions").header("x-amz-account-id", "1");
    let added = document("TagResourceRequest", &format!("<Tags>{}</Tags>", tag("env", "b")));
    ok(client.send(control("POST").body(added)).await);
    let both = ok(client.send(control("GET")).await).text();
    assert!(both.contains(&tag("team", "a")) && both.contains(&tag("env", "b")), "{both}");
}

async fn lifecycle(client: &Client) {
    expect(&client.send(ask("GET", "?lifecycle")).await, 404, "NoSuchLifecycleConfiguration");
    let rule = "<Rule><ID>old</ID><Filter><Prefix>logs/</Prefix></Filter><Status>Enabled</Status><Expiration><Days>3</Days></Expiration></Rule>";
    let rules = |rules: &str| ask("PUT", "?lifecycle").body(document("LifecycleConfiguration", rules));
    let moved = rule.replace("Expiration", "Transition");
    expect(&client.send(rules(&moved)).await, 400, "MalformedXML");
    expect(&client.send(rules(&[rule, rule].concat())).await, 400, "InvalidArgument");
    ok(client.send(rules(rule)).await);
    let shown = ok(client.send(ask("GET", "?lifecycle")).await);
    assert!(shown.text().contains(rule), "{}", shown.text());
    let minimum = shown.header("x-amz-transition-default-minimum-object-size");
    assert_eq!(minimum, Some("all_storage_classes_128K"));
    for answer in [client.send(ask("PUT", "/logs/a").body("x")).await, client.send(ask("HEAD", "/logs/a")).await] {
        let expiration = answer.header("x-amz-expiration").expect("a rule selects it");
        assert!(expiration.ends_with("00:00:00 GMT\", rule-id=\"old\""), "{expiration}");
    }
    assert_eq!(ok(client.send(ask("HEAD", "/k")).await).header("x-amz-expiration"), None);
    assert_eq!(ok(client.send(ask("DELETE", "?lifecycle")).await).status, 204);
    expect(&client.send(ask("GET", "?lifecycle")).await, 404, "NoSuchLifecycleConfiguration");
}
