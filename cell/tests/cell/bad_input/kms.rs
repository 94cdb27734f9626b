//! Tests for the KMS API: its responses, its errors, and the permissions needed to manage a key. [`super::kms_usage`]
//! tests how S3 uses the keys.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::{
    client::{Client, TestRequest, TestResponse},
    cluster::Cluster,
    identities::{call_iam, create_user_client},
    kms_usage,
};
use bulkhead_model::headers;
use serde_json::{Value, json};

pub(super) const ACCOUNT: &str = "100000000000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn named_key_management_and_use_follow_policies() {
    let cluster = Cluster::start().await;
    let root = cluster.client(0);

    check_key_lifecycle(&root).await;
    check_aliases(&root).await;
    check_rotation_and_tags(&root).await;
    check_aws_managed_key_is_read_only(&root).await;
    check_malformed_requests(&root).await;
    check_unsupported_operations(&root).await;
    check_retries_are_idempotent(&root).await;
    check_key_policy_is_enforced(&root).await;
    check_policy_lockout_safety_check(&root).await;
    kms_usage::run_all(&cluster, &root).await;
}

fn kms_request(action: &str, body: impl Into<Vec<u8>>) -> TestRequest {
    TestRequest::new("POST", "/").header("x-amz-target", &format!("TrentService.{action}")).body(body)
}

async fn send_to_kms(client: &Client, request: TestRequest) -> TestResponse {
    Client { signing_service: "kms", ..client.clone() }.send(request).await
}

pub(super) async fn call_kms(client: &Client, action: &str, parameters: Value) -> TestResponse {
    send_to_kms(client, kms_request(action, parameters.to_string())).await
}

#[track_caller]
fn json_body(response: &TestResponse) -> Value {
    assert_eq!(response.header("content-type"), Some("application/x-amz-json-1.1"), "{response:?}");
    assert_eq!(response.header("x-amzn-requestid"), response.header("x-amz-request-id"));
    serde_json::from_slice(&response.body).expect("JSON")
}

#[track_caller]
pub(super) fn expect_ok_json(response: TestResponse) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    json_body(&response)
}

/// Checks that the error's type is `error_name` followed by `Exception`, and that its message contains `message_part`.
#[track_caller]
fn assert_kms_error(response: TestResponse, error_name: &str, message_part: &str) {
    let error = json_body(&response);
    assert_eq!(error["__type"], format!("{error_name}Exception"), "{error}");
    assert!([400, 403].contains(&response.status), "{} {error}", response.status);
    assert!(
        error["message"].as_str().is_some_and(|message| message.contains(message_part)),
        "{error} lacks {message_part}"
    );
}

/// Creates a key, and returns its ARN.
pub(super) async fn create_key(client: &Client, parameters: Value) -> String {
    expect_ok_json(call_kms(client, "CreateKey", parameters).await)["KeyMetadata"]["Arn"]
        .as_str()
        .expect("a key has an ARN")
        .to_owned()
}

async fn describe_key(client: &Client, key: &str) -> Value {
    expect_ok_json(call_kms(client, "DescribeKey", json!({ "KeyId": key })).await)["KeyMetadata"].clone()
}

pub(super) fn policy_document(statements: Value) -> String {
    json!({ "Version": "2012-10-17", "Statement": statements }).to_string()
}

pub(super) fn allow_statement(principal: &str, actions: &str) -> Value {
    json!({ "Effect": "Allow", "Principal": { "AWS": principal }, "Action": actions, "Resource": "*" })
}

/// Creates a user whose policy has these statements and is in effect from the user's first request.
pub(super) async fn create_user(root: &Client, name: &str, statements: Value) -> Client {
    super::identities::expect_ok(call_iam(root, "CreateUser", &[("UserName", name)]).await);
    let inline_policy_parameters =
        [("UserName", name), ("PolicyName", "own"), ("PolicyDocument", &policy_document(statements))];
    super::identities::expect_ok(call_iam(root, "PutUserPolicy", &inline_policy_parameters).await);
    create_user_client(root, name).await
}

async fn check_key_lifecycle(root: &Client) {
    let arn =
        create_key(root, json!({ "Description": "old", "KeySpec": "SYMMETRIC_DEFAULT", "MultiRegion": false })).await;
    let id = arn.strip_prefix(&format!("arn:aws:kms:eu-test-1:{ACCOUNT}:key/")).expect("the cell's region");
    let key_parameters = json!({ "KeyId": id });
    expect_ok_json(call_kms(root, "UpdateKeyDescription", json!({ "KeyId": arn, "Description": "new" })).await);

    let metadata = describe_key(root, id).await;
    assert_eq!(
        [&metadata["Description"], &metadata["KeyState"], &metadata["KeyManager"]],
        ["new", "Enabled", "CUSTOMER"]
    );

    let listing = expect_ok_json(call_kms(root, "ListKeys", json!({})).await);
    assert!(listing["Keys"].as_array().expect("a list").contains(&json!({ "KeyId": id, "KeyArn": arn })), "{listing}");
    assert_eq!(
        expect_ok_json(call_kms(root, "ListKeyPolicies", key_parameters.clone()).await)["PolicyNames"],
        json!(["default"])
    );
    assert_kms_error(
        call_kms(root, "CancelKeyDeletion", key_parameters.clone()).await,
        "KMSInvalidState",
        "not pending",
    );

    for days in [6, 31, -1] {
        let invalid_waiting_period = json!({ "KeyId": id, "PendingWindowInDays": days });
        assert_kms_error(
            call_kms(root, "ScheduleKeyDeletion", invalid_waiting_period).await,
            "Validation",
            "between 7 and 30",
        );
    }

    let schedule_response =
        expect_ok_json(call_kms(root, "ScheduleKeyDeletion", json!({ "KeyId": id, "PendingWindowInDays": 7 })).await);
    let seconds = |date: &Value| date.as_u64().expect("seconds");
    assert_eq!((seconds(&schedule_response["DeletionDate"]) - seconds(&metadata["CreationDate"])) / 86_400, 7);
    assert_eq!(describe_key(root, id).await["DeletionDate"], schedule_response["DeletionDate"]);
    for action in ["EnableKey", "DisableKey", "ScheduleKeyDeletion", "EnableKeyRotation", "RotateKeyOnDemand"] {
        assert_kms_error(call_kms(root, action, key_parameters.clone()).await, "KMSInvalidState", "pending deletion");
    }

    let alias_parameters = json!({ "AliasName": "alias/late", "TargetKeyId": id });
    assert_kms_error(call_kms(root, "CreateAlias", alias_parameters).await, "KMSInvalidState", "pending deletion");

    expect_ok_json(call_kms(root, "CancelKeyDeletion", key_parameters.clone()).await);
    assert_eq!(describe_key(root, id).await["KeyState"], "Disabled");
    assert_kms_error(call_kms(root, "RotateKeyOnDemand", key_parameters.clone()).await, "Disabled", id);
    expect_ok_json(call_kms(root, "EnableKey", key_parameters).await);
    assert_eq!(describe_key(root, id).await, metadata);
}

async fn check_aliases(root: &Client) {
    let first_key = create_key(root, json!({})).await;
    let second_key = create_key(root, json!({})).await;
    let alias_parameters = |name: &str, key: &str| json!({ "AliasName": name, "TargetKeyId": key });
    expect_ok_json(call_kms(root, "CreateAlias", alias_parameters("alias/a", &first_key)).await);
    assert_kms_error(
        call_kms(root, "CreateAlias", alias_parameters("alias/a", &second_key)).await,
        "AlreadyExists",
        "alias/a",
    );
    assert_eq!(describe_key(root, "alias/a").await["Arn"], first_key);
    assert_kms_error(call_kms(root, "DisableKey", json!({ "KeyId": "alias/a" })).await, "NotFound", "not an alias");
    expect_ok_json(call_kms(root, "UpdateAlias", alias_parameters("alias/a", &second_key)).await);
    assert_eq!(describe_key(root, &format!("arn:aws:kms:eu-test-1:{ACCOUNT}:alias/a")).await["Arn"], second_key);
    for (key, expected) in [(&first_key, 0), (&second_key, 1)] {
        let listing = expect_ok_json(call_kms(root, "ListAliases", json!({ "KeyId": key })).await);
        assert_eq!(listing["Aliases"].as_array().map(Vec::len), Some(expected), "{listing}");
    }

    for name in ["a", "alias/", "alias/aws/mine", "alias/a b", &format!("alias/{}", "a".repeat(251))] {
        assert_kms_error(
            call_kms(root, "CreateAlias", alias_parameters(name, &first_key)).await,
            "InvalidAliasName",
            "must begin with alias/",
        );
    }

    expect_ok_json(call_kms(root, "DeleteAlias", json!({ "AliasName": "alias/a" })).await);
    assert_kms_error(call_kms(root, "DeleteAlias", json!({ "AliasName": "alias/a" })).await, "NotFound", "alias/a");
    assert_kms_error(
        call_kms(root, "UpdateAlias", alias_parameters("alias/a", &first_key)).await,
        "NotFound",
        "alias/a",
    );
    for n in 0..50 {
        expect_ok_json(call_kms(root, "CreateAlias", alias_parameters(&format!("alias/many/{n}"), &first_key)).await);
    }
    assert_kms_error(
        call_kms(root, "CreateAlias", alias_parameters("alias/more", &first_key)).await,
        "LimitExceeded",
        "50",
    );
}

async fn check_rotation_and_tags(root: &Client) {
    let tag = |key: &str, value: &str| json!({ "TagKey": key, "TagValue": value });
    let arn = create_key(root, json!({ "Tags": [tag("a", "1"), tag("b", "2")] })).await;
    let key_parameters = json!({ "KeyId": arn });
    expect_ok_json(call_kms(root, "TagResource", json!({ "KeyId": arn, "Tags": [tag("c", ""), tag("a", "3")] })).await);
    expect_ok_json(call_kms(root, "UntagResource", json!({ "KeyId": arn, "TagKeys": ["b", "unknown"] })).await);
    assert_eq!(
        expect_ok_json(call_kms(root, "ListResourceTags", key_parameters.clone()).await)["Tags"],
        json!([tag("a", "3"), tag("c", "")])
    );

    let many_tags: Vec<_> = (0..49).map(|n| tag(&n.to_string(), "")).collect();
    for (tags, error_name, message_part) in [
        (json!([tag("aws:a", "")]), "Tag", "aws:a"),
        (json!([tag("d", "1"), tag("d", "2")]), "Tag", "unique"),
        (json!([tag("", "")]), "Validation", "1 to 128"),
        (json!(many_tags), "LimitExceeded", "50"),
    ] {
        assert_kms_error(
            call_kms(root, "TagResource", json!({ "KeyId": arn, "Tags": tags })).await,
            error_name,
            message_part,
        );
    }

    let rotation_status = async || expect_ok_json(call_kms(root, "GetKeyRotationStatus", key_parameters.clone()).await);
    assert_eq!(rotation_status().await, json!({ "KeyId": arn, "KeyRotationEnabled": false }));
    expect_ok_json(call_kms(root, "EnableKeyRotation", key_parameters.clone()).await);
    assert_eq!(rotation_status().await["RotationPeriodInDays"], 365);

    let rotation_period = |days: u32| json!({ "KeyId": arn, "RotationPeriodInDays": days });
    assert_kms_error(
        call_kms(root, "EnableKeyRotation", rotation_period(89)).await,
        "Validation",
        "between 90 and 2560",
    );
    expect_ok_json(call_kms(root, "EnableKeyRotation", rotation_period(90)).await);
    assert_eq!(rotation_status().await["RotationPeriodInDays"], 90);
    expect_ok_json(call_kms(root, "DisableKeyRotation", key_parameters.clone()).await);
    assert_eq!(rotation_status().await["KeyRotationEnabled"], false);
}

async fn check_aws_managed_key_is_read_only(root: &Client) {
    let managed_key = describe_key(root, "alias/aws/s3").await;
    assert_eq!(managed_key["KeyManager"], "AWS");
    let id = &managed_key["KeyId"];
    let key_parameters = json!({ "KeyId": managed_key["Arn"] });
    assert_eq!(
        expect_ok_json(call_kms(root, "ListAliases", key_parameters.clone()).await)["Aliases"][0]["AliasName"],
        "alias/aws/s3"
    );
    assert!(expect_ok_json(call_kms(root, "GetKeyPolicy", key_parameters.clone()).await)["Policy"].is_string());

    for (action, parameters) in [
        ("DisableKey", key_parameters.clone()),
        ("ScheduleKeyDeletion", key_parameters),
        ("PutKeyPolicy", json!({ "KeyId": id, "Policy": policy_document(allow_statement(ACCOUNT, "kms:*")) })),
        ("CreateAlias", json!({ "AliasName": "alias/managed", "TargetKeyId": id })),
    ] {
        assert_kms_error(call_kms(root, action, parameters).await, "AccessDenied", "cannot be changed");
    }
}

async fn check_malformed_requests(root: &Client) {
    let unknown_key_id = "abababab-abab-abab-abab-abababababab";
    for (action, body, error_name, message_part) in [
        ("ListKeys", "{".to_owned(), "Serialization", "JSON"),
        ("ListKeys", "[]".into(), "Serialization", "JSON"),
        ("ListKeys", r#"{"Limit":"ten"}"#.into(), "Serialization", "ten"),
        ("ListKeys", r#"{"Limit":1,"Limit":2}"#.into(), "Serialization", "Limit"),
        ("ListKeys", r#"{"Limit":0}"#.into(), "Validation", "between 1 and 1000"),
        ("ListKeys", r#"{"Marker":"?"}"#.into(), "InvalidMarker", "Marker"),
        ("DescribeKey", "{}".into(), "Validation", "KeyId"),
        ("DescribeKey", json!({ "KeyId": unknown_key_id }).to_string(), "NotFound", unknown_key_id),
        ("DescribeKey", json!({ "KeyId": "a" }).to_string(), "NotFound", "Invalid keyId"),
        ("CreateKey", json!({ "Description": "d".repeat(8_193) }).to_string(), "Validation", "8192"),
        ("CreateKey", json!({ "Policy": "{}" }).to_string(), "MalformedPolicyDocument", "Statement"),
        ("CreateKey", json!({ "Policy": " ".repeat(32_769) }).to_string(), "LimitExceeded", "32768"),
        ("CreateKey", " ".repeat(70_000), "Validation", "request is too large"),
    ] {
        assert_kms_error(send_to_kms(root, kms_request(action, body)).await, error_name, message_part);
    }

    let list = || kms_request("ListKeys", "{}");
    assert_kms_error(
        send_to_kms(&Client { secret: "wrong".into(), ..root.clone() }, list()).await,
        "InvalidSignature",
        "signature",
    );

    let client_with_unknown_key = Client { access_key: "AKIAAAAAAAAAAAAAAAAA".into(), ..root.clone() };
    assert_kms_error(send_to_kms(&client_with_unknown_key, list()).await, "UnrecognizedClient", "");
    for service in ["s3", "iam"] {
        assert_kms_error(
            Client { signing_service: service, ..root.clone() }.send(list()).await,
            "IncompleteSignature",
            service,
        );
    }

    assert_eq!(
        send_to_kms(root, TestRequest::new("GET", "/")).await.status_and_code(),
        (400, "AuthorizationHeaderMalformed".into())
    );
    let unsigned = "POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\nx-amz-target: \
        TrentService.CreateKey\r\ncontent-length: 0\r\n\r\n";
    assert_kms_error(root.send_raw(unsigned.as_bytes()).await, "AccessDenied", "");
}

async fn check_unsupported_operations(root: &Client) {
    for (action, parameters, error_name, message_part) in [
        ("Encrypt", json!({}), "UnsupportedOperation", "Encrypt is not implemented"),
        ("Encipher", json!({}), "UnknownOperation", "Encipher"),
        ("CreateKey", json!({ "KeySpec": "RSA_2048" }), "UnsupportedOperation", "KeySpec RSA_2048"),
        ("CreateKey", json!({ "KeyUsage": "SIGN_VERIFY" }), "UnsupportedOperation", "KeyUsage"),
        ("CreateKey", json!({ "Origin": "EXTERNAL" }), "UnsupportedOperation", "Origin"),
        ("CreateKey", json!({ "MultiRegion": true }), "UnsupportedOperation", "MultiRegion"),
        ("CreateKey", json!({ "CustomKeyStoreId": "a" }), "Validation", "CustomKeyStoreId"),
        ("ListKeys", json!({ "KeyId": "a" }), "Validation", "KeyId"),
    ] {
        assert_kms_error(call_kms(root, action, parameters).await, error_name, message_part);
    }
}

/// A retry with the same request id returns the same result. A router sends such a retry if the response was lost.
async fn check_retries_are_idempotent(root: &Client) {
    let mut request_id = 0_u128;
    let mut send_twice = async |action: &str, parameters: Value| {
        request_id += 1;
        let request =
            kms_request(action, parameters.to_string()).header(headers::REQUEST_ID, &format!("{request_id:032X}"));
        let first_response = expect_ok_json(send_to_kms(root, request.clone()).await);
        assert_eq!(expect_ok_json(send_to_kms(root, request).await), first_response, "{action}");
        first_response
    };

    let id = send_twice("CreateKey", json!({})).await["KeyMetadata"]["KeyId"].clone();
    let key_parameters = json!({ "KeyId": id });
    for _ in 0..25 {
        send_twice("RotateKeyOnDemand", key_parameters.clone()).await;
    }

    assert_kms_error(call_kms(root, "RotateKeyOnDemand", key_parameters.clone()).await, "LimitExceeded", "25");
    send_twice("CreateAlias", json!({ "AliasName": "alias/twice", "TargetKeyId": id })).await;
    send_twice("DeleteAlias", json!({ "AliasName": "alias/twice" })).await;
    send_twice("ScheduleKeyDeletion", key_parameters.clone()).await;
    send_twice("CancelKeyDeletion", key_parameters).await;
}

async fn check_key_policy_is_enforced(root: &Client) {
    let permitted_key = create_key(root, json!({})).await;
    let other_key = create_key(root, json!({})).await;
    let alias_arn = format!("arn:aws:kms:eu-test-1:{ACCOUNT}:alias/ann");
    let ann = create_user(
        root,
        "ann",
        json!({ "Effect": "Allow", "Action": "kms:*", "Resource": [permitted_key, alias_arn] }),
    )
    .await;
    let key_parameters = |arn: &str| json!({ "KeyId": arn });
    expect_ok_json(call_kms(&ann, "DisableKey", key_parameters(&permitted_key)).await);

    assert_kms_error(
        call_kms(&ann, "DisableKey", key_parameters(&other_key)).await,
        "AccessDenied",
        "no identity-based policy allows the kms:DisableKey",
    );

    for action in ["CreateKey", "ListKeys", "ListAliases"] {
        assert_kms_error(call_kms(&ann, action, json!({})).await, "AccessDenied", action);
    }

    let alias_parameters = |name: &str, key: &str| json!({ "AliasName": name, "TargetKeyId": key });
    assert_kms_error(
        call_kms(&ann, "CreateAlias", alias_parameters("alias/bob", &permitted_key)).await,
        "AccessDenied",
        "alias/bob",
    );

    assert_kms_error(
        call_kms(&ann, "CreateAlias", alias_parameters("alias/ann", &other_key)).await,
        "AccessDenied",
        &other_key,
    );

    expect_ok_json(call_kms(root, "CreateAlias", alias_parameters("alias/ann", &other_key)).await);
    assert_kms_error(
        call_kms(&ann, "UpdateAlias", alias_parameters("alias/ann", &permitted_key)).await,
        "AccessDenied",
        &other_key,
    );

    assert_kms_error(
        call_kms(&ann, "DeleteAlias", json!({ "AliasName": "alias/ann" })).await,
        "AccessDenied",
        &other_key,
    );

    // A key policy that lists only the user `ann` gives no access to the root user, or to a later user with the same
    // name.
    let ann_policy = policy_document(allow_statement(&format!("arn:aws:iam::{ACCOUNT}:user/ann"), "kms:*"));
    expect_ok_json(
        call_kms(root, "PutKeyPolicy", json!({ "KeyId": other_key, "PolicyName": "default", "Policy": ann_policy }))
            .await,
    );
    assert_eq!(expect_ok_json(call_kms(root, "GetKeyPolicy", key_parameters(&other_key)).await)["Policy"], ann_policy);
    describe_key(&ann, &other_key).await;
    assert_kms_error(
        call_kms(root, "DescribeKey", key_parameters(&other_key)).await,
        "AccessDenied",
        "no resource-based policy",
    );
    super::identities::expect_ok(call_iam(root, "UpdateUser", &[("UserName", "ann"), ("NewUserName", "anna")]).await);

    let new_ann = create_user(root, "ann", json!({ "Effect": "Allow", "Action": "*", "Resource": "*" })).await;
    assert_kms_error(
        call_kms(&new_ann, "DescribeKey", key_parameters(&other_key)).await,
        "AccessDenied",
        "no resource-based policy",
    );
    assert_eq!(
        expect_ok_json(call_kms(root, "GetKeyPolicy", key_parameters(&other_key)).await)["Policy"],
        ann_policy.replace("/ann", "/anna")
    );
}

async fn check_policy_lockout_safety_check(root: &Client) {
    let carl = create_user(
        root,
        "carl",
        json!({ "Effect": "Allow", "Action": ["kms:CreateKey", "kms:Put*"], "Resource": "*" }),
    )
    .await;

    let tag_parameters = json!({ "Tags": [{ "TagKey": "a", "TagValue": "" }] });
    assert_kms_error(call_kms(&carl, "CreateKey", tag_parameters).await, "AccessDenied", "kms:TagResource");
    let deny_all = policy_document(json!({ "Effect": "Deny", "Principal": "*", "Action": "kms:*", "Resource": "*" }));
    assert_kms_error(
        call_kms(&carl, "CreateKey", json!({ "Policy": deny_all })).await,
        "MalformedPolicyDocument",
        "in the future",
    );

    let arn = create_key(&carl, json!({})).await;
    let put_policy_parameters = |policy: &str, bypass: bool| json!({ "KeyId": arn, "Policy": policy, "BypassPolicyLockoutSafetyCheck": bypass });
    assert_kms_error(
        call_kms(&carl, "PutKeyPolicy", put_policy_parameters(&deny_all, false)).await,
        "MalformedPolicyDocument",
        "in the future",
    );

    let lockout_request = kms_request("PutKeyPolicy", put_policy_parameters(&deny_all, true).to_string())
        .header(headers::REQUEST_ID, &"F".repeat(32));
    for _ in 0..2 {
        expect_ok_json(send_to_kms(&carl, lockout_request.clone()).await);
    }

    let allow_account = policy_document(allow_statement(ACCOUNT, "kms:*"));
    assert_kms_error(
        call_kms(&carl, "PutKeyPolicy", put_policy_parameters(&allow_account, false)).await,
        "AccessDenied",
        "explicit deny",
    );
    assert_kms_error(call_kms(root, "DisableKey", json!({ "KeyId": arn })).await, "AccessDenied", "explicit deny");
    expect_ok_json(call_kms(root, "PutKeyPolicy", put_policy_parameters(&allow_account, false)).await);
    expect_ok_json(call_kms(root, "DisableKey", json!({ "KeyId": arn })).await);
}
