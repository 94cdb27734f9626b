//! The API of KMS: what it answers, what it refuses, and who may manage a key. [`super::kms_usage`] has the use of keys by S3.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::{
    client::{Answer, Ask, Client},
    cluster::Cluster,
    identities::{SOON, as_user, iam},
    kms_usage,
};
use bulkhead_model::headers;
use serde_json::{Value, json};

pub(super) const ACCOUNT: &str = "100000000000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn named_keys_are_managed_and_used_as_their_policies_allow() {
    let cluster = Cluster::start().await;
    let root = cluster.client(0);
    let upgraded = async { while kms(&root, "ListKeys", json!({})).await.status != 200 {} };
    tokio::time::timeout(SOON, upgraded).await.expect("the cell reaches the format of encryption");
    the_life_of_a_key(&root).await;
    aliases(&root).await;
    rotation_and_tags(&root).await;
    the_managed_key_is_shown_and_never_changed(&root).await;
    malformed_requests(&root).await;
    what_is_not_implemented(&root).await;
    a_repeated_request_has_the_same_answer(&root).await;
    users_need_the_policy_of_the_key(&root).await;
    nobody_is_locked_out_by_accident(&root).await;
    kms_usage::all(&cluster, &root).await;
}

fn ask(action: &str, body: impl Into<Vec<u8>>) -> Ask {
    Ask::new("POST", "/").header("x-amz-target", &format!("TrentService.{action}")).body(body)
}

async fn send(client: &Client, ask: Ask) -> Answer {
    Client { service: "kms", ..client.clone() }.send(ask).await
}

pub(super) async fn kms(client: &Client, action: &str, parameters: Value) -> Answer {
    send(client, ask(action, parameters.to_string())).await
}

#[track_caller]
fn content(answer: &Answer) -> Value {
    assert_eq!(answer.header("content-type"), Some("application/x-amz-json-1.1"), "{answer:?}");
    assert_eq!(answer.header("x-amzn-requestid"), answer.header("x-amz-request-id"));
    serde_json::from_slice(&answer.body).expect("JSON")
}

#[track_caller]
pub(super) fn ok(answer: Answer) -> Value {
    assert_eq!(answer.status, 200, "{}", answer.text());
    content(&answer)
}

/// Checks the name of the error, and that its message has `part`.
#[track_caller]
fn refused(answer: Answer, name: &str, part: &str) {
    let error = content(&answer);
    assert_eq!(error["__type"], format!("{name}Exception"), "{error}");
    assert!([400, 403].contains(&answer.status), "{} {error}", answer.status);
    assert!(error["message"].as_str().is_some_and(|message| message.contains(part)), "{error} lacks {part}");
}

/// Creates a key, and returns its ARN.
pub(super) async fn create(client: &Client, parameters: Value) -> String {
    ok(kms(client, "CreateKey", parameters).await)["KeyMetadata"]["Arn"].as_str().expect("a key has an ARN").to_owned()
}

async fn describe(client: &Client, key: &str) -> Value {
    ok(kms(client, "DescribeKey", json!({ "KeyId": key })).await)["KeyMetadata"].clone()
}

pub(super) fn policy(statements: Value) -> String {
    json!({ "Version": "2012-10-17", "Statement": statements }).to_string()
}

pub(super) fn allow(principal: &str, actions: &str) -> Value {
    json!({ "Effect": "Allow", "Principal": { "AWS": principal }, "Action": actions, "Resource": "*" })
}

/// Creates a user who has these statements from its first request on.
pub(super) async fn user(root: &Client, name: &str, statements: Value) -> Client {
    super::identities::ok(iam(root, "CreateUser", &[("UserName", name)]).await);
    let own = [("UserName", name), ("PolicyName", "own"), ("PolicyDocument", &policy(statements))];
    super::identities::ok(iam(root, "PutUserPolicy", &own).await);
    as_user(root, name).await
}

async fn the_life_of_a_key(root: &Client) {
    let arn = create(root, json!({ "Description": "old", "KeySpec": "SYMMETRIC_DEFAULT", "MultiRegion": false })).await;
    let id = arn.strip_prefix(&format!("arn:aws:kms:eu-test-1:{ACCOUNT}:key/")).expect("the cell's region");
    let key = json!({ "KeyId": id });
    ok(kms(root, "UpdateKeyDescription", json!({ "KeyId": arn, "Description": "new" })).await);
    let found = describe(root, id).await;
    assert_eq!([&found["Description"], &found["KeyState"], &found["KeyManager"]], ["new", "Enabled", "CUSTOMER"]);
    let listed = ok(kms(root, "ListKeys", json!({})).await);
    assert!(listed["Keys"].as_array().expect("a list").contains(&json!({ "KeyId": id, "KeyArn": arn })), "{listed}");
    assert_eq!(ok(kms(root, "ListKeyPolicies", key.clone()).await)["PolicyNames"], json!(["default"]));
    refused(kms(root, "CancelKeyDeletion", key.clone()).await, "KMSInvalidState", "not pending");

    for days in [6, 31, -1] {
        let early = json!({ "KeyId": id, "PendingWindowInDays": days });
        refused(kms(root, "ScheduleKeyDeletion", early).await, "Validation", "between 7 and 30");
    }
    let scheduled = ok(kms(root, "ScheduleKeyDeletion", json!({ "KeyId": id, "PendingWindowInDays": 7 })).await);
    let seconds = |date: &Value| date.as_u64().expect("seconds");
    assert_eq!((seconds(&scheduled["DeletionDate"]) - seconds(&found["CreationDate"])) / 86_400, 7);
    assert_eq!(describe(root, id).await["DeletionDate"], scheduled["DeletionDate"]);
    for action in ["EnableKey", "DisableKey", "ScheduleKeyDeletion", "EnableKeyRotation", "RotateKeyOnDemand"] {
        refused(kms(root, action, key.clone()).await, "KMSInvalidState", "pending deletion");
    }
    let alias = json!({ "AliasName": "alias/late", "TargetKeyId": id });
    refused(kms(root, "CreateAlias", alias).await, "KMSInvalidState", "pending deletion");

    ok(kms(root, "CancelKeyDeletion", key.clone()).await);
    assert_eq!(describe(root, id).await["KeyState"], "Disabled");
    refused(kms(root, "RotateKeyOnDemand", key.clone()).await, "Disabled", id);
    ok(kms(root, "EnableKey", key).await);
    assert_eq!(describe(root, id).await, found);
}

async fn aliases(root: &Client) {
    let first = create(root, json!({})).await;
    let second = create(root, json!({})).await;
    let alias = |name: &str, key: &str| json!({ "AliasName": name, "TargetKeyId": key });
    ok(kms(root, "CreateAlias", alias("alias/a", &first)).await);
    refused(kms(root, "CreateAlias", alias("alias/a", &second)).await, "AlreadyExists", "alias/a");
    assert_eq!(describe(root, "alias/a").await["Arn"], first);
    refused(kms(root, "DisableKey", json!({ "KeyId": "alias/a" })).await, "NotFound", "not an alias");
    ok(kms(root, "UpdateAlias", alias("alias/a", &second)).await);
    assert_eq!(describe(root, &format!("arn:aws:kms:eu-test-1:{ACCOUNT}:alias/a")).await["Arn"], second);
    for (key, expected) in [(&first, 0), (&second, 1)] {
        let listed = ok(kms(root, "ListAliases", json!({ "KeyId": key })).await);
        assert_eq!(listed["Aliases"].as_array().map(Vec::len), Some(expected), "{listed}");
    }
    for name in ["a", "alias/", "alias/aws/mine", "alias/a b", &format!("alias/{}", "a".repeat(251))] {
        refused(kms(root, "CreateAlias", alias(name, &first)).await, "InvalidAliasName", "must begin with alias/");
    }
    ok(kms(root, "DeleteAlias", json!({ "AliasName": "alias/a" })).await);
    refused(kms(root, "DeleteAlias", json!({ "AliasName": "alias/a" })).await, "NotFound", "alias/a");
    refused(kms(root, "UpdateAlias", alias("alias/a", &first)).await, "NotFound", "alias/a");
    for n in 0..50 {
        ok(kms(root, "CreateAlias", alias(&format!("alias/many/{n}"), &first)).await);
    }
    refused(kms(root, "CreateAlias", alias("alias/more", &first)).await, "LimitExceeded", "50");
}

async fn rotation_and_tags(root: &Client) {
    let tag = |key: &str, value: &str| json!({ "TagKey": key, "TagValue": value });
    let arn = create(root, json!({ "Tags": [tag("a", "1"), tag("b", "2")] })).await;
    let key = json!({ "KeyId": arn });
    ok(kms(root, "TagResource", json!({ "KeyId": arn, "Tags": [tag("c", ""), tag("a", "3")] })).await);
    ok(kms(root, "UntagResource", json!({ "KeyId": arn, "TagKeys": ["b", "unknown"] })).await);
    assert_eq!(ok(kms(root, "ListResourceTags", key.clone()).await)["Tags"], json!([tag("a", "3"), tag("c", "")]));
    let many: Vec<_> = (0..49).map(|n| tag(&n.to_string(), "")).collect();
    for (tags, name, part) in [
        (json!([tag("aws:a", "")]), "Tag", "aws:a"),
        (json!([tag("d", "1"), tag("d", "2")]), "Tag", "unique"),
        (json!([tag("", "")]), "Validation", "1 to 128"),
        (json!(many), "LimitExceeded", "50"),
    ] {
        refused(kms(root, "TagResource", json!({ "KeyId": arn, "Tags": tags })).await, name, part);
    }

    let status = async || ok(kms(root, "GetKeyRotationStatus", key.clone()).await);
    assert_eq!(status().await, json!({ "KeyId": arn, "KeyRotationEnabled": false }));
    ok(kms(root, "EnableKeyRotation", key.clone()).await);
    assert_eq!(status().await["RotationPeriodInDays"], 365);
    let every = |days: u32| json!({ "KeyId": arn, "RotationPeriodInDays": days });
    refused(kms(root, "EnableKeyRotation", every(89)).await, "Validation", "between 90 and 2560");
    ok(kms(root, "EnableKeyRotation", every(90)).await);
    assert_eq!(status().await["RotationPeriodInDays"], 90);
    ok(kms(root, "DisableKeyRotation", key.clone()).await);
    assert_eq!(status().await["KeyRotationEnabled"], false);
}

async fn the_managed_key_is_shown_and_never_changed(root: &Client) {
    let managed = describe(root, "alias/aws/s3").await;
    assert_eq!(managed["KeyManager"], "AWS");
    let id = &managed["KeyId"];
    let key = json!({ "KeyId": managed["Arn"] });
    assert_eq!(ok(kms(root, "ListAliases", key.clone()).await)["Aliases"][0]["AliasName"], "alias/aws/s3");
    assert!(ok(kms(root, "GetKeyPolicy", key.clone()).await)["Policy"].is_string());
    for (action, parameters) in [
        ("DisableKey", key.clone()),
        ("ScheduleKeyDeletion", key),
        ("PutKeyPolicy", json!({ "KeyId": id, "Policy": policy(allow(ACCOUNT, "kms:*")) })),
        ("CreateAlias", json!({ "AliasName": "alias/managed", "TargetKeyId": id })),
    ] {
        refused(kms(root, action, parameters).await, "AccessDenied", "cannot be changed");
    }
}

async fn malformed_requests(root: &Client) {
    let unknown = "abababab-abab-abab-abab-abababababab";
    for (action, body, name, part) in [
        ("ListKeys", "{".to_owned(), "Serialization", "JSON"),
        ("ListKeys", "[]".into(), "Serialization", "JSON"),
        ("ListKeys", r#"{"Limit":"ten"}"#.into(), "Serialization", "ten"),
        ("ListKeys", r#"{"Limit":1,"Limit":2}"#.into(), "Serialization", "Limit"),
        ("ListKeys", r#"{"Limit":0}"#.into(), "Validation", "between 1 and 1000"),
        ("ListKeys", r#"{"Marker":"?"}"#.into(), "InvalidMarker", "Marker"),
        ("DescribeKey", "{}".into(), "Validation", "KeyId"),
        ("DescribeKey", json!({ "KeyId": unknown }).to_string(), "NotFound", unknown),
        ("DescribeKey", json!({ "KeyId": "a" }).to_string(), "NotFound", "Invalid keyId"),
        ("CreateKey", json!({ "Description": "d".repeat(8_193) }).to_string(), "Validation", "8192"),
        ("CreateKey", json!({ "Policy": "{}" }).to_string(), "MalformedPolicyDocument", "Statement"),
        ("CreateKey", json!({ "Policy": " ".repeat(32_769) }).to_string(), "LimitExceeded", "32768"),
        ("CreateKey", " ".repeat(70_000), "Validation", "request is too large"),
    ] {
        refused(send(root, ask(action, body)).await, name, part);
    }
    let list = || ask("ListKeys", "{}");
    refused(send(&Client { secret: "wrong".into(), ..root.clone() }, list()).await, "InvalidSignature", "signature");
    let stranger = Client { access_key: "AKIAAAAAAAAAAAAAAAAA".into(), ..root.clone() };
    refused(send(&stranger, list()).await, "UnrecognizedClient", "");
    for service in ["s3", "iam"] {
        refused(Client { service, ..root.clone() }.send(list()).await, "IncompleteSignature", service);
    }
    assert_eq!(send(root, Ask::new("GET", "/")).await.error(), (400, "AuthorizationHeaderMalformed".into()));
    let unsigned = "POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\nx-amz-target: TrentService.CreateKey\r\ncontent-length: 0\r\n\r\n";
    refused(root.raw(unsigned.as_bytes()).await, "AccessDenied", "");
}

async fn what_is_not_implemented(root: &Client) {
    for (action, parameters, name, part) in [
        ("Encrypt", json!({}), "UnsupportedOperation", "Encrypt is not implemented"),
        ("Encipher", json!({}), "UnknownOperation", "Encipher"),
        ("CreateKey", json!({ "KeySpec": "RSA_2048" }), "UnsupportedOperation", "KeySpec RSA_2048"),
        ("CreateKey", json!({ "KeyUsage": "SIGN_VERIFY" }), "UnsupportedOperation", "KeyUsage"),
        ("CreateKey", json!({ "Origin": "EXTERNAL" }), "UnsupportedOperation", "Origin"),
        ("CreateKey", json!({ "MultiRegion": true }), "UnsupportedOperation", "MultiRegion"),
        ("CreateKey", json!({ "CustomKeyStoreId": "a" }), "Validation", "CustomKeyStoreId"),
        ("ListKeys", json!({ "KeyId": "a" }), "Validation", "KeyId"),
    ] {
        refused(kms(root, action, parameters).await, name, part);
    }
}

/// A router repeats a request under its id when the answer was lost.
async fn a_repeated_request_has_the_same_answer(root: &Client) {
    let mut request = 0_u128;
    let mut twice = async |action: &str, parameters: Value| {
        request += 1;
        let ask = ask(action, parameters.to_string()).header(headers::REQUEST_ID, &format!("{request:032X}"));
        let first = ok(send(root, ask.clone()).await);
        assert_eq!(ok(send(root, ask).await), first, "{action}");
        first
    };
    let id = twice("CreateKey", json!({})).await["KeyMetadata"]["KeyId"].clone();
    let key = json!({ "KeyId": id });
    for _ in 0..25 {
        twice("RotateKeyOnDemand", key.clone()).await;
    }
    refused(kms(root, "RotateKeyOnDemand", key.clone()).await, "LimitExceeded", "25");
    twice("CreateAlias", json!({ "AliasName": "alias/twice", "TargetKeyId": id })).await;
    twice("DeleteAlias", json!({ "AliasName": "alias/twice" })).await;
    twice("ScheduleKeyDeletion", key.clone()).await;
    twice("CancelKeyDeletion", key).await;
}

async fn users_need_the_policy_of_the_key(root: &Client) {
    let open = create(root, json!({})).await;
    let other = create(root, json!({})).await;
    let alias = format!("arn:aws:kms:eu-test-1:{ACCOUNT}:alias/ann");
    let ann = user(root, "ann", json!({ "Effect": "Allow", "Action": "kms:*", "Resource": [open, alias] })).await;
    let key = |arn: &str| json!({ "KeyId": arn });
    ok(kms(&ann, "DisableKey", key(&open)).await);
    refused(
        kms(&ann, "DisableKey", key(&other)).await,
        "AccessDenied",
        "no identity-based policy allows the kms:DisableKey",
    );
    for action in ["CreateKey", "ListKeys", "ListAliases"] {
        refused(kms(&ann, action, json!({})).await, "AccessDenied", action);
    }
    let aliased = |name: &str, key: &str| json!({ "AliasName": name, "TargetKeyId": key });
    refused(kms(&ann, "CreateAlias", aliased("alias/bob", &open)).await, "AccessDenied", "alias/bob");
    refused(kms(&ann, "CreateAlias", aliased("alias/ann", &other)).await, "AccessDenied", &other);
    ok(kms(root, "CreateAlias", aliased("alias/ann", &other)).await);
    refused(kms(&ann, "UpdateAlias", aliased("alias/ann", &open)).await, "AccessDenied", &other);
    refused(kms(&ann, "DeleteAlias", json!({ "AliasName": "alias/ann" })).await, "AccessDenied", &other);

    // A policy that names only Ann is for her alone, and not for the next user of her name.
    let hers = policy(allow(&format!("arn:aws:iam::{ACCOUNT}:user/ann"), "kms:*"));
    ok(kms(root, "PutKeyPolicy", json!({ "KeyId": other, "PolicyName": "default", "Policy": hers })).await);
    assert_eq!(ok(kms(root, "GetKeyPolicy", key(&other)).await)["Policy"], hers);
    describe(&ann, &other).await;
    refused(kms(root, "DescribeKey", key(&other)).await, "AccessDenied", "no resource-based policy");
    super::identities::ok(iam(root, "UpdateUser", &[("UserName", "ann"), ("NewUserName", "anna")]).await);
    let next = user(root, "ann", json!({ "Effect": "Allow", "Action": "*", "Resource": "*" })).await;
    refused(kms(&next, "DescribeKey", key(&other)).await, "AccessDenied", "no resource-based policy");
    assert_eq!(ok(kms(root, "GetKeyPolicy", key(&other)).await)["Policy"], hers.replace("/ann", "/anna"));
}

async fn nobody_is_locked_out_by_accident(root: &Client) {
    let carl =
        user(root, "carl", json!({ "Effect": "Allow", "Action": ["kms:CreateKey", "kms:Put*"], "Resource": "*" }))
            .await;
    let tagged = json!({ "Tags": [{ "TagKey": "a", "TagValue": "" }] });
    refused(kms(&carl, "CreateKey", tagged).await, "AccessDenied", "kms:TagResource");
    let closed = policy(json!({ "Effect": "Deny", "Principal": "*", "Action": "kms:*", "Resource": "*" }));
    refused(kms(&carl, "CreateKey", json!({ "Policy": closed })).await, "MalformedPolicyDocument", "in the future");
    let arn = create(&carl, json!({})).await;
    let put = |policy: &str, bypass: bool| json!({ "KeyId": arn, "Policy": policy, "BypassPolicyLockoutSafetyCheck": bypass });
    refused(kms(&carl, "PutKeyPolicy", put(&closed, false)).await, "MalformedPolicyDocument", "in the future");
    let lock_out = ask("PutKeyPolicy", put(&closed, true).to_string()).header(headers::REQUEST_ID, &"F".repeat(32));
    for _ in 0..2 {
        ok(send(&carl, lock_out.clone()).await);
    }
    let open = policy(allow(ACCOUNT, "kms:*"));
    refused(kms(&carl, "PutKeyPolicy", put(&open, false)).await, "AccessDenied", "explicit deny");
    refused(kms(root, "DisableKey", json!({ "KeyId": arn })).await, "AccessDenied", "explicit deny");
    ok(kms(root, "PutKeyPolicy", put(&open, false)).await);
    ok(kms(root, "DisableKey", json!({ "KeyId": arn })).await);
}
