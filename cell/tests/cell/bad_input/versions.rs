//! Tests for versions, locks, tags and lifecycle rules over HTTP: the headers, documents and S3 errors of each call.

use super::{
    assert_error,
    client::{Client, TestRequest, TestResponse},
    expect_ok,
};

const RETAIN_UNTIL: &str = "2035-01-01T00:00:00.000Z";

fn bucket_request(method: &'static str, target: &str) -> TestRequest {
    TestRequest::new(method, &format!("/versions{target}"))
}

fn xml_document(root: &str, inner: &str) -> String {
    format!("<{root} xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{inner}</{root}>")
}

fn version_id_of(response: &TestResponse) -> String {
    response.header("x-amz-version-id").expect("a version id").to_owned()
}

pub async fn run_all(client: &Client) {
    let create_request = bucket_request("PUT", "").header("x-amz-bucket-object-lock-enabled", "true");
    expect_ok(client.send(create_request).await);
    let status = expect_ok(client.send(bucket_request("GET", "?versioning")).await).text();
    assert!(status.contains("<Status>Enabled</Status>"), "{status}");
    check_versions(client).await;
    check_locks(client).await;
    check_tags(client).await;
    check_lifecycle(client).await;
}

async fn check_versions(client: &Client) {
    let first_version = version_id_of(&expect_ok(client.send(bucket_request("PUT", "/k").body("one")).await));
    let second_version = version_id_of(&expect_ok(client.send(bucket_request("PUT", "/k").body("two")).await));
    let get_response = expect_ok(client.send(bucket_request("GET", &format!("/k?versionId={first_version}"))).await);
    assert_eq!((get_response.text().as_str(), version_id_of(&get_response)), ("one", first_version.clone()));

    let delete_response = expect_ok(client.send(bucket_request("DELETE", "/k")).await);
    assert_eq!((delete_response.status, delete_response.header("x-amz-delete-marker")), (204, Some("true")));
    let deleted_key_response = client.send(bucket_request("GET", "/k")).await;
    assert_error(&deleted_key_response, 404, "NoSuchKey");
    assert_eq!(
        (deleted_key_response.header("x-amz-delete-marker"), version_id_of(&deleted_key_response)),
        (Some("true"), version_id_of(&delete_response))
    );

    let marker_response =
        client.send(bucket_request("GET", &format!("/k?versionId={}", version_id_of(&delete_response)))).await;
    assert_error(&marker_response, 405, "MethodNotAllowed");
    assert_eq!(
        (marker_response.header("x-amz-delete-marker"), marker_response.header("allow")),
        (Some("true"), Some("DELETE"))
    );

    assert_error(
        &client.send(bucket_request("GET", &format!("/k?versionId={}", "0".repeat(32)))).await,
        404,
        "NoSuchVersion",
    );

    assert_error(&client.send(bucket_request("GET", "/k?versionId=null")).await, 404, "NoSuchVersion");

    let listing = expect_ok(client.send(bucket_request("GET", "?versions&max-keys=2")).await).text();
    let markers = listing.matches("<DeleteMarker>").count();
    let versions = listing.matches("<Version>").count();
    assert_eq!((markers, versions), (1, 1), "{listing}");
    assert!(
        listing.contains("<IsTruncated>true</IsTruncated>")
            && listing.contains(&format!("<NextVersionIdMarker>{second_version}"))
    );

    let next_page = bucket_request("GET", &format!("?versions&key-marker=k&version-id-marker={second_version}"));
    let listing = expect_ok(client.send(next_page).await).text();
    assert!(
        listing.contains(&first_version) && !listing.contains(&format!("<VersionId>{second_version}")),
        "{listing}"
    );

    let copy =
        bucket_request("PUT", "/copy").header("x-amz-copy-source", &format!("versions/k?versionId={first_version}"));
    assert_eq!(expect_ok(client.send(copy).await).header("x-amz-copy-source-version-id"), Some(first_version.as_str()));
    assert_eq!(client.send(bucket_request("GET", "/copy")).await.text(), "one");

    let remove_marker_response = expect_ok(
        client.send(bucket_request("DELETE", &format!("/k?versionId={}", version_id_of(&delete_response)))).await,
    );
    assert_eq!(
        (remove_marker_response.header("x-amz-delete-marker"), version_id_of(&remove_marker_response)),
        (Some("true"), version_id_of(&delete_response))
    );

    assert_eq!(client.send(bucket_request("GET", "/k")).await.text(), "two");
    let delete_with_wrong_size = bucket_request("DELETE", "/k").header("x-amz-if-match-size", "9");
    assert_error(&client.send(delete_with_wrong_size).await, 412, "PreconditionFailed");
}

async fn check_locks(client: &Client) {
    let put = |mode: &str, until: &str| {
        let put = bucket_request("PUT", "/locked").body("kept").header("x-amz-object-lock-mode", mode);
        put.header("x-amz-object-lock-retain-until-date", until)
    };

    assert_error(&client.send(put("COMPLIANCE", "2020-01-01T00:00:00Z")).await, 400, "InvalidArgument");
    let version_id = version_id_of(&expect_ok(client.send(put("GOVERNANCE", RETAIN_UNTIL)).await));
    let head_response = expect_ok(client.send(bucket_request("HEAD", "/locked")).await);
    assert_eq!(head_response.header("x-amz-object-lock-mode"), Some("GOVERNANCE"));
    assert_eq!(head_response.header("x-amz-object-lock-retain-until-date"), Some(RETAIN_UNTIL));

    let target = format!("/locked?versionId={version_id}");
    let rejected_response = client.send(bucket_request("DELETE", &target)).await;
    assert_error(&rejected_response, 403, "AccessDenied");
    assert!(rejected_response.text().contains("01 Jan 2035"), "{}", rejected_response.text());

    let put_legal_hold = |status: &str| {
        let body = xml_document("LegalHold", &format!("<Status>{status}</Status>"));
        bucket_request("PUT", &format!("/locked?legal-hold&versionId={version_id}")).body(body)
    };

    expect_ok(client.send(put_legal_hold("ON")).await);
    let delete_with_bypass = || bucket_request("DELETE", &target).header("x-amz-bypass-governance-retention", "true");
    assert_error(&client.send(delete_with_bypass()).await, 403, "AccessDenied");
    expect_ok(client.send(put_legal_hold("OFF")).await);

    let longer_retention =
        xml_document("Retention", "<Mode>GOVERNANCE</Mode><RetainUntilDate>2036-01-01T00:00:00Z</RetainUntilDate>");
    expect_ok(
        client
            .send(bucket_request("PUT", &format!("/locked?retention&versionId={version_id}")).body(longer_retention))
            .await,
    );

    let response = expect_ok(client.send(bucket_request("GET", "/locked?retention")).await).text();
    assert!(response.contains("<RetainUntilDate>2036-01-01T00:00:00.000Z</RetainUntilDate>"), "{response}");
    let empty_retention = xml_document("Retention", "");
    assert_error(
        &client.send(bucket_request("PUT", "/locked?retention").body(empty_retention)).await,
        403,
        "AccessDenied",
    );

    expect_ok(client.send(delete_with_bypass()).await);

    let suspend = xml_document("VersioningConfiguration", "<Status>Suspended</Status>");
    assert_error(&client.send(bucket_request("PUT", "?versioning").body(suspend)).await, 409, "InvalidBucketState");
    let rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>";
    let configuration =
        xml_document("ObjectLockConfiguration", &format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}"));
    expect_ok(client.send(bucket_request("PUT", "?object-lock").body(configuration)).await);
    assert!(expect_ok(client.send(bucket_request("GET", "?object-lock")).await).text().contains(rule));

    assert_error(
        &client.send(TestRequest::new("GET", "/bucket?object-lock")).await,
        404,
        "ObjectLockConfigurationNotFoundError",
    );

    assert_error(&client.send(TestRequest::new("GET", "/bucket/kept?retention")).await, 400, "InvalidRequest");
}

async fn check_tags(client: &Client) {
    let tagging = |tags: &str| xml_document("Tagging", &format!("<TagSet>{tags}</TagSet>"));
    let tag = |key: &str, value: &str| format!("<Tag><Key>{key}</Key><Value>{value}</Value></Tag>");
    let version_id = version_id_of(&expect_ok(
        client.send(bucket_request("PUT", "/tagged").header("x-amz-tagging", "a=1&b=2").body("x")).await,
    ));
    let head_response = expect_ok(client.send(bucket_request("HEAD", "/tagged")).await);
    assert_eq!(head_response.header("x-amz-tagging-count"), Some("2"));
    expect_ok(client.send(bucket_request("PUT", "/tagged?tagging").body(tagging(&tag("c", "3")))).await);

    let get_response = expect_ok(client.send(bucket_request("GET", "/tagged?tagging")).await);
    assert!(get_response.text().contains(&format!("<TagSet>{}</TagSet>", tag("c", "3"))), "{}", get_response.text());
    assert_eq!(version_id_of(&get_response), version_id);

    let too_many_tags: String = (0..11).map(|n| tag(&n.to_string(), "")).collect();
    assert_error(
        &client.send(bucket_request("PUT", "/tagged?tagging").body(tagging(&too_many_tags))).await,
        400,
        "BadRequest",
    );

    assert_eq!(expect_ok(client.send(bucket_request("DELETE", "/tagged?tagging")).await).status, 204);
    assert!(
        expect_ok(client.send(bucket_request("GET", "/tagged?tagging")).await).text().contains("<TagSet></TagSet>")
    );

    assert_error(&client.send(bucket_request("GET", "?tagging")).await, 404, "NoSuchTagSet");
    assert_eq!(
        expect_ok(client.send(bucket_request("PUT", "?tagging").body(tagging(&tag("team", "a")))).await).status,
        204
    );
    assert!(expect_ok(client.send(bucket_request("GET", "?tagging")).await).text().contains(&tag("team", "a")));

    let s3_control_request = |method| {
        TestRequest::new(method, "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Aversions").header("x-amz-account-id", "1")
    };
    let tag_request_body = xml_document("TagResourceRequest", &format!("<Tags>{}</Tags>", tag("env", "b")));
    expect_ok(client.send(s3_control_request("POST").body(tag_request_body)).await);

    let tag_list = expect_ok(client.send(s3_control_request("GET")).await).text();
    assert!(tag_list.contains(&tag("team", "a")) && tag_list.contains(&tag("env", "b")), "{tag_list}");
}

async fn check_lifecycle(client: &Client) {
    assert_error(&client.send(bucket_request("GET", "?lifecycle")).await, 404, "NoSuchLifecycleConfiguration");
    let rule = "<Rule><ID>old</ID><Filter><Prefix>logs/</Prefix></Filter><Status>Enabled</Status><Expiration><Days>3</Days></Expiration></Rule>";
    let put_rules =
        |put_rules: &str| bucket_request("PUT", "?lifecycle").body(xml_document("LifecycleConfiguration", put_rules));
    let transition_rule = rule.replace("Expiration", "Transition");
    assert_error(&client.send(put_rules(&transition_rule)).await, 400, "MalformedXML");
    assert_error(&client.send(put_rules(&[rule, rule].concat())).await, 400, "InvalidArgument");
    expect_ok(client.send(put_rules(rule)).await);

    let response = expect_ok(client.send(bucket_request("GET", "?lifecycle")).await);
    assert!(response.text().contains(rule), "{}", response.text());
    let transition_min_size = response.header("x-amz-transition-default-minimum-object-size");
    assert_eq!(transition_min_size, Some("all_storage_classes_128K"));
    for response in [
        client.send(bucket_request("PUT", "/logs/a").body("x")).await,
        client.send(bucket_request("HEAD", "/logs/a")).await,
    ] {
        let expiration = response.header("x-amz-expiration").expect("a lifecycle rule matches the object");
        assert!(expiration.ends_with("00:00:00 GMT\", rule-id=\"old\""), "{expiration}");
    }

    assert_eq!(expect_ok(client.send(bucket_request("HEAD", "/k")).await).header("x-amz-expiration"), None);
    assert_eq!(expect_ok(client.send(bucket_request("DELETE", "?lifecycle")).await).status, 204);
    assert_error(&client.send(bucket_request("GET", "?lifecycle")).await, 404, "NoSuchLifecycleConfiguration");
}
