//! Tests for principals in bucket policies and trust policies, and for session durations.

use super::{
    assert_error,
    client::{Client, TestRequest, TestResponse},
    identities::{
        assert_rejected, call_iam, create_user_client, expect_ok, percent_encode, retry_until_allowed,
        retry_until_rejected, session_client,
    },
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use time::{Duration, OffsetDateTime, format_description::well_known::Rfc3339};

fn trust_policy(principal_field: &str, principal: &str) -> String {
    format!(
        r#"{{"Statement":{{"Effect":"Allow","{principal_field}":{{"AWS":"{principal}"}},"Action":"sts:AssumeRole"}}}}"#
    )
}

/// Returns a request that sets the policy of the test bucket, which is called `names`.
fn put_policy_request(effect: &str, principal_field: &str, principal: &str, extra_fields: &str) -> TestRequest {
    let resource = r#"["arn:aws:s3:::names","arn:aws:s3:::names/*"]"#;
    TestRequest::new("PUT", "/names?policy").body(format!(
        r#"{{"Statement":{{"Effect":"{effect}","{principal_field}":{{"AWS":"{principal}"}},"Action":"s3:*","Resource":{resource}{extra_fields}}}}}"#
    ))
}

async fn call_sts(client: &Client, form: &str) -> TestResponse {
    let client = Client { signing_service: "sts", ..client.clone() };
    client.send(TestRequest::new("POST", "/").body(format!("Version=2011-06-15&{form}"))).await
}

pub async fn run_all(root: &Client) {
    assert_eq!(root.send(TestRequest::new("PUT", "/names")).await.status, 200);
    assert_eq!(root.send(TestRequest::new("PUT", "/names/a").body("x")).await.status, 200);
    let account = expect_ok(call_iam(root, "GetUser", &[]).await)
        .element_text("UserId")
        .expect("the root user has the account's id");
    check_recreated_user_is_new_principal(root, &account).await;
    check_invalid_principals_are_rejected(root, &account).await;
    check_role_id_and_session_duration(root, &account).await;
    assert_eq!(root.send(TestRequest::new("DELETE", "/names?policy")).await.status, 204);
    assert_eq!(root.send(TestRequest::new("DELETE", "/names/a")).await.status, 204);
    assert_eq!(root.send(TestRequest::new("DELETE", "/names")).await.status, 204);
}

async fn check_recreated_user_is_new_principal(root: &Client, account: &str) {
    let user_name = [("UserName", "carl")];
    let id =
        expect_ok(call_iam(root, "CreateUser", &user_name).await).element_text("UserId").expect("a user has an id");
    let carl = create_user_client(root, "carl").await;
    let arn = format!("arn:aws:iam::{account}:user/carl");
    let get = TestRequest::new("GET", "/names/a");
    let get_policy_request = TestRequest::new("GET", "/names?policy");
    let put_allow_policy = put_policy_request("Allow", "Principal", &arn, "");
    assert_eq!(root.send(put_allow_policy.clone()).await.status, 204);
    expect_ok(carl.send(get.clone()).await);
    assert_eq!(root.send(get_policy_request.clone()).await.body, put_allow_policy.body);

    let document = trust_policy("Principal", &arn);
    let role_parameters = [("RoleName", "carls"), ("AssumeRolePolicyDocument", document.as_str())];
    let trust_policy_in = |response: TestResponse| expect_ok(response).element_text("AssumeRolePolicyDocument");
    let encoded_policy = |principal: &str| {
        Some(utf8_percent_encode(&trust_policy("Principal", principal), NON_ALPHANUMERIC).to_string())
    };
    assert_eq!(trust_policy_in(call_iam(root, "CreateRole", &role_parameters).await), encoded_policy(&arn));

    expect_ok(call_iam(root, "UpdateUser", &[user_name[0], ("NewPath", "/x/")]).await);
    let new_arn = arn.replace("user/", "user/x/");
    assert_eq!(
        root.send(get_policy_request.clone()).await.body,
        put_policy_request("Allow", "Principal", &new_arn, "").body
    );
    assert_eq!(trust_policy_in(call_iam(root, "GetRole", &role_parameters[..1]).await), encoded_policy(&new_arn));
    expect_ok(carl.send(get.clone()).await);

    expect_ok(call_iam(root, "DeleteAccessKey", &[user_name[0], ("AccessKeyId", &carl.access_key)]).await);
    expect_ok(call_iam(root, "DeleteUser", &user_name).await);
    expect_ok(call_iam(root, "CreateUser", &user_name).await);

    let new_carl = create_user_client(root, "carl").await;
    assert_error(&new_carl.send(get).await, 403, "AccessDenied");
    assert_eq!(root.send(get_policy_request).await.body, put_policy_request("Allow", "Principal", &id, "").body);
    assert_eq!(trust_policy_in(call_iam(root, "ListRoles", &[]).await), encoded_policy(&id));
    expect_ok(call_iam(root, "DeleteRole", &role_parameters[..1]).await);
    expect_ok(call_iam(root, "DeleteAccessKey", &[user_name[0], ("AccessKeyId", &new_carl.access_key)]).await);
    expect_ok(call_iam(root, "DeleteUser", &user_name).await);
}

async fn check_invalid_principals_are_rejected(root: &Client, account: &str) {
    let unknown_user = format!("arn:aws:iam::{account}:user/nobody");
    let root_arn = format!("arn:aws:iam::{account}:root");
    for (effect, principal_field, principal) in [
        ("Deny", "Principal", unknown_user.as_str()),
        ("Deny", "Principal", "AIDAAAAAAAAAAAAAAAAAA"),
        ("Allow", "NotPrincipal", &root_arn),
    ] {
        assert_error(
            &root.send(put_policy_request(effect, principal_field, principal, "")).await,
            400,
            "MalformedPolicy",
        );
    }

    for (principal_field, principal) in [("Principal", &unknown_user), ("NotPrincipal", &root_arn)] {
        let role_parameters =
            [("RoleName", "nobodys"), ("AssumeRolePolicyDocument", &trust_policy(principal_field, principal))];
        assert_rejected(&call_iam(root, "CreateRole", &role_parameters).await, 400, "MalformedPolicyDocument");
    }
}

/// A bucket policy can deny access to everyone except one role. A session created by role chaining lasts at most an
/// hour.
async fn check_role_id_and_session_duration(root: &Client, account: &str) {
    expect_ok(call_iam(root, "CreateUser", &[("UserName", "dora")]).await);
    let dora = create_user_client(root, "dora").await;
    let document = trust_policy("Principal", account);
    let role_parameters =
        [("RoleName", "only"), ("AssumeRolePolicyDocument", document.as_str()), ("MaxSessionDuration", "43200")];
    let response = expect_ok(call_iam(root, "CreateRole", &role_parameters).await);
    let role_field = |element| response.element_text(element).expect("the response has this element");
    let allow_all = r#"{"Statement":{"Effect":"Allow","Action":["s3:*","sts:AssumeRole"],"Resource":"*"}}"#;
    let role_policy_parameters = [("RoleName", "only"), ("PolicyName", "all"), ("PolicyDocument", allow_all)];
    let user_policy_parameters = [("UserName", "dora"), role_policy_parameters[1], role_policy_parameters[2]];
    expect_ok(call_iam(root, "PutRolePolicy", &role_policy_parameters).await);
    expect_ok(call_iam(root, "PutUserPolicy", &user_policy_parameters).await);
    retry_until_allowed(&dora, TestRequest::new("GET", "/names/a")).await;

    let assume_role_form = |seconds: u32| {
        format!(
            "Action=AssumeRole&RoleSessionName=job&RoleArn={}&DurationSeconds={seconds}",
            percent_encode(&role_field("Arn"))
        )
    };

    let (role_client, with_session_token) =
        session_client(&dora, expect_ok(call_sts(&dora, &assume_role_form(43_200)).await));
    let except_role_condition =
        format!(r#","Condition":{{"StringNotLike":{{"aws:userid":["{}:*","{account}"]}}}}"#, role_field("RoleId"));
    assert_eq!(root.send(put_policy_request("Deny", "Principal", "*", &except_role_condition)).await.status, 204);
    expect_ok(role_client.send(with_session_token(TestRequest::new("GET", "/names/a"))).await);
    assert_error(&retry_until_rejected(&dora, TestRequest::new("GET", "/names/a")).await, 403, "AccessDenied");

    let session_sts_client = Client { signing_service: "sts", ..role_client };
    let assume_again = async |seconds| {
        session_sts_client.send(with_session_token(TestRequest::new("POST", "/").body(assume_role_form(seconds)))).await
    };
    assert_rejected(&assume_again(3_601).await, 400, "ValidationError");
    expect_ok(assume_again(3_600).await);

    let session_duration = async |client: &Client, seconds: u32| {
        let response = expect_ok(call_sts(client, &format!("Action=GetSessionToken&DurationSeconds={seconds}")).await);
        let expires_at =
            OffsetDateTime::parse(&response.element_text("Expiration").expect("an end"), &Rfc3339).expect("a date");
        expires_at - OffsetDateTime::from(std::time::SystemTime::from(client.env.clock.wall_time()))
    };

    assert!(session_duration(&dora, 129_600).await > Duration::hours(35));
    assert_rejected(&call_sts(&dora, "Action=GetSessionToken&DurationSeconds=129601").await, 400, "ValidationError");
    assert!(session_duration(root, 43_200).await <= Duration::hours(1));

    expect_ok(call_iam(root, "DeleteUserPolicy", &user_policy_parameters[..2]).await);
    expect_ok(call_iam(root, "DeleteAccessKey", &[user_policy_parameters[0], ("AccessKeyId", &dora.access_key)]).await);
    expect_ok(call_iam(root, "DeleteUser", &user_policy_parameters[..1]).await);
    expect_ok(call_iam(root, "DeleteRolePolicy", &role_policy_parameters[..2]).await);
    expect_ok(call_iam(root, "DeleteRole", &role_policy_parameters[..1]).await);
}
