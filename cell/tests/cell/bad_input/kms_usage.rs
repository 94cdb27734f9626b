//! The use of named keys by S3: who may, and what the state of a key does to its objects.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::{
    client::{Answer, Ask, Client},
    cluster::Cluster,
    kms::{ACCOUNT, allow, create, kms, ok, policy, user},
};
use bulkhead_model::AccountId;
use serde_json::{Value, json};

pub async fn all(cluster: &Cluster, root: &Client) {
    assert_eq!(root.send(Ask::new("PUT", "/sealed")).await.status, 200);
    objects_follow_the_state_of_their_key(root).await;
    users_need_permissions_for_the_key(root).await;
    conditions_see_the_context_and_the_service(root).await;
    other_accounts_need_the_policy_of_the_key(cluster, root).await;
}

fn put(name: &str, key: &str) -> Ask {
    let ask = Ask::new("PUT", &format!("/sealed/{name}")).header("x-amz-server-side-encryption", "aws:kms");
    ask.header("x-amz-server-side-encryption-aws-kms-key-id", key).body(name)
}

fn get(name: &str) -> Ask {
    Ask::new("GET", &format!("/sealed/{name}"))
}

async fn stores(client: &Client, ask: Ask) {
    let answer = client.send(ask).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
}

async fn reads(client: &Client, name: &str) {
    assert_eq!(client.send(get(name)).await.text(), name);
}

#[track_caller]
fn refused(answer: Answer, code: &str, part: &str) {
    let message = answer.element("Message").unwrap_or_default();
    let status = if code == "AccessDenied" { 403 } else { 400 };
    assert_eq!(answer.error(), (status, code.to_owned()), "{message}");
    assert!(message.contains(part), "{message} lacks {part}");
}

fn may(actions: Value) -> Value {
    json!({ "Effect": "Allow", "Action": actions, "Resource": "*" })
}

async fn objects_follow_the_state_of_their_key(root: &Client) {
    let arn = create(root, json!({})).await;
    let next = create(root, json!({})).await;
    let key = json!({ "KeyId": arn });
    ok(kms(root, "CreateAlias", json!({ "AliasName": "alias/sealed", "TargetKeyId": arn })).await);
    stores(root, put("first", "alias/sealed")).await;
    ok(kms(root, "RotateKeyOnDemand", key.clone()).await);
    stores(root, put("second", &arn)).await;
    ok(kms(root, "UpdateAlias", json!({ "AliasName": "alias/sealed", "TargetKeyId": next })).await);
    stores(root, put("third", "alias/sealed")).await;
    for (action, code) in
        [("DisableKey", "KMS.DisabledException"), ("ScheduleKeyDeletion", "KMS.KMSInvalidStateException")]
    {
        ok(kms(root, action, key.clone()).await);
        for ask in [get("first"), get("second"), put("fourth", &arn)] {
            refused(root.send(ask).await, code, &arn);
        }
        reads(root, "third").await;
    }
    for action in ["CancelKeyDeletion", "EnableKey"] {
        ok(kms(root, action, key.clone()).await);
    }
    reads(root, "first").await;
    reads(root, "second").await;
    for (name, part) in [
        ("alias/unknown", "alias/unknown"),
        ("abababab-abab-abab-abab-abababababab", "does not exist"),
        (&arn.replace(ACCOUNT, "100000000009"), "another account"),
    ] {
        refused(root.send(put("fourth", name)).await, "KMS.NotFoundException", part);
    }
    assert_eq!(root.send(get("fourth")).await.status, 404);
}

async fn users_need_permissions_for_the_key(root: &Client) {
    let arn = create(root, json!({})).await;
    let plain = user(root, "plain", may(json!("s3:*"))).await;
    let writer = user(root, "writer", may(json!(["s3:*", "kms:GenerateDataKey"]))).await;
    let reader = user(root, "reader", may(json!(["s3:*", "kms:Decrypt"]))).await;
    stores(&writer, put("named", &arn)).await;
    reads(&reader, "named").await;
    for client in [&plain, &reader] {
        refused(client.send(put("named", &arn)).await, "AccessDenied", "kms:GenerateDataKey");
    }
    for client in [&plain, &writer] {
        refused(client.send(get("named")).await, "AccessDenied", "kms:Decrypt");
    }
    stores(&plain, put("managed", "alias/aws/s3")).await;
    reads(&plain, "managed").await;
    let denial = json!({ "Effect": "Deny", "Action": "kms:Decrypt", "Resource": "*" });
    let denied = user(root, "denied", json!([may(json!("*")), denial])).await;
    for name in ["named", "managed"] {
        refused(denied.send(get(name)).await, "AccessDenied", "explicit deny");
    }
}

async fn conditions_see_the_context_and_the_service(root: &Client) {
    let condition = json!({
        "StringEquals": { "kms:ViaService": "s3.eu-test-1.amazonaws.com", "kms:CallerAccount": ACCOUNT, "kms:EncryptionContext:team": "red" },
        "StringLike": { "kms:EncryptionContext:aws:s3:arn": "arn:aws:s3:::sealed/red*" },
        "ForAllValues:StringEquals": { "kms:EncryptionContextKeys": ["team", "aws:s3:arn"] },
    });
    let mut statement = allow("*", "kms:*");
    statement["Condition"] = condition;
    let arn = create(root, json!({ "Policy": policy(statement) })).await;
    let in_context = |name: &str, context: Value| {
        use base64::{Engine as _, engine::general_purpose::STANDARD};
        put(name, &arn).header("x-amz-server-side-encryption-context", &STANDARD.encode(context.to_string()))
    };
    stores(root, in_context("red", json!({ "team": "red" }))).await;
    reads(root, "red").await;
    for ask in [
        put("red", &arn),
        in_context("red", json!({ "team": "blue" })),
        in_context("red", json!({ "team": "red", "more": "" })),
        in_context("blue", json!({ "team": "red" })),
    ] {
        refused(root.send(ask).await, "AccessDenied", "no resource-based policy");
    }
}

async fn other_accounts_need_the_policy_of_the_key(cluster: &Cluster, root: &Client) {
    let account = AccountId::new(AccountId::FIRST + 8).expect("in range");
    cluster.put_account(account).await;
    let guest = cluster.put_key(account, "AKIAAAAAAAAAAAAAAAA8").await;
    let everybody =
        json!({ "Effect": "Allow", "Principal": "*", "Action": "s3:*Object", "Resource": "arn:aws:s3:::sealed/*" });
    for ask in
        [Ask::new("DELETE", "/sealed?publicAccessBlock"), Ask::new("PUT", "/sealed?policy").body(policy(everybody))]
    {
        assert_eq!(root.send(ask).await.status, 204);
    }
    let arn = create(root, json!({})).await;
    stores(root, put("shared", &arn)).await;
    refused(guest.send(get("shared")).await, "AccessDenied", "kms:Decrypt");
    refused(guest.send(get("managed")).await, "AccessDenied", "alias/aws/s3");
    ok(kms(root, "PutKeyPolicy", json!({ "KeyId": arn, "Policy": policy(allow("*", "kms:*")) })).await);
    reads(&guest, "shared").await;
    let unsigned = b"GET /sealed/shared HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    refused(root.raw(unsigned).await, "InvalidRequest", "Signature Version 4");
    // Whatever its policy says, a key is managed in its own account only.
    assert_eq!(kms(&guest, "DisableKey", json!({ "KeyId": arn })).await.status, 400);
    refused(guest.send(put("own", &create(&guest, json!({})).await)).await, "KMS.NotFoundException", "another account");
}
