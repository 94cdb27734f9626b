//! Tests for an account's users through the IAM API: which actions they may perform, and how quickly a revocation takes
//! effect.

use super::{
    assert_error,
    client::{Client, TestRequest, TestResponse},
};
use std::time::Duration;

const OWN_PREFIX_POLICY: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":["s3:GetObject","s3:PutObject"],"Resource":"arn:aws:s3:::team/${aws:username}/*"}}"#;
/// How long a test waits for an IAM change to take effect. That normally takes less than a second, so only a broken
/// cell reaches this timeout.
pub(super) const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Signs and sends an IAM request with this action and these parameters.
pub(super) async fn call_iam(client: &Client, action: &str, parameters: &[(&str, &str)]) -> TestResponse {
    let mut form = format!("Action={action}&Version=2010-05-08");
    for (name, value) in parameters {
        form.push_str(&format!("&{name}={}", percent_encode(value)));
    }
    let client = Client { signing_service: "iam", ..client.clone() };
    client.send(TestRequest::new("POST", "/").body(form)).await
}

pub(super) fn percent_encode(value: &str) -> String {
    value.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

#[track_caller]
pub(super) fn expect_ok(response: TestResponse) -> TestResponse {
    assert_eq!(response.status, 200, "{}", response.text());
    response
}

#[track_caller]
pub(super) fn assert_rejected(response: &TestResponse, status: u16, code: &str) {
    assert_eq!(response.status_and_code(), (status, code.to_owned()), "{}", response.text());
}

/// Creates an access key for the existing user `name`, and returns a client that signs with it.
pub(super) async fn create_user_client(client: &Client, name: &str) -> Client {
    let response = expect_ok(call_iam(client, "CreateAccessKey", &[("UserName", name)]).await);
    let field = |element| response.element_text(element).expect("the response has this element");
    Client { access_key: field("AccessKeyId"), secret: field("SecretAccessKey"), ..client.clone() }
}

/// Retries a request until it is allowed, for at most [`PROPAGATION_TIMEOUT`].
pub(super) async fn retry_until_allowed(client: &Client, request: TestRequest) {
    let until_allowed = async { while client.send(request.clone()).await.status != 200 {} };
    tokio::time::timeout(PROPAGATION_TIMEOUT, until_allowed).await.expect("the policy takes effect");
}

/// Retries a request until it is rejected, for at most [`PROPAGATION_TIMEOUT`].
pub(super) async fn retry_until_rejected(client: &Client, request: TestRequest) -> TestResponse {
    let until_rejected = async {
        loop {
            let response = client.send(request.clone()).await;
            if response.status != 200 {
                return response;
            }
        }
    };

    tokio::time::timeout(PROPAGATION_TIMEOUT, until_rejected).await.expect("the change takes effect")
}

pub async fn run_all(root: &Client) {
    assert_eq!(root.send(TestRequest::new("PUT", "/team")).await.status, 200);
    let bob = check_user_policies(root).await;
    check_groups_and_managed_policies(root, &bob).await;
    check_permissions_apply_to_actual_resource(root, &bob).await;
    check_roles_and_sessions(root, &bob).await;
    check_error_codes(root).await;
    check_revocation_takes_effect(root, &bob).await;
}

async fn check_user_policies(root: &Client) -> Client {
    let user = expect_ok(call_iam(root, "CreateUser", &[("UserName", "bob")]).await);
    assert!(user.element_text("Arn").is_some_and(|arn| arn.ends_with(":user/bob")));
    let bob = create_user_client(root, "bob").await;
    let put = |key: &str| TestRequest::new("PUT", &format!("/team/{key}")).body("x");
    let denied_response = bob.send(put("bob/a")).await;
    assert_error(&denied_response, 403, "AccessDenied");
    let message = denied_response.element_text("Message").unwrap_or_default();
    assert!(message.contains("user/bob") && message.contains("s3:PutObject"), "{message}");

    let inline_policy_parameters = [("UserName", "bob"), ("PolicyName", "own"), ("PolicyDocument", OWN_PREFIX_POLICY)];
    expect_ok(call_iam(root, "PutUserPolicy", &inline_policy_parameters).await);
    let until_allowed = async { while bob.send(put("bob/a")).await.status != 200 {} };
    tokio::time::timeout(PROPAGATION_TIMEOUT, until_allowed).await.expect("the policy takes effect");
    assert_error(&bob.send(put("eve/a")).await, 403, "AccessDenied");
    assert_error(&bob.send(TestRequest::new("DELETE", "/team/bob/a")).await, 403, "AccessDenied");
    assert_error(&bob.send(TestRequest::new("GET", "/team?list-type=2")).await, 403, "AccessDenied");
    assert_error(&bob.send(TestRequest::new("GET", "/")).await, 403, "AccessDenied");
    assert_error(&bob.send(TestRequest::new("PUT", "/bobs")).await, 403, "AccessDenied");

    // Tagging an object during a PUT requires a separate permission.
    assert_error(&bob.send(put("bob/a").header("x-amz-tagging", "a=b")).await, 403, "AccessDenied");
    assert_rejected(&call_iam(&bob, "CreateUser", &[("UserName", "eve")]).await, 403, "AccessDenied");
    check_initiator_can_abort_upload(root, &bob).await;

    let sts_client = Client { signing_service: "sts", ..bob.clone() };
    let caller_identity = expect_ok(
        sts_client.send(TestRequest::new("POST", "/").body("Action=GetCallerIdentity&Version=2011-06-15")).await,
    );
    assert!(caller_identity.element_text("Arn").is_some_and(|arn| arn.ends_with(":user/bob")));
    bob
}

/// The initiator of an upload can abort it without the `s3:AbortMultipartUpload` permission. An explicit deny still
/// applies.
async fn check_initiator_can_abort_upload(root: &Client, bob: &Client) {
    let create_upload = async |client: &Client| {
        let create_response = expect_ok(client.send(TestRequest::new("POST", "/team/bob/large?uploads")).await);
        format!("/team/bob/large?uploadId={}", create_response.element_text("UploadId").expect("an upload"))
    };

    let own_upload = create_upload(bob).await;
    let other_upload = create_upload(root).await;
    assert_error(&bob.send(TestRequest::new("GET", &other_upload)).await, 403, "AccessDenied");
    assert_error(&bob.send(TestRequest::new("DELETE", &other_upload)).await, 403, "AccessDenied");
    expect_ok(bob.send(TestRequest::new("GET", &own_upload)).await);

    let deny_policy = r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"s3:AbortMultipartUpload","Resource":"arn:aws:s3:::team/*"}}"#;
    assert_eq!(root.send(TestRequest::new("PUT", "/team?policy").body(deny_policy)).await.status, 204);
    assert_error(&bob.send(TestRequest::new("DELETE", &own_upload)).await, 403, "AccessDenied");
    assert_eq!(root.send(TestRequest::new("DELETE", "/team?policy")).await.status, 204);
    assert_eq!(bob.send(TestRequest::new("DELETE", &own_upload)).await.status, 204);
    assert_eq!(root.send(TestRequest::new("DELETE", &other_upload)).await.status, 204);
}

async fn check_groups_and_managed_policies(root: &Client, bob: &Client) {
    let list_policy = r#"{"Statement":{"Effect":"Allow","Action":"s3:ListBucket","Resource":"arn:aws:s3:::team"}}"#;
    let policy =
        expect_ok(call_iam(root, "CreatePolicy", &[("PolicyName", "lists"), ("PolicyDocument", list_policy)]).await);
    let arn = policy.element_text("Arn").expect("a policy has an ARN");
    expect_ok(call_iam(root, "CreateGroup", &[("GroupName", "Team")]).await);
    expect_ok(call_iam(root, "AttachGroupPolicy", &[("GroupName", "team"), ("PolicyArn", &arn)]).await);
    expect_ok(call_iam(root, "AddUserToGroup", &[("GroupName", "team"), ("UserName", "bob")]).await);

    let until_allowed = async { while bob.send(TestRequest::new("GET", "/team?list-type=2")).await.status != 200 {} };
    tokio::time::timeout(PROPAGATION_TIMEOUT, until_allowed).await.expect("the group's policy takes effect");
    assert_rejected(&call_iam(root, "DeletePolicy", &[("PolicyArn", &arn)]).await, 409, "DeleteConflict");
    assert_rejected(&call_iam(root, "DeleteGroup", &[("GroupName", "team")]).await, 409, "DeleteConflict");
    expect_ok(call_iam(root, "RemoveUserFromGroup", &[("GroupName", "team"), ("UserName", "bob")]).await);
    assert_error(&retry_until_rejected(bob, TestRequest::new("GET", "/team?list-type=2")).await, 403, "AccessDenied");
    expect_ok(call_iam(root, "DetachGroupPolicy", &[("GroupName", "team"), ("PolicyArn", &arn)]).await);
    expect_ok(call_iam(root, "DeleteGroup", &[("GroupName", "team")]).await);
    expect_ok(call_iam(root, "DeletePolicy", &[("PolicyArn", &arn)]).await);
}

/// A caller gains no permissions by spelling a name differently, using another path in an ARN, or renaming a user.
async fn check_permissions_apply_to_actual_resource(root: &Client, bob: &Client) {
    let account = expect_ok(call_iam(root, "GetUser", &[]).await)
        .element_text("UserId")
        .expect("the root user has the account's id");
    let iam_policy = format!(
        r#"{{"Version":"2012-10-17","Statement":[
            {{"Effect":"Allow","Action":"iam:*","Resource":["arn:aws:iam::{account}:user/*","arn:aws:iam::{account}:policy/dev/*"]}},
            {{"Effect":"Deny","Action":"iam:*","Resource":"arn:aws:iam::{account}:user/admin"}}]}}"#
    );

    expect_ok(
        call_iam(root, "PutUserPolicy", &[("UserName", "bob"), ("PolicyName", "iam"), ("PolicyDocument", &iam_policy)])
            .await,
    );
    expect_ok(call_iam(root, "CreateUser", &[("UserName", "admin")]).await);

    let until_allowed = async { while call_iam(bob, "GetUser", &[("UserName", "bob")]).await.status != 200 {} };
    tokio::time::timeout(PROPAGATION_TIMEOUT, until_allowed).await.expect("the policy takes effect");
    let allow_all = r#"{"Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}"#;
    let policy = expect_ok(
        call_iam(root, "CreatePolicy", &[("PolicyName", "admins"), ("PolicyDocument", OWN_PREFIX_POLICY)]).await,
    );
    let arn = policy.element_text("Arn").expect("a policy has an ARN");
    let other_path_arn = arn.replace("policy/", "policy/dev/");
    let version_parameters = |arn| [("PolicyArn", arn), ("PolicyDocument", allow_all), ("SetAsDefault", "true")];
    assert_rejected(&call_iam(bob, "CreatePolicyVersion", &version_parameters(&arn)).await, 403, "AccessDenied");
    assert_rejected(
        &call_iam(bob, "CreatePolicyVersion", &version_parameters(&other_path_arn)).await,
        403,
        "AccessDenied",
    );
    assert_rejected(
        &call_iam(root, "CreatePolicyVersion", &version_parameters(&other_path_arn)).await,
        404,
        "NoSuchEntity",
    );

    // A parameter that the action does not use has no effect on authorization.
    let parameters = [("PolicyName", "all"), ("PolicyDocument", allow_all), ("PolicyArn", &other_path_arn)];
    assert_rejected(&call_iam(bob, "CreatePolicy", &parameters).await, 403, "AccessDenied");
    assert_rejected(&call_iam(bob, "CreateAccessKey", &[("UserName", "ADMIN")]).await, 403, "AccessDenied");
    assert_rejected(
        &call_iam(bob, "UpdateUser", &[("UserName", "bob"), ("NewUserName", "admin")]).await,
        403,
        "AccessDenied",
    );

    expect_ok(call_iam(root, "DeletePolicy", &[("PolicyArn", &arn)]).await);
    expect_ok(call_iam(root, "DeleteUser", &[("UserName", "admin")]).await);
    expect_ok(call_iam(root, "DeleteUserPolicy", &[("UserName", "bob"), ("PolicyName", "iam")]).await);
}

/// A role grants its permissions only to the principals that it trusts, and only while it exists.
async fn check_roles_and_sessions(root: &Client, bob: &Client) {
    let account = expect_ok(call_iam(root, "GetUser", &[]).await)
        .element_text("UserId")
        .expect("the root user has the account's id");
    let trust_policy = |principal: &str| {
        format!(r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{principal}"}},"Action":"sts:AssumeRole"}}}}"#)
    };
    expect_ok(call_iam(root, "CreateUser", &[("UserName", "eve")]).await);

    let trusts_eve = trust_policy(&format!("arn:aws:iam::{account}:user/eve"));
    let role_parameters = [("RoleName", "reader"), ("AssumeRolePolicyDocument", &trusts_eve)];
    let arn =
        expect_ok(call_iam(root, "CreateRole", &role_parameters).await).element_text("Arn").expect("a role has an ARN");
    let read_policy = r#"{"Statement":{"Effect":"Allow","Action":"s3:GetObject","Resource":"arn:aws:s3:::team/*"}}"#;
    let inline_policy_parameters = [("RoleName", "reader"), ("PolicyName", "read"), ("PolicyDocument", read_policy)];
    expect_ok(call_iam(root, "PutRolePolicy", &inline_policy_parameters).await);

    let assume_role = async |client: &Client, arn: &str| {
        let sts_client = Client { signing_service: "sts", ..client.clone() };
        let form = format!("Action=AssumeRole&Version=2011-06-15&RoleSessionName=s1&RoleArn={arn}");
        sts_client.send(TestRequest::new("POST", "/").body(form)).await
    };

    assert_rejected(&assume_role(bob, &arn).await, 403, "AccessDenied");
    assert_rejected(&assume_role(bob, &arn.replace("reader", "other")).await, 403, "AccessDenied");
    let trusts_bob = trust_policy(&format!("arn:aws:iam::{account}:user/bob"));
    expect_ok(
        call_iam(root, "UpdateAssumeRolePolicy", &[("RoleName", "reader"), ("PolicyDocument", &trusts_bob)]).await,
    );

    let session = session_client(bob, expect_ok(assume_role(bob, &arn).await));
    let sts_client = Client { signing_service: "sts", ..session.0.clone() };
    let caller_identity =
        sts_client.send(session.1(TestRequest::new("POST", "/").body("Action=GetCallerIdentity"))).await;
    assert!(expect_ok(caller_identity).element_text("Arn").is_some_and(|arn| arn.ends_with(":assumed-role/reader/s1")));

    assert_eq!(root.send(TestRequest::new("PUT", "/team/eve/a").body("x")).await.status, 200);
    let (client, with_session_token) = &session;
    let get = || TestRequest::new("GET", "/team/eve/a");
    expect_ok(client.send(with_session_token(get())).await);
    assert_error(
        &client.send(with_session_token(TestRequest::new("DELETE", "/team/eve/a"))).await,
        403,
        "AccessDenied",
    );
    assert_error(&client.send(get()).await, 403, "InvalidAccessKeyId");
    assert_error(&client.send(get().header("x-amz-security-token", "AAAA")).await, 400, "InvalidToken");

    // A session token is valid only with the access key that was issued with it.
    assert_error(&bob.send(with_session_token(get())).await, 400, "InvalidToken");

    // A session policy can restrict a session to fewer permissions than the role has.
    let assume_with_session_policy = async |resource: &str| {
        let policy = format!(r#"{{"Statement":{{"Effect":"Allow","Action":"s3:*","Resource":"{resource}"}}}}"#);
        assume_role(bob, &format!("{arn}&Policy={}", percent_encode(&policy))).await
    };

    for (resource, status) in [("arn:aws:s3:::team/*", 200), ("arn:aws:s3:::team/bob/*", 403)] {
        let (client, with_session_token) = session_client(bob, expect_ok(assume_with_session_policy(resource).await));
        assert_eq!(client.send(with_session_token(get())).await.status, status, "{resource}");
        assert_eq!(
            client.send(with_session_token(TestRequest::new("DELETE", "/team/eve/a"))).await.status,
            403,
            "{resource}"
        );
    }

    assert_rejected(&assume_role(bob, &format!("{arn}&Policy=x")).await, 400, "MalformedPolicyDocument");
    assert_rejected(
        &assume_with_session_policy(&format!("arn:aws:s3:::{}", "x".repeat(2_048))).await,
        400,
        "ValidationError",
    );

    // A recreated role with the same name does not honour the old role's sessions.
    expect_ok(call_iam(root, "DeleteRolePolicy", &inline_policy_parameters[..2]).await);
    assert_error(&retry_until_rejected(client, with_session_token(get())).await, 403, "AccessDenied");
    expect_ok(call_iam(root, "DeleteRole", &role_parameters[..1]).await);
    expect_ok(call_iam(root, "CreateRole", &role_parameters).await);
    assert_error(&client.send(with_session_token(get())).await, 400, "InvalidToken");
    expect_ok(call_iam(root, "DeleteRole", &role_parameters[..1]).await);
    expect_ok(call_iam(root, "DeleteUser", &[("UserName", "eve")]).await);
    assert_eq!(root.send(TestRequest::new("DELETE", "/team/eve/a")).await.status, 204);
}

/// Returns a client with the session credentials in `response`, and a function that adds the session token to a
/// request.
pub(super) fn session_client(
    client: &Client,
    response: TestResponse,
) -> (Client, impl Fn(TestRequest) -> TestRequest + use<>) {
    let field = |element| response.element_text(element).expect("the response has this element");
    let client = Client { access_key: field("AccessKeyId"), secret: field("SecretAccessKey"), ..client.clone() };
    let token = field("SessionToken");
    (client, move |request: TestRequest| request.header("x-amz-security-token", &token))
}

async fn check_error_codes(root: &Client) {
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
        assert_rejected(&call_iam(root, action, &parameters).await, status, code);
    }

    let signed_for_s3_response = root.send(TestRequest::new("POST", "/").body("Action=ListUsers")).await;
    assert_rejected(&signed_for_s3_response, 400, "AuthorizationHeaderMalformed");
    let iam_client = Client { signing_service: "iam", ..root.clone() };
    assert_error(&iam_client.send(TestRequest::new("GET", "/team")).await, 400, "AuthorizationHeaderMalformed");

    let anonymous_response = root
        .send_raw(b"POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 16\r\n\r\nAction=ListUsers")
        .await;
    assert_rejected(&anonymous_response, 403, "AccessDenied");
}

async fn check_revocation_takes_effect(root: &Client, bob: &Client) {
    let get = TestRequest::new("GET", "/team/bob/a");
    let key_parameters = [("UserName", "bob"), ("AccessKeyId", bob.access_key.as_str())];
    expect_ok(call_iam(root, "UpdateAccessKey", &[key_parameters[0], key_parameters[1], ("Status", "Inactive")]).await);
    assert_error(&retry_until_rejected(bob, get.clone()).await, 403, "AccessDenied");
    expect_ok(call_iam(root, "UpdateAccessKey", &[key_parameters[0], key_parameters[1], ("Status", "Active")]).await);
    retry_until_allowed(bob, get.clone()).await;

    expect_ok(call_iam(root, "DeleteUserPolicy", &[("UserName", "bob"), ("PolicyName", "own")]).await);
    assert_error(&retry_until_rejected(bob, get.clone()).await, 403, "AccessDenied");
    expect_ok(call_iam(root, "DeleteAccessKey", &key_parameters).await);
    expect_ok(call_iam(root, "DeleteUser", &[("UserName", "bob")]).await);
    let until_key_is_unknown =
        async { while bob.send(get.clone()).await.status_and_code().1 != "InvalidAccessKeyId" {} };
    tokio::time::timeout(PROPAGATION_TIMEOUT, until_key_is_unknown).await.expect("a deleted key is unknown");
}
