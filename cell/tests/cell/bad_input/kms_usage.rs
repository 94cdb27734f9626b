//! Tests for S3's use of KMS keys: the permissions required, and how the state of a key affects its objects.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::{
    client::{Client, TestRequest, TestResponse},
    cluster::Cluster,
    kms::{ACCOUNT, allow_statement, call_kms, create_key, create_user, expect_ok_json, policy_document},
};
use bulkhead_model::AccountId;
use serde_json::{Value, json};

pub async fn run_all(cluster: &Cluster, root: &Client) {
    assert_eq!(root.send(TestRequest::new("PUT", "/sealed")).await.status, 200);
    check_key_state_controls_object_access(root).await;
    check_users_need_key_permissions(root).await;
    check_encryption_context_and_service_conditions(root).await;
    check_cross_account_key_access(cluster, root).await;
}

fn put(name: &str, kms_key: &str) -> TestRequest {
    let request = TestRequest::new("PUT", &format!("/sealed/{name}")).header("x-amz-server-side-encryption", "aws:kms");
    request.header("x-amz-server-side-encryption-aws-kms-key-id", kms_key).body(name)
}

fn get(name: &str) -> TestRequest {
    TestRequest::new("GET", &format!("/sealed/{name}"))
}

async fn assert_put_succeeds(client: &Client, request: TestRequest) {
    let response = client.send(request).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

async fn assert_can_read(client: &Client, name: &str) {
    assert_eq!(client.send(get(name)).await.text(), name);
}

#[track_caller]
fn assert_rejected(response: TestResponse, code: &str, message_part: &str) {
    let message = response.element_text("Message").unwrap_or_default();
    let status = if code == "AccessDenied" { 403 } else { 400 };
    assert_eq!(response.status_and_code(), (status, code.to_owned()), "{message}");
    assert!(message.contains(message_part), "{message} lacks {message_part}");
}

fn allow_actions(actions: Value) -> Value {
    json!({ "Effect": "Allow", "Action": actions, "Resource": "*" })
}

async fn check_key_state_controls_object_access(root: &Client) {
    let arn = create_key(root, json!({})).await;
    let other_key_arn = create_key(root, json!({})).await;
    let key_parameters = json!({ "KeyId": arn });
    expect_ok_json(call_kms(root, "CreateAlias", json!({ "AliasName": "alias/sealed", "TargetKeyId": arn })).await);
    assert_put_succeeds(root, put("first", "alias/sealed")).await;
    expect_ok_json(call_kms(root, "RotateKeyOnDemand", key_parameters.clone()).await);
    assert_put_succeeds(root, put("second", &arn)).await;
    expect_ok_json(
        call_kms(root, "UpdateAlias", json!({ "AliasName": "alias/sealed", "TargetKeyId": other_key_arn })).await,
    );
    assert_put_succeeds(root, put("third", "alias/sealed")).await;

    for (action, code) in
        [("DisableKey", "KMS.DisabledException"), ("ScheduleKeyDeletion", "KMS.KMSInvalidStateException")]
    {
        expect_ok_json(call_kms(root, action, key_parameters.clone()).await);
        for request in [get("first"), get("second"), put("fourth", &arn)] {
            assert_rejected(root.send(request).await, code, &arn);
        }
        assert_can_read(root, "third").await;
    }

    for action in ["CancelKeyDeletion", "EnableKey"] {
        expect_ok_json(call_kms(root, action, key_parameters.clone()).await);
    }

    assert_can_read(root, "first").await;
    assert_can_read(root, "second").await;
    for (kms_key, message_part) in [
        ("alias/unknown", "alias/unknown"),
        ("abababab-abab-abab-abab-abababababab", "does not exist"),
        (&arn.replace(ACCOUNT, "100000000009"), "another account"),
    ] {
        assert_rejected(root.send(put("fourth", kms_key)).await, "KMS.NotFoundException", message_part);
    }

    assert_eq!(root.send(get("fourth")).await.status, 404);
}

async fn check_users_need_key_permissions(root: &Client) {
    let arn = create_key(root, json!({})).await;
    let s3_only_user = create_user(root, "plain", allow_actions(json!("s3:*"))).await;
    let writer = create_user(root, "writer", allow_actions(json!(["s3:*", "kms:GenerateDataKey"]))).await;
    let reader = create_user(root, "reader", allow_actions(json!(["s3:*", "kms:Decrypt"]))).await;
    assert_put_succeeds(&writer, put("named", &arn)).await;
    assert_can_read(&reader, "named").await;
    for client in [&s3_only_user, &reader] {
        assert_rejected(client.send(put("named", &arn)).await, "AccessDenied", "kms:GenerateDataKey");
    }
    for client in [&s3_only_user, &writer] {
        assert_rejected(client.send(get("named")).await, "AccessDenied", "kms:Decrypt");
    }

    assert_put_succeeds(&s3_only_user, put("managed", "alias/aws/s3")).await;
    assert_can_read(&s3_only_user, "managed").await;
    let deny_statement = json!({ "Effect": "Deny", "Action": "kms:Decrypt", "Resource": "*" });
    let denied_user = create_user(root, "denied", json!([allow_actions(json!("*")), deny_statement])).await;
    for name in ["named", "managed"] {
        assert_rejected(denied_user.send(get(name)).await, "AccessDenied", "explicit deny");
    }
}

async fn check_encryption_context_and_service_conditions(root: &Client) {
    let condition = json!({
        "StringEquals": { "kms:ViaService": "s3.eu-test-1.amazonaws.com", "kms:CallerAccount": ACCOUNT, "kms:EncryptionContext:team": "red" },
        "StringLike": { "kms:EncryptionContext:aws:s3:arn": "arn:aws:s3:::sealed/red*" },
        "ForAllValues:StringEquals": { "kms:EncryptionContextKeys": ["team", "aws:s3:arn"] },
    });

    let mut statement = allow_statement("*", "kms:*");
    statement["Condition"] = condition;
    let arn = create_key(root, json!({ "Policy": policy_document(statement) })).await;
    let put_with_context = |name: &str, context: Value| {
        use base64::{Engine as _, engine::general_purpose::STANDARD};
        put(name, &arn).header("x-amz-server-side-encryption-context", &STANDARD.encode(context.to_string()))
    };

    assert_put_succeeds(root, put_with_context("red", json!({ "team": "red" }))).await;
    assert_can_read(root, "red").await;
    for request in [
        put("red", &arn),
        put_with_context("red", json!({ "team": "blue" })),
        put_with_context("red", json!({ "team": "red", "more": "" })),
        put_with_context("blue", json!({ "team": "red" })),
    ] {
        assert_rejected(root.send(request).await, "AccessDenied", "no resource-based policy");
    }
}

async fn check_cross_account_key_access(cluster: &Cluster, root: &Client) {
    let account = AccountId::new(AccountId::FIRST + 8).expect("in range");
    cluster.put_account(account).await;
    let other_account_client = cluster.client_with_new_key(account, "AKIAAAAAAAAAAAAAAAA8").await;
    let public_statement =
        json!({ "Effect": "Allow", "Principal": "*", "Action": "s3:*Object", "Resource": "arn:aws:s3:::sealed/*" });

    for request in [
        TestRequest::new("DELETE", "/sealed?publicAccessBlock"),
        TestRequest::new("PUT", "/sealed?policy").body(policy_document(public_statement)),
    ] {
        assert_eq!(root.send(request).await.status, 204);
    }

    let arn = create_key(root, json!({})).await;
    assert_put_succeeds(root, put("shared", &arn)).await;
    assert_rejected(other_account_client.send(get("shared")).await, "AccessDenied", "kms:Decrypt");
    assert_rejected(other_account_client.send(get("managed")).await, "AccessDenied", "alias/aws/s3");
    expect_ok_json(
        call_kms(
            root,
            "PutKeyPolicy",
            json!({ "KeyId": arn, "Policy": policy_document(allow_statement("*", "kms:*")) }),
        )
        .await,
    );
    assert_can_read(&other_account_client, "shared").await;

    let unsigned = b"GET /sealed/shared HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    assert_rejected(root.send_raw(unsigned).await, "InvalidRequest", "Signature Version 4");
    // A key can be managed only from its own account, regardless of its policy.
    assert_eq!(call_kms(&other_account_client, "DisableKey", json!({ "KeyId": arn })).await.status, 400);
    assert_rejected(
        other_account_client.send(put("own", &create_key(&other_account_client, json!({})).await)).await,
        "KMS.NotFoundException",
        "another account",
    );
}
