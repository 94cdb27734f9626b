//! Tests for the IAM and STS behaviour that Terraform and the AWS tools expect, run as a user with full permissions.

use super::{
    client::{Client, TestRequest, TestResponse},
    identities::{PROPAGATION_TIMEOUT, assert_rejected, call_iam, create_user_client, expect_ok, retry_until_rejected},
};

const ALLOW_ALL_POLICY: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}"#;
const ROLE_NAME_PARAMETER: (&str, &str) = ("RoleName", "deployer");

pub async fn run_all(root: &Client) {
    expect_ok(call_iam(root, "CreateUser", &[("UserName", "admin"), ("Tags", "")]).await);
    expect_ok(
        call_iam(
            root,
            "PutUserPolicy",
            &[("UserName", "admin"), ("PolicyName", "all"), ("PolicyDocument", ALLOW_ALL_POLICY)],
        )
        .await,
    );

    let admin = create_user_client(root, "admin").await;
    let until_allowed = async { while call_iam(&admin, "GetUser", &[]).await.status != 200 {} };
    tokio::time::timeout(PROPAGATION_TIMEOUT, until_allowed).await.expect("the policy takes effect");
    check_roles(&admin, root).await;
    check_empty_credential_lists(&admin).await;
    check_get_requests(&admin).await;
    check_aws_managed_policies(&admin).await;
    check_size_and_name_limits(&admin).await;
    check_limited_permissions(&admin).await;
    check_rejected_requests(&admin).await;
}

fn body_contains(response: &TestResponse, text: &str) -> bool {
    response.text().contains(text)
}

async fn check_roles(admin: &Client, root: &Client) {
    let account = expect_ok(call_iam(root, "GetUser", &[]).await)
        .element_text("UserId")
        .expect("the root user has the account's id");
    let trust_policy = format!(
        r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{account}"}},"Action":["sts:AssumeRole","sts:TagSession"]}}}}"#
    );
    let parameters = [ROLE_NAME_PARAMETER, ("AssumeRolePolicyDocument", &trust_policy), ("Description", "old")];
    expect_ok(call_iam(admin, "CreateRole", &parameters).await);

    for (action, extra_parameters) in [
        ("TagRole", &[("Tags.member.1.Key", "team"), ("Tags.member.1.Value", "a")][..]),
        ("ListRoleTags", &[]),
        ("UntagRole", &[("TagKeys.member.1", "team")]),
        ("ListInstanceProfilesForRole", &[]),
    ] {
        expect_ok(call_iam(admin, action, &[&[ROLE_NAME_PARAMETER], extra_parameters].concat()).await);
    }

    let update_response =
        expect_ok(call_iam(admin, "UpdateRole", &[ROLE_NAME_PARAMETER, ("MaxSessionDuration", "7200")]).await);
    assert!(
        body_contains(&update_response, "<UpdateRoleResult>"),
        "clients require the result element, even though it is empty"
    );
    let description_response =
        expect_ok(call_iam(admin, "UpdateRoleDescription", &[ROLE_NAME_PARAMETER, ("Description", "new")]).await);
    assert_eq!(description_response.element_text("Description").as_deref(), Some("new"));
    expect_ok(call_iam(admin, "UpdateRole", &[ROLE_NAME_PARAMETER, ("Description", "")]).await);

    let role = expect_ok(call_iam(admin, "GetRole", &[ROLE_NAME_PARAMETER]).await);
    assert_eq!(
        (role.element_text("Description"), role.element_text("MaxSessionDuration")),
        (None, Some("7200".into()))
    );
    let sts_client = Client { signing_service: "sts", ..admin.clone() };
    let arn = role.element_text("Arn").expect("a role has an ARN");
    let assume_role =
        |name| TestRequest::new("POST", "/").body(format!("Action=AssumeRole&RoleArn={arn}&RoleSessionName={name}"));
    assert_rejected(&sts_client.send(assume_role("x")).await, 400, "ValidationError");
    expect_ok(sts_client.send(assume_role("xy&Tags.member.1.Key=team&Tags.member.1.Value=a")).await);

    let skipped_tag_index_response =
        sts_client.send(assume_role("xy&Tags.member.2.Key=team&Tags.member.2.Value=a")).await;
    assert_rejected(&skipped_tag_index_response, 400, "ValidationError");
    assert!(body_contains(&skipped_tag_index_response, "Tags.member.2"), "{skipped_tag_index_response:?}");
    expect_ok(sts_client.send(assume_role("xy")).await);
    expect_ok(call_iam(admin, "DeleteRole", &[ROLE_NAME_PARAMETER]).await);
}

/// Checks that the calls that list MFA devices, SSH keys and similar credentials return empty lists. Bulkhead has no
/// such credentials, but clients make these calls before they delete a user.
async fn check_empty_credential_lists(admin: &Client) {
    for action in [
        "ListMFADevices",
        "ListVirtualMFADevices",
        "ListSSHPublicKeys",
        "ListSigningCertificates",
        "ListServiceSpecificCredentials",
    ] {
        assert!(body_contains(&expect_ok(call_iam(admin, action, &[]).await), "<IsTruncated>false"), "{action}");
    }

    assert_rejected(&call_iam(admin, "DeleteLoginProfile", &[]).await, 404, "NoSuchEntity");
}

/// AWS managed policies can be read and attached, but not changed.
async fn check_aws_managed_policies(admin: &Client) {
    let aws_policy = ("PolicyArn", "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess");
    let user = ("UserName", "auditor");
    expect_ok(call_iam(admin, "CreateUser", &[user]).await);
    expect_ok(call_iam(admin, "AttachUserPolicy", &[user, aws_policy]).await);
    let auditor = create_user_client(admin, user.1).await;
    expect_ok(auditor.send(TestRequest::new("GET", "/team?list-type=2")).await);
    assert_rejected(&auditor.send(TestRequest::new("PUT", "/team/a").body("x")).await, 403, "AccessDenied");

    let attached_policies = expect_ok(call_iam(admin, "ListAttachedUserPolicies", &[user]).await);
    assert_eq!(attached_policies.element_text("PolicyName").as_deref(), Some("AmazonS3ReadOnlyAccess"));
    let policy = expect_ok(call_iam(admin, "GetPolicy", &[aws_policy]).await);
    assert_eq!(
        (policy.element_text("Arn").as_deref(), policy.element_text("AttachmentCount")),
        (Some(aws_policy.1), Some("1".into()))
    );

    let version = expect_ok(call_iam(admin, "GetPolicyVersion", &[aws_policy, ("VersionId", "v1")]).await);
    assert!(version.element_text("Document").is_some_and(|text| text.contains("s3%3AGet")));
    for (scope, is_listed) in [("All", true), ("AWS", true), ("Local", false)] {
        assert_eq!(
            body_contains(&expect_ok(call_iam(admin, "ListPolicies", &[("Scope", scope)]).await), aws_policy.1),
            is_listed,
            "{scope}"
        );
    }

    for (action, extra_parameters) in [
        ("DeletePolicy", &[][..]),
        ("CreatePolicyVersion", &[("PolicyDocument", ALLOW_ALL_POLICY)]),
        ("TagPolicy", &[("Tags.member.1.Key", "a")]),
    ] {
        assert_rejected(
            &call_iam(admin, action, &[&[aws_policy], extra_parameters].concat()).await,
            403,
            "AccessDenied",
        );
    }

    let unknown_policy = ("PolicyArn", "arn:aws:iam::aws:policy/AmazonEC2FullAccess");
    assert_rejected(&call_iam(admin, "AttachUserPolicy", &[user, unknown_policy]).await, 404, "NoSuchEntity");

    expect_ok(call_iam(admin, "DetachUserPolicy", &[user, aws_policy]).await);
    assert_rejected(
        &retry_until_rejected(&auditor, TestRequest::new("GET", "/team?list-type=2")).await,
        403,
        "AccessDenied",
    );
    expect_ok(call_iam(admin, "DeleteAccessKey", &[user, ("AccessKeyId", &auditor.access_key)]).await);
    expect_ok(call_iam(admin, "DeleteUser", &[user]).await);
}

async fn check_size_and_name_limits(admin: &Client) {
    let padded_policy = ALLOW_ALL_POLICY.replace(':', &format!(":{}", " ".repeat(3_000)));
    let policy = expect_ok(
        call_iam(admin, "CreatePolicy", &[("PolicyName", "spaced"), ("PolicyDocument", &padded_policy)]).await,
    );
    let arn = policy.element_text("Arn").expect("a policy has an ARN");
    expect_ok(call_iam(admin, "DeletePolicy", &[("PolicyArn", &arn)]).await);

    let long_name = "g".repeat(128);
    expect_ok(call_iam(admin, "CreateGroup", &[("GroupName", "short")]).await);
    expect_ok(call_iam(admin, "UpdateGroup", &[("GroupName", "short"), ("NewGroupName", &long_name)]).await);
    expect_ok(call_iam(admin, "DeleteGroup", &[("GroupName", &long_name)]).await);
}

/// Checks that list calls are authorized for the resources that they list, and that `GetAccessKeyLastUsed` is
/// authorized for the user who owns the key.
async fn check_limited_permissions(admin: &Client) {
    let policy = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"iam:List*","Resource":"arn:aws:iam::*:*"},
        {"Effect":"Allow","Action":"iam:GetAccessKeyLastUsed","Resource":"arn:aws:iam::*:user/${aws:username}"}]}"#;
    let user = ("UserName", "viewer");
    expect_ok(call_iam(admin, "CreateUser", &[user]).await);
    expect_ok(call_iam(admin, "PutUserPolicy", &[user, ("PolicyName", "some"), ("PolicyDocument", policy)]).await);

    let viewer = create_user_client(admin, user.1).await;
    for action in ["ListUsers", "ListRoles", "ListGroups"] {
        expect_ok(call_iam(&viewer, action, &[]).await);
    }

    expect_ok(call_iam(&viewer, "GetAccessKeyLastUsed", &[("AccessKeyId", &viewer.access_key)]).await);
    for other_key in [&admin.access_key, "AKIAAAAAAAAAAAAAAAAA"] {
        assert_rejected(
            &call_iam(&viewer, "GetAccessKeyLastUsed", &[("AccessKeyId", other_key)]).await,
            403,
            "AccessDenied",
        );
    }

    expect_ok(call_iam(admin, "DeleteUserPolicy", &[user, ("PolicyName", "some")]).await);
    expect_ok(call_iam(admin, "DeleteAccessKey", &[user, ("AccessKeyId", &viewer.access_key)]).await);
    expect_ok(call_iam(admin, "DeleteUser", &[user]).await);
}

async fn check_get_requests(admin: &Client) {
    let sts_client = Client { signing_service: "sts", ..admin.clone() };
    let get_caller_identity = || TestRequest::new("GET", "/?Action=GetCallerIdentity&Version=2011-06-15");
    assert!(
        expect_ok(sts_client.send(get_caller_identity()).await)
            .element_text("Arn")
            .is_some_and(|arn| arn.ends_with(":user/admin"))
    );
    let client_with_unknown_key = Client { access_key: "AKIAAAAAAAAAAAAAAAAA".into(), ..sts_client };
    assert_rejected(&client_with_unknown_key.send(get_caller_identity()).await, 403, "InvalidClientTokenId");
}

async fn check_rejected_requests(admin: &Client) {
    for (action, parameters, code) in [
        ("CreateInstanceProfile", &[("InstanceProfileName", "p")][..], "InvalidAction"),
        ("CreateUser", &[("PermissionsBoundary", "arn"), ("UserName", "eve")], "ValidationError"),
        // Clients could not parse a response that contains this control character.
        ("CreateUser", &[("Tags.member.1.Value", "\u{1}"), ("UserName", "eve")], "ValidationError"),
    ] {
        let response = call_iam(admin, action, parameters).await;
        assert_rejected(&response, 400, code);
        let expected_name = if code == "InvalidAction" { action } else { parameters[0].0 };
        assert!(body_contains(&response, expected_name), "the error does not mention {action} or its parameter");
    }

    let names: Vec<String> = (1..=51).map(|index| format!("Tags.member.{index}.Key")).collect();
    let mut tag_parameters: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), name.as_str())).collect();
    tag_parameters.push(("UserName", "eve"));
    assert_rejected(&call_iam(admin, "CreateUser", &tag_parameters).await, 409, "LimitExceeded");
}
