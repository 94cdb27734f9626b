//! What Terraform and AWS's tools expect of IAM and STS, for a user who may do everything.

use super::{
    client::{Answer, Ask, Client},
    identities::{SOON, as_user, iam, ok, refused, soon_refused},
};

const ALL: &str = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}"#;
const ROLE: (&str, &str) = ("RoleName", "deployer");

pub async fn all(root: &Client) {
    ok(iam(root, "CreateUser", &[("UserName", "admin"), ("Tags", "")]).await);
    ok(iam(root, "PutUserPolicy", &[("UserName", "admin"), ("PolicyName", "all"), ("PolicyDocument", ALL)]).await);
    let admin = as_user(root, "admin").await;
    let allowed = async { while iam(&admin, "GetUser", &[]).await.status != 200 {} };
    tokio::time::timeout(SOON, allowed).await.expect("the policy holds");
    roles(&admin, root).await;
    nothing_is_there(&admin).await;
    requests_with_get(&admin).await;
    policies_of_aws(&admin).await;
    sizes_and_names(&admin).await;
    some_rights(&admin).await;
    what_is_refused(&admin).await;
}

fn has(answer: &Answer, text: &str) -> bool {
    answer.text().contains(text)
}

async fn roles(admin: &Client, root: &Client) {
    let account = ok(iam(root, "GetUser", &[]).await).element("UserId").expect("the root user has the account's id");
    let trust = format!(
        r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{account}"}},"Action":["sts:AssumeRole","sts:TagSession"]}}}}"#
    );
    let new = [ROLE, ("AssumeRolePolicyDocument", &trust), ("Description", "old")];
    ok(iam(admin, "CreateRole", &new).await);
    for (action, more) in [
        ("TagRole", &[("Tags.member.1.Key", "team"), ("Tags.member.1.Value", "a")][..]),
        ("ListRoleTags", &[]),
        ("UntagRole", &[("TagKeys.member.1", "team")]),
        ("ListInstanceProfilesForRole", &[]),
    ] {
        ok(iam(admin, action, &[&[ROLE], more].concat()).await);
    }
    let updated = ok(iam(admin, "UpdateRole", &[ROLE, ("MaxSessionDuration", "7200")]).await);
    assert!(has(&updated, "<UpdateRoleResult>"), "clients look for the result, though it is empty");
    let described = ok(iam(admin, "UpdateRoleDescription", &[ROLE, ("Description", "new")]).await);
    assert_eq!(described.element("Description").as_deref(), Some("new"));
    ok(iam(admin, "UpdateRole", &[ROLE, ("Description", "")]).await);
    let role = ok(iam(admin, "GetRole", &[ROLE]).await);
    assert_eq!((role.element("Description"), role.element("MaxSessionDuration")), (None, Some("7200".into())));
    let sts = Client { service: "sts", ..admin.clone() };
    let arn = role.element("Arn").expect("a role has an ARN");
    let assume = |name| Ask::new("POST", "/").body(format!("Action=AssumeRole&RoleArn={arn}&RoleSessionName={name}"));
    refused(&sts.send(assume("x")).await, 400, "ValidationError");
    ok(sts.send(assume("xy&Tags.member.1.Key=team&Tags.member.1.Value=a")).await);
    let after_gap = sts.send(assume("xy&Tags.member.2.Key=team&Tags.member.2.Value=a")).await;
    refused(&after_gap, 400, "ValidationError");
    assert!(has(&after_gap, "Tags.member.2"), "{after_gap:?}");
    ok(sts.send(assume("xy")).await);
    ok(iam(admin, "DeleteRole", &[ROLE]).await);
}

/// Clients ask for all of this before they delete a user.
async fn nothing_is_there(admin: &Client) {
    for action in [
        "ListMFADevices",
        "ListVirtualMFADevices",
        "ListSSHPublicKeys",
        "ListSigningCertificates",
        "ListServiceSpecificCredentials",
    ] {
        assert!(has(&ok(iam(admin, action, &[]).await), "<IsTruncated>false"), "{action}");
    }
    refused(&iam(admin, "DeleteLoginProfile", &[]).await, 404, "NoSuchEntity");
}

/// They can be read and attached, and not changed.
async fn policies_of_aws(admin: &Client) {
    let aws = ("PolicyArn", "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess");
    let user = ("UserName", "auditor");
    ok(iam(admin, "CreateUser", &[user]).await);
    ok(iam(admin, "AttachUserPolicy", &[user, aws]).await);
    let auditor = as_user(admin, user.1).await;
    ok(auditor.send(Ask::new("GET", "/team?list-type=2")).await);
    refused(&auditor.send(Ask::new("PUT", "/team/a").body("x")).await, 403, "AccessDenied");

    let attached = ok(iam(admin, "ListAttachedUserPolicies", &[user]).await);
    assert_eq!(attached.element("PolicyName").as_deref(), Some("AmazonS3ReadOnlyAccess"));
    let policy = ok(iam(admin, "GetPolicy", &[aws]).await);
    assert_eq!((policy.element("Arn").as_deref(), policy.element("AttachmentCount")), (Some(aws.1), Some("1".into())));
    let version = ok(iam(admin, "GetPolicyVersion", &[aws, ("VersionId", "v1")]).await);
    assert!(version.element("Document").is_some_and(|text| text.contains("s3%3AGet")));
    for (scope, is_there) in [("All", true), ("AWS", true), ("Local", false)] {
        assert_eq!(has(&ok(iam(admin, "ListPolicies", &[("Scope", scope)]).await), aws.1), is_there, "{scope}");
    }
    for (action, more) in [
        ("DeletePolicy", &[][..]),
        ("CreatePolicyVersion", &[("PolicyDocument", ALL)]),
        ("TagPolicy", &[("Tags.member.1.Key", "a")]),
    ] {
        refused(&iam(admin, action, &[&[aws], more].concat()).await, 403, "AccessDenied");
    }
    let unknown = ("PolicyArn", "arn:aws:iam::aws:policy/AmazonEC2FullAccess");
    refused(&iam(admin, "AttachUserPolicy", &[user, unknown]).await, 404, "NoSuchEntity");

    ok(iam(admin, "DetachUserPolicy", &[user, aws]).await);
    refused(&soon_refused(&auditor, Ask::new("GET", "/team?list-type=2")).await, 403, "AccessDenied");
    ok(iam(admin, "DeleteAccessKey", &[user, ("AccessKeyId", &auditor.access_key)]).await);
    ok(iam(admin, "DeleteUser", &[user]).await);
}

async fn sizes_and_names(admin: &Client) {
    let spaced = ALL.replace(':', &format!(":{}", " ".repeat(3_000)));
    let policy = ok(iam(admin, "CreatePolicy", &[("PolicyName", "spaced"), ("PolicyDocument", &spaced)]).await);
    let arn = policy.element("Arn").expect("a policy has an ARN");
    ok(iam(admin, "DeletePolicy", &[("PolicyArn", &arn)]).await);

    let long = "g".repeat(128);
    ok(iam(admin, "CreateGroup", &[("GroupName", "short")]).await);
    ok(iam(admin, "UpdateGroup", &[("GroupName", "short"), ("NewGroupName", &long)]).await);
    ok(iam(admin, "DeleteGroup", &[("GroupName", &long)]).await);
}

/// Listings are allowed on what they list, and the use of a key on its user.
async fn some_rights(admin: &Client) {
    let some = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"iam:List*","Resource":"arn:aws:iam::*:*"},
        {"Effect":"Allow","Action":"iam:GetAccessKeyLastUsed","Resource":"arn:aws:iam::*:user/${aws:username}"}]}"#;
    let user = ("UserName", "viewer");
    ok(iam(admin, "CreateUser", &[user]).await);
    ok(iam(admin, "PutUserPolicy", &[user, ("PolicyName", "some"), ("PolicyDocument", some)]).await);
    let viewer = as_user(admin, user.1).await;
    for action in ["ListUsers", "ListRoles", "ListGroups"] {
        ok(iam(&viewer, action, &[]).await);
    }
    ok(iam(&viewer, "GetAccessKeyLastUsed", &[("AccessKeyId", &viewer.access_key)]).await);
    for other in [&admin.access_key, "AKIAAAAAAAAAAAAAAAAA"] {
        refused(&iam(&viewer, "GetAccessKeyLastUsed", &[("AccessKeyId", other)]).await, 403, "AccessDenied");
    }
    ok(iam(admin, "DeleteUserPolicy", &[user, ("PolicyName", "some")]).await);
    ok(iam(admin, "DeleteAccessKey", &[user, ("AccessKeyId", &viewer.access_key)]).await);
    ok(iam(admin, "DeleteUser", &[user]).await);
}

async fn requests_with_get(admin: &Client) {
    let sts = Client { service: "sts", ..admin.clone() };
    let who = || Ask::new("GET", "/?Action=GetCallerIdentity&Version=2011-06-15");
    assert!(ok(sts.send(who()).await).element("Arn").is_some_and(|arn| arn.ends_with(":user/admin")));
    let unknown = Client { access_key: "AKIAAAAAAAAAAAAAAAAA".into(), ..sts };
    refused(&unknown.send(who()).await, 403, "InvalidClientTokenId");
}

async fn what_is_refused(admin: &Client) {
    for (action, parameters, code) in [
        ("CreateInstanceProfile", &[("InstanceProfileName", "p")][..], "InvalidAction"),
        ("CreateUser", &[("PermissionsBoundary", "arn"), ("UserName", "eve")], "ValidationError"),
        // Clients could not read an answer that has it.
        ("CreateUser", &[("Tags.member.1.Value", "\u{1}"), ("UserName", "eve")], "ValidationError"),
    ] {
        let answer = iam(admin, action, parameters).await;
        refused(&answer, 400, code);
        let named = if code == "InvalidAction" { action } else { parameters[0].0 };
        assert!(has(&answer, named), "{action} or its parameter is not named");
    }
    let names: Vec<String> = (1..=51).map(|at| format!("Tags.member.{at}.Key")).collect();
    let mut tagged: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), name.as_str())).collect();
    tagged.push(("UserName", "eve"));
    refused(&iam(admin, "CreateUser", &tagged).await, 409, "LimitExceeded");
}
