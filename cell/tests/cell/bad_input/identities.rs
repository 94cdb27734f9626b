//! Users of an account over IAM's protocol: what they may do, and how fast they lose it.

use super::{
    client::{Answer, Ask, Client},
    expect,
};
use std::time::Duration;

const READS: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":["s3:GetObject","s3:PutObject"],"Resource":"arn:aws:s3:::team/${aws:username}/*"}}"#;
/// Only a broken cell takes that long: a change holds within a second.
pub(super) const SOON: Duration = Duration::from_secs(20);

/// Sends an action with its parameters, signed for IAM.
pub(super) async fn iam(client: &Client, action: &str, parameters: &[(&str, &str)]) -> Answer {
    let mut form = format!("Action={action}&Version=2010-05-08");
    for (name, value) in parameters {
        form.push_str(&format!("&{name}={}", encoded(value)));
    }
    let client = Client { service: "iam", ..client.clone() };
    client.send(Ask::new("POST", "/").body(form)).await
}

pub(super) fn encoded(value: &str) -> String {
    value.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

#[track_caller]
pub(super) fn ok(answer: Answer) -> Answer {
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer
}

#[track_caller]
pub(super) fn refused(answer: &Answer, status: u16, code: &str) {
    assert_eq!(answer.error(), (status, code.to_owned()), "{}", answer.text());
}

/// Creates an access key, and returns the client that uses it.
pub(super) async fn as_user(client: &Client, name: &str) -> Client {
    let key = ok(iam(client, "CreateAccessKey", &[("UserName", name)]).await);
    let text = |element| key.element(element).expect("a new key has it");
    Client { access_key: text("AccessKeyId"), secret: text("SecretAccessKey"), ..client.clone() }
}

/// Repeats a request until it is allowed, for at most [`SOON`].
pub(super) async fn soon_allowed(client: &Client, ask: Ask) {
    let allowed = async { while client.send(ask.clone()).await.status != 200 {} };
    tokio::time::timeout(SOON, allowed).await.expect("the policy holds");
}

/// Repeats a request until it is refused, for at most [`SOON`].
pub(super) async fn soon_refused(client: &Client, ask: Ask) -> Answer {
    let refused = async {
        loop {
            let answer = client.send(ask.clone()).await;
            if answer.status != 200 {
                return answer;
            }
        }
    };
    tokio::time::timeout(SOON, refused).await.expect("the change holds")
}

pub async fn all(root: &Client) {
    assert_eq!(root.send(Ask::new("PUT", "/team")).await.status, 200);
    let bob = a_user_may_do_what_its_policies_allow(root).await;
    groups_and_managed_policies(root, &bob).await;
    rights_are_for_what_is_changed(root, &bob).await;
    roles_and_sessions(root, &bob).await;
    what_is_wrong_is_named(root).await;
    a_user_loses_its_rights_at_once(root, &bob).await;
}

async fn a_user_may_do_what_its_policies_allow(root: &Client) -> Client {
    let user = ok(iam(root, "CreateUser", &[("UserName", "bob")]).await);
    assert!(user.element("Arn").is_some_and(|arn| arn.ends_with(":user/bob")));
    let bob = as_user(root, "bob").await;
    let put = |key: &str| Ask::new("PUT", &format!("/team/{key}")).body("x");
    let denied = bob.send(put("bob/a")).await;
    expect(&denied, 403, "AccessDenied");
    let message = denied.element("Message").unwrap_or_default();
    assert!(message.contains("user/bob") && message.contains("s3:PutObject"), "{message}");

    let own = [("UserName", "bob"), ("PolicyName", "own"), ("PolicyDocument", READS)];
    ok(iam(root, "PutUserPolicy", &own).await);
    let until_allowed = async { while bob.send(put("bob/a")).await.status != 200 {} };
    tokio::time::timeout(SOON, until_allowed).await.expect("the policy holds");
    expect(&bob.send(put("eve/a")).await, 403, "AccessDenied");
    expect(&bob.send(Ask::new("DELETE", "/team/bob/a")).await, 403, "AccessDenied");
    expect(&bob.send(Ask::new("GET", "/team?list-type=2")).await, 403, "AccessDenied");
    expect(&bob.send(Ask::new("GET", "/")).await, 403, "AccessDenied");
    expect(&bob.send(Ask::new("PUT", "/bobs")).await, 403, "AccessDenied");
    // To tag an object while it is written needs a permission of its own.
    expect(&bob.send(put("bob/a").header("x-amz-tagging", "a=b")).await, 403, "AccessDenied");
    refused(&iam(&bob, "CreateUser", &[("UserName", "eve")]).await, 403, "AccessDenied");
    whoever_begins_an_upload_may_abort_it(root, &bob).await;
    let sts = Client { service: "sts", ..bob.clone() };
    let who = ok(sts.send(Ask::new("POST", "/").body("Action=GetCallerIdentity&Version=2011-06-15")).await);
    assert!(who.element("Arn").is_some_and(|arn| arn.ends_with(":user/bob")));
    bob
}

/// Without a permission for it. A denial still counts.
async fn whoever_begins_an_upload_may_abort_it(root: &Client, bob: &Client) {
    let begin = async |client: &Client| {
        let begun = ok(client.send(Ask::new("POST", "/team/bob/large?uploads")).await);
        format!("/team/bob/large?uploadId={}", begun.element("UploadId").expect("an upload"))
    };
    let own = begin(bob).await;
    let other = begin(root).await;
    expect(&bob.send(Ask::new("GET", &other)).await, 403, "AccessDenied");
    expect(&bob.send(Ask::new("DELETE", &other)).await, 403, "AccessDenied");
    ok(bob.send(Ask::new("GET", &own)).await);
    let denial = r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"s3:AbortMultipartUpload","Resource":"arn:aws:s3:::team/*"}}"#;
    assert_eq!(root.send(Ask::new("PUT", "/team?policy").body(denial)).await.status, 204);
    expect(&bob.send(Ask::new("DELETE", &own)).await, 403, "AccessDenied");
    assert_eq!(root.send(Ask::new("DELETE", "/team?policy")).await.status, 204);
    assert_eq!(bob.send(Ask::new("DELETE", &own)).await.status, 204);
    assert_eq!(root.send(Ask::new("DELETE", &other)).await.status, 204);
}

async fn groups_and_managed_policies(root: &Client, bob: &Client) {
    let list = r#"{"Statement":{"Effect":"Allow","Action":"s3:ListBucket","Resource":"arn:aws:s3:::team"}}"#;
    let policy = ok(iam(root, "CreatePolicy", &[("PolicyName", "lists"), ("PolicyDocument", list)]).await);
    let arn = policy.element("Arn").expect("a policy has an ARN");
    ok(iam(root, "CreateGroup", &[("GroupName", "Team")]).await);
    ok(iam(root, "AttachGroupPolicy", &[("GroupName", "team"), ("PolicyArn", &arn)]).await);
    ok(iam(root, "AddUserToGroup", &[("GroupName", "team"), ("UserName", "bob")]).await);
    let listed = async { while bob.send(Ask::new("GET", "/team?list-type=2")).await.status != 200 {} };
    tokio::time::timeout(SOON, listed).await.expect("the policy of the group holds");
    refused(&iam(root, "DeletePolicy", &[("PolicyArn", &arn)]).await, 409, "DeleteConflict");
    refused(&iam(root, "DeleteGroup", &[("GroupName", "team")]).await, 409, "DeleteConflict");
    ok(iam(root, "RemoveUserFromGroup", &[("GroupName", "team"), ("UserName", "bob")]).await);
    expect(&soon_refused(bob, Ask::new("GET", "/team?list-type=2")).await, 403, "AccessDenied");
    ok(iam(root, "DetachGroupPolicy", &[("GroupName", "team"), ("PolicyArn", &arn)]).await);
    ok(iam(root, "DeleteGroup", &[("GroupName", "team")]).await);
    ok(iam(root, "DeletePolicy", &[("PolicyArn", &arn)]).await);
}

/// Another spelling of a name, another path in an ARN, or a new name gives no rights.
async fn rights_are_for_what_is_changed(root: &Client, bob: &Client) {
    let account = ok(iam(root, "GetUser", &[]).await).element("UserId").expect("the root user has the account's id");
    let some = format!(
        r#"{{"Version":"2012-10-17","Statement":[
            {{"Effect":"Allow","Action":"iam:*","Resource":["arn:aws:iam::{account}:user/*","arn:aws:iam::{account}:policy/dev/*"]}},
            {{"Effect":"Deny","Action":"iam:*","Resource":"arn:aws:iam::{account}:user/admin"}}]}}"#
    );
    ok(iam(root, "PutUserPolicy", &[("UserName", "bob"), ("PolicyName", "iam"), ("PolicyDocument", &some)]).await);
    ok(iam(root, "CreateUser", &[("UserName", "admin")]).await);
    let allowed = async { while iam(bob, "GetUser", &[("UserName", "bob")]).await.status != 200 {} };
    tokio::time::timeout(SOON, allowed).await.expect("the policy holds");
    let all = r#"{"Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}"#;
    let policy = ok(iam(root, "CreatePolicy", &[("PolicyName", "admins"), ("PolicyDocument", READS)]).await);
    let arn = policy.element("Arn").expect("a policy has an ARN");
    let elsewhere = arn.replace("policy/", "policy/dev/");
    let version = |arn| [("PolicyArn", arn), ("PolicyDocument", all), ("SetAsDefault", "true")];
    refused(&iam(bob, "CreatePolicyVersion", &version(&arn)).await, 403, "AccessDenied");
    refused(&iam(bob, "CreatePolicyVersion", &version(&elsewhere)).await, 403, "AccessDenied");
    refused(&iam(root, "CreatePolicyVersion", &version(&elsewhere)).await, 404, "NoSuchEntity");
    // A parameter that the action does not use gives no right to what it does.
    let new = [("PolicyName", "all"), ("PolicyDocument", all), ("PolicyArn", &elsewhere)];
    refused(&iam(bob, "CreatePolicy", &new).await, 403, "AccessDenied");
    refused(&iam(bob, "CreateAccessKey", &[("UserName", "ADMIN")]).await, 403, "AccessDenied");
    refused(&iam(bob, "UpdateUser", &[("UserName", "bob"), ("NewUserName", "admin")]).await, 403, "AccessDenied");
    ok(iam(root, "DeletePolicy", &[("PolicyArn", &arn)]).await);
    ok(iam(root, "DeleteUser", &[("UserName", "admin")]).await);
    ok(iam(root, "DeleteUserPolicy", &[("UserName", "bob"), ("PolicyName", "iam")]).await);
}

/// A role gives its rights to those whom it trusts, and only as long as it exists.
async fn roles_and_sessions(root: &Client, bob: &Client) {
    let account = ok(iam(root, "GetUser", &[]).await).element("UserId").expect("the root user has the account's id");
    let trust = |who: &str| {
        format!(r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{who}"}},"Action":"sts:AssumeRole"}}}}"#)
    };
    ok(iam(root, "CreateUser", &[("UserName", "eve")]).await);
    let nobody = trust(&format!("arn:aws:iam::{account}:user/eve"));
    let role = [("RoleName", "reader"), ("AssumeRolePolicyDocument", &nobody)];
    let arn = ok(iam(root, "CreateRole", &role).await).element("Arn").expect("a role has an ARN");
    let read = r#"{"Statement":{"Effect":"Allow","Action":"s3:GetObject","Resource":"arn:aws:s3:::team/*"}}"#;
    let own = [("RoleName", "reader"), ("PolicyName", "read"), ("PolicyDocument", read)];
    ok(iam(root, "PutRolePolicy", &own).await);

    let assume = async |client: &Client, arn: &str| {
        let sts = Client { service: "sts", ..client.clone() };
        let form = format!("Action=AssumeRole&Version=2011-06-15&RoleSessionName=s1&RoleArn={arn}");
        sts.send(Ask::new("POST", "/").body(form)).await
    };
    refused(&assume(bob, &arn).await, 403, "AccessDenied");
    refused(&assume(bob, &arn.replace("reader", "other")).await, 403, "AccessDenied");
    let trusted = trust(&format!("arn:aws:iam::{account}:user/bob"));
    ok(iam(root, "UpdateAssumeRolePolicy", &[("RoleName", "reader"), ("PolicyDocument", &trusted)]).await);
    let session = with_session(bob, ok(assume(bob, &arn).await));
    let who = Client { service: "sts", ..session.0.clone() };
    let who = who.send(session.1(Ask::new("POST", "/").body("Action=GetCallerIdentity"))).await;
    assert!(ok(who).element("Arn").is_some_and(|arn| arn.ends_with(":assumed-role/reader/s1")));

    assert_eq!(root.send(Ask::new("PUT", "/team/eve/a").body("x")).await.status, 200);
    let (client, with_token) = &session;
    let get = || Ask::new("GET", "/team/eve/a");
    ok(client.send(with_token(get())).await);
    expect(&client.send(with_token(Ask::new("DELETE", "/team/eve/a"))).await, 403, "AccessDenied");
    expect(&client.send(get()).await, 403, "InvalidAccessKeyId");
    expect(&client.send(get().header("x-amz-security-token", "AAAA")).await, 400, "InvalidToken");
    // A token belongs to its own key.
    expect(&bob.send(with_token(get())).await, 400, "InvalidToken");

    // A session can be begun with fewer rights than the role has.
    let assume_limited = async |resource: &str| {
        let policy = format!(r#"{{"Statement":{{"Effect":"Allow","Action":"s3:*","Resource":"{resource}"}}}}"#);
        assume(bob, &format!("{arn}&Policy={}", encoded(&policy))).await
    };
    for (resource, status) in [("arn:aws:s3:::team/*", 200), ("arn:aws:s3:::team/bob/*", 403)] {
        let (client, with_token) = with_session(bob, ok(assume_limited(resource).await));
        assert_eq!(client.send(with_token(get())).await.status, status, "{resource}");
        assert_eq!(client.send(with_token(Ask::new("DELETE", "/team/eve/a"))).await.status, 403, "{resource}");
    }
    refused(&assume(bob, &format!("{arn}&Policy=x")).await, 400, "MalformedPolicyDocument");
    refused(&assume_limited(&format!("arn:aws:s3:::{}", "x".repeat(2_048))).await, 400, "ValidationError");

    // A role of the same name is another role.
    ok(iam(root, "DeleteRolePolicy", &own[..2]).await);
    expect(&soon_refused(client, with_token(get())).await, 403, "AccessDenied");
    ok(iam(root, "DeleteRole", &role[..1]).await);
    ok(iam(root, "CreateRole", &role).await);
    expect(&client.send(with_token(get())).await, 400, "InvalidToken");
    ok(iam(root, "DeleteRole", &role[..1]).await);
    ok(iam(root, "DeleteUser", &[("UserName", "eve")]).await);
    assert_eq!(root.send(Ask::new("DELETE", "/team/eve/a")).await.status, 204);
}

/// The client with the credentials in an answer, and what adds its token to a request.
pub(super) fn with_session(client: &Client, answer: Answer) -> (Client, impl Fn(Ask) -> Ask + use<>) {
    let text = |element| answer.element(element).expect("credentials have it");
    let client = Client { access_key: text("AccessKeyId"), secret: text("SecretAccessKey"), ..client.clone() };
    let token = text("SessionToken");
    (client, move |ask: Ask| ask.header("x-amz-security-token", &token))
}

async fn what_is_wrong_is_named(root: &Client) {
    let bob = ("UserName", "bob");
    for (action, parameters, status, code) in [
        ("CreateUser", vec![bob], 409, "EntityAlreadyExists"),
        ("CreateUser", vec![("UserName", "b b")], 400, "ValidationError"),
        ("CreateUser", vec![], 400, "ValidationError"),
        ("GetUser", vec![("UserName", "eve")], 404, "NoSuchEntity"),
        ("DeleteUser", vec![bob], 409, "DeleteConflict"),
        ("PutUserPolicy", vec![bob, ("PolicyName", "p"), ("PolicyDocument", "{}")], 400, "MalformedPolicyDocument"),
        ("CreateAccessKey", vec![], 400, "ValidationError"),
        ("CreateUser", vec![("UserName", "eve"), ("PermissionsBoundary", "arn")], 400, "ValidationError"),
        ("CreateRocket", vec![], 400, "InvalidAction"),
    ] {
        refused(&iam(root, action, &parameters).await, status, code);
    }
    let for_s3 = root.send(Ask::new("POST", "/").body("Action=ListUsers")).await;
    refused(&for_s3, 400, "AuthorizationHeaderMalformed");
    let for_iam = Client { service: "iam", ..root.clone() };
    expect(&for_iam.send(Ask::new("GET", "/team")).await, 400, "AuthorizationHeaderMalformed");
    let nobody = root
        .raw(b"POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 16\r\n\r\nAction=ListUsers")
        .await;
    refused(&nobody, 403, "AccessDenied");
}

async fn a_user_loses_its_rights_at_once(root: &Client, bob: &Client) {
    let get = Ask::new("GET", "/team/bob/a");
    let key = [("UserName", "bob"), ("AccessKeyId", bob.access_key.as_str())];
    ok(iam(root, "UpdateAccessKey", &[key[0], key[1], ("Status", "Inactive")]).await);
    expect(&soon_refused(bob, get.clone()).await, 403, "AccessDenied");
    ok(iam(root, "UpdateAccessKey", &[key[0], key[1], ("Status", "Active")]).await);
    soon_allowed(bob, get.clone()).await;

    ok(iam(root, "DeleteUserPolicy", &[("UserName", "bob"), ("PolicyName", "own")]).await);
    expect(&soon_refused(bob, get.clone()).await, 403, "AccessDenied");
    ok(iam(root, "DeleteAccessKey", &key).await);
    ok(iam(root, "DeleteUser", &[("UserName", "bob")]).await);
    let gone = async { while bob.send(get.clone()).await.error().1 != "InvalidAccessKeyId" {} };
    tokio::time::timeout(SOON, gone).await.expect("a deleted key is unknown");
}
