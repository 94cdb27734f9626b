//! The principals in policies of buckets and roles, and how long sessions last.

use super::{
    client::{Answer, Ask, Client},
    expect,
    identities::{as_user, encoded, iam, ok, refused, soon_allowed, soon_refused, with_session},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use time::{Duration, OffsetDateTime, format_description::well_known::Rfc3339};

fn trust(field: &str, who: &str) -> String {
    format!(r#"{{"Statement":{{"Effect":"Allow","{field}":{{"AWS":"{who}"}},"Action":"sts:AssumeRole"}}}}"#)
}

/// The policy of bucket `names`.
fn policy(effect: &str, field: &str, who: &str, more: &str) -> Ask {
    let resource = r#"["arn:aws:s3:::names","arn:aws:s3:::names/*"]"#;
    Ask::new("PUT", "/names?policy").body(format!(
        r#"{{"Statement":{{"Effect":"{effect}","{field}":{{"AWS":"{who}"}},"Action":"s3:*","Resource":{resource}{more}}}}}"#
    ))
}

async fn sts(client: &Client, form: &str) -> Answer {
    let client = Client { service: "sts", ..client.clone() };
    client.send(Ask::new("POST", "/").body(format!("Version=2011-06-15&{form}"))).await
}

pub async fn all(root: &Client) {
    assert_eq!(root.send(Ask::new("PUT", "/names")).await.status, 200);
    assert_eq!(root.send(Ask::new("PUT", "/names/a").body("x")).await.status, 200);
    let account = ok(iam(root, "GetUser", &[]).await).element("UserId").expect("the root user has the account's id");
    a_new_user_of_the_same_name_is_another(root, &account).await;
    whom_no_policy_can_name(root, &account).await;
    a_role_has_an_id_in_its_sessions(root, &account).await;
    assert_eq!(root.send(Ask::new("DELETE", "/names?policy")).await.status, 204);
    assert_eq!(root.send(Ask::new("DELETE", "/names/a")).await.status, 204);
    assert_eq!(root.send(Ask::new("DELETE", "/names")).await.status, 204);
}

async fn a_new_user_of_the_same_name_is_another(root: &Client, account: &str) {
    let name = [("UserName", "carl")];
    let id = ok(iam(root, "CreateUser", &name).await).element("UserId").expect("a user has an id");
    let carl = as_user(root, "carl").await;
    let arn = format!("arn:aws:iam::{account}:user/carl");
    let get = Ask::new("GET", "/names/a");
    let read_policy = Ask::new("GET", "/names?policy");
    let allow = policy("Allow", "Principal", &arn, "");
    assert_eq!(root.send(allow.clone()).await.status, 204);
    ok(carl.send(get.clone()).await);
    assert_eq!(root.send(read_policy.clone()).await.body, allow.body);
    let document = trust("Principal", &arn);
    let role = [("RoleName", "carls"), ("AssumeRolePolicyDocument", document.as_str())];
    let trusted = |answer: Answer| ok(answer).element("AssumeRolePolicyDocument");
    let shown = |who: &str| Some(utf8_percent_encode(&trust("Principal", who), NON_ALPHANUMERIC).to_string());
    assert_eq!(trusted(iam(root, "CreateRole", &role).await), shown(&arn));

    ok(iam(root, "UpdateUser", &[name[0], ("NewPath", "/x/")]).await);
    let moved = arn.replace("user/", "user/x/");
    assert_eq!(root.send(read_policy.clone()).await.body, policy("Allow", "Principal", &moved, "").body);
    assert_eq!(trusted(iam(root, "GetRole", &role[..1]).await), shown(&moved));
    ok(carl.send(get.clone()).await);

    ok(iam(root, "DeleteAccessKey", &[name[0], ("AccessKeyId", &carl.access_key)]).await);
    ok(iam(root, "DeleteUser", &name).await);
    ok(iam(root, "CreateUser", &name).await);
    let other = as_user(root, "carl").await;
    expect(&other.send(get).await, 403, "AccessDenied");
    assert_eq!(root.send(read_policy).await.body, policy("Allow", "Principal", &id, "").body);
    assert_eq!(trusted(iam(root, "ListRoles", &[]).await), shown(&id));
    ok(iam(root, "DeleteRole", &role[..1]).await);
    ok(iam(root, "DeleteAccessKey", &[name[0], ("AccessKeyId", &other.access_key)]).await);
    ok(iam(root, "DeleteUser", &name).await);
}

async fn whom_no_policy_can_name(root: &Client, account: &str) {
    let nobody = format!("arn:aws:iam::{account}:user/nobody");
    let own = format!("arn:aws:iam::{account}:root");
    for (effect, field, who) in [
        ("Deny", "Principal", nobody.as_str()),
        ("Deny", "Principal", "AIDAAAAAAAAAAAAAAAAAA"),
        ("Allow", "NotPrincipal", &own),
    ] {
        expect(&root.send(policy(effect, field, who, "")).await, 400, "MalformedPolicy");
    }
    for (field, who) in [("Principal", &nobody), ("NotPrincipal", &own)] {
        let role = [("RoleName", "nobodys"), ("AssumeRolePolicyDocument", &trust(field, who))];
        refused(&iam(root, "CreateRole", &role).await, 400, "MalformedPolicyDocument");
    }
}

/// A bucket can be closed to all but a role. A session that a role begins lasts an hour.
async fn a_role_has_an_id_in_its_sessions(root: &Client, account: &str) {
    ok(iam(root, "CreateUser", &[("UserName", "dora")]).await);
    let dora = as_user(root, "dora").await;
    let document = trust("Principal", account);
    let role = [("RoleName", "only"), ("AssumeRolePolicyDocument", document.as_str()), ("MaxSessionDuration", "43200")];
    let made = ok(iam(root, "CreateRole", &role).await);
    let text = |element| made.element(element).expect("a role has it");
    let all = r#"{"Statement":{"Effect":"Allow","Action":["s3:*","sts:AssumeRole"],"Resource":"*"}}"#;
    let own = [("RoleName", "only"), ("PolicyName", "all"), ("PolicyDocument", all)];
    let own_policy = [("UserName", "dora"), own[1], own[2]];
    ok(iam(root, "PutRolePolicy", &own).await);
    ok(iam(root, "PutUserPolicy", &own_policy).await);
    soon_allowed(&dora, Ask::new("GET", "/names/a")).await;

    let assume = |seconds: u32| {
        format!("Action=AssumeRole&RoleSessionName=job&RoleArn={}&DurationSeconds={seconds}", encoded(&text("Arn")))
    };
    let (session, with_token) = with_session(&dora, ok(sts(&dora, &assume(43_200)).await));
    let but = format!(r#","Condition":{{"StringNotLike":{{"aws:userid":["{}:*","{account}"]}}}}"#, text("RoleId"));
    assert_eq!(root.send(policy("Deny", "Principal", "*", &but)).await.status, 204);
    ok(session.send(with_token(Ask::new("GET", "/names/a"))).await);
    expect(&soon_refused(&dora, Ask::new("GET", "/names/a")).await, 403, "AccessDenied");

    let chained = Client { service: "sts", ..session };
    let chain = async |seconds| chained.send(with_token(Ask::new("POST", "/").body(assume(seconds)))).await;
    refused(&chain(3_601).await, 400, "ValidationError");
    ok(chain(3_600).await);
    let lasts = async |client: &Client, seconds: u32| {
        let made = ok(sts(client, &format!("Action=GetSessionToken&DurationSeconds={seconds}")).await);
        let expires = OffsetDateTime::parse(&made.element("Expiration").expect("an end"), &Rfc3339).expect("a date");
        expires - OffsetDateTime::from(std::time::SystemTime::from(client.env.clock.wall()))
    };
    assert!(lasts(&dora, 129_600).await > Duration::hours(35));
    refused(&sts(&dora, "Action=GetSessionToken&DurationSeconds=129601").await, 400, "ValidationError");
    assert!(lasts(root, 43_200).await <= Duration::hours(1));

    ok(iam(root, "DeleteUserPolicy", &own_policy[..2]).await);
    ok(iam(root, "DeleteAccessKey", &[own_policy[0], ("AccessKeyId", &dora.access_key)]).await);
    ok(iam(root, "DeleteUser", &own_policy[..1]).await);
    ok(iam(root, "DeleteRolePolicy", &own[..2]).await);
    ok(iam(root, "DeleteRole", &own[..1]).await);
}
