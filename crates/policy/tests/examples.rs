//! Tests policy evaluation against the examples from the IAM and S3 documentation in `examples.json`, and tests that a
//! denial always wins.
//!
//! Each case in that file has the form `CALLER ACTION RESOURCE KEY=VALUE…: yes`, where `yes` means allowed and `no`
//! denied. The bucket and the users belong to `OWNER_ACCOUNT`.

use bulkhead_model::AccountId;
use bulkhead_policy::{
    AccessRequest, Caller, ConditionValueSource, DecisionReason, Identity, Key, NoConditionValues, Policies, Policy,
    decide, may_assume_role,
};
use proptest::prelude::*;
use std::borrow::Cow;

const OWNER_ACCOUNT: &str = "111122223333";

#[derive(serde::Deserialize)]
struct Example {
    #[serde(rename = "about")]
    description: String,
    #[serde(default)]
    #[serde(rename = "identity")]
    identity_policies: Vec<serde_json::Value>,
    bucket: Option<serde_json::Value>,
    #[serde(rename = "asks")]
    cases: Vec<String>,
}

struct TestCase {
    caller: Caller,
    action: String,
    resource: String,
    values: Vec<(Key, String)>,
    allowed: bool,
}

impl TestCase {
    fn request(&self, owner: &str) -> AccessRequest<'_> {
        let Self { caller, action, resource, .. } = self;
        let resource_owner = owner.parse().expect("an account");
        AccessRequest { caller, action, resource, resource_owner, condition_values: self }
    }
}

impl ConditionValueSource for TestCase {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        self.values.iter().filter(|(candidate, _)| candidate == key).map(|(_, value)| value.as_str().into()).collect()
    }
}

fn parse_caller(text: &str) -> Caller {
    let Some((account, rest)) = text.split_once(':') else { return Caller::Anonymous };
    let account: AccountId = account.parse().expect("an account");
    let path = "/".to_owned();
    Caller::Authenticated(match rest.split('/').collect::<Vec<_>>()[..] {
        ["user", name] => Identity::User { account, path, name: name.into(), id: format!("AIDA{name}") },
        ["role", role, session] => {
            let id = Some(format!("AROA{role}"));
            Identity::Session { account, path, role: role.into(), role_id: id, session_name: session.into() }
        }
        _ => Identity::Root(account),
    })
}

fn parse_case(line: &str) -> TestCase {
    let (request_text, expected_text) = line.rsplit_once(": ").expect("the line ends with the expected result");
    let mut words = request_text.split(' ');
    let mut next_word = || words.next().expect("a caller, an action and a resource");
    let caller_text = next_word();
    let action = next_word();
    let resource = next_word();
    let caller = parse_caller(caller_text);
    let resource = match action.split_once(':') {
        Some(("s3", _)) => format!("arn:aws:s3:::{resource}"),
        _ => format!("arn:aws:iam::{OWNER_ACCOUNT}:{resource}"),
    };

    let mut values: Vec<_> = words
        .map(|word| {
            let (key, value) = word.split_once('=').expect("key=value");
            (Key::parse(key).expect(key), value.to_owned())
        })
        .collect();

    if let Caller::Authenticated(identity) = &caller {
        values.push((Key::PrincipalArn, identity.principal_arn()));
        values.push((Key::PrincipalAccount, identity.account().to_string()));
        if let Identity::User { name, .. } = identity {
            values.push((Key::Username, name.clone()));
        }
    }

    TestCase { caller, action: action.into(), resource, values, allowed: expected_text == "yes" }
}

fn examples() -> Vec<Example> {
    serde_json::from_str(include_str!("examples.json")).expect("examples")
}

fn bucket_policy(example: &Example, case: &TestCase) -> Option<Policy> {
    let bucket = case.resource.trim_start_matches("arn:aws:s3:::").split('/').next().unwrap_or_default();
    let policy = example.bucket.as_ref()?.to_string();
    Some(Policy::for_bucket(&policy, bucket).unwrap_or_else(|error| panic!("{}: {error}", example.description)))
}

fn evaluate(case: &TestCase, identity: &[&Policy], resource: Option<&Policy>) -> (bool, DecisionReason) {
    let decision = decide(&case.request(OWNER_ACCOUNT), Policies { identity, session: None, resource });
    (decision.allowed, decision.reason)
}

#[test]
fn documented_examples_produce_documented_decisions() {
    let mut decision_count = 0;
    for example in examples() {
        let identity_policies: Vec<_> =
            example.identity_policies.iter().map(|policy| Policy::for_identity(&policy.to_string())).collect();
        let identity_policies: Vec<Policy> =
            identity_policies.into_iter().collect::<Result<_, _>>().expect(&example.description);
        for line in &example.cases {
            let case = parse_case(line);
            let bucket_policy_for_case = bucket_policy(&example, &case);
            let (is_allowed, reason) =
                evaluate(&case, &identity_policies.iter().collect::<Vec<_>>(), bucket_policy_for_case.as_ref());
            assert_eq!(is_allowed, case.allowed, "{}: {line}: {reason:?}", example.description);
            decision_count += 1;
        }
    }

    assert!(decision_count >= 150, "{decision_count} decisions");
}

/// Builds an identity policy. Each statement is a tuple of whether it denies, an index into `ACTIONS` and an index into
/// `RESOURCES`.
fn build_identity_policy(statements: &[(bool, usize, usize)]) -> Option<Policy> {
    const ACTIONS: [&str; 5] = ["s3:GetObject", "s3:Get*", "s3:PutObject", "s3:*", "*"];
    const RESOURCES: [&str; 5] =
        ["*", "arn:aws:s3:::b/*", "arn:aws:s3:::b/a", "arn:aws:s3:::b/${aws:username}/*", "arn:aws:s3:::c/*"];

    let statements: Vec<String> = statements
        .iter()
        .map(|(is_denial, action, resource)| {
            let effect = if *is_denial { "Deny" } else { "Allow" };
            let action = ACTIONS[*action];
            let resource = RESOURCES[*resource];
            format!(r#"{{"Effect": "{effect}", "Action": "{action}", "Resource": "{resource}"}}"#)
        })
        .collect();

    let document = format!(r#"{{"Version": "2012-10-17", "Statement": [{}]}}"#, statements.join(", "));
    (!statements.is_empty()).then(|| Policy::for_identity(&document).expect("valid"))
}

proptest! {
    #[test]
    fn denial_always_wins_and_never_grants_access(
        statements in proptest::collection::vec((any::<bool>(), 0..5_usize, 0..5_usize), 1..6),
        denial in (0..5_usize, 0..5_usize),
        line in 0..6_usize,
    ) {
        let lines = ["s3:GetObject b/a", "s3:GetObject b/bob/x", "s3:PutObject b/a", "s3:GetObject c/x", "s3:ListBucket b", "s3:DeleteObject c/x"];
        let case = parse_case(&format!("{OWNER_ACCOUNT}:user/bob {}: no", lines[line]));
        let base_policy = build_identity_policy(&statements).expect("statements");
        let deny_policy = build_identity_policy(&[(true, denial.0, denial.1)]).expect("a statement");
        let (allowed_before, _) = evaluate(&case, &[&base_policy], None);
        let (allowed_after, reason) = evaluate(&case, &[&base_policy, &deny_policy], None);
        prop_assert!(allowed_before || !allowed_after, "adding a denial allowed the request: {reason:?}");

        let allow_policy = build_identity_policy(&[(false, denial.0, denial.1)]).expect("a statement");
        let (denial_applies, _) = evaluate(&case, &[&allow_policy], None);
        prop_assert!(!denial_applies || !allowed_after, "a denial was overruled: {reason:?}");
        let (allowed_reordered, _) = evaluate(&case, &[&deny_policy, &base_policy], None);
        prop_assert_eq!(allowed_reordered, allowed_after, "the decision depends on the order of the policies");
    }
}

#[test]
fn session_is_limited_by_its_session_policy() {
    let make_policy = |statements: &[(bool, usize, usize)]| build_identity_policy(statements).expect("statements");
    let allow_read = make_policy(&[(false, 0, 1)]);
    let allow_all = make_policy(&[(false, 3, 0)]);
    let deny_one_object = make_policy(&[(false, 3, 0), (true, 3, 2)]);
    let bucket_document =
        r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":"arn:aws:s3:::b/*"}}"#;
    let bucket_policy = Policy::for_bucket(bucket_document, "b").expect("valid");

    for (role_policy, session_policy, line, expected) in [
        (&allow_all, &allow_read, "s3:GetObject b/a", true),
        (&allow_all, &allow_read, "s3:PutObject b/a", false),
        (&allow_read, &allow_all, "s3:PutObject c/a", false),
        (&allow_all, &deny_one_object, "s3:GetObject b/a", false),
        (&allow_all, &deny_one_object, "s3:GetObject b/x", true),
    ] {
        let case = parse_case(&format!("{OWNER_ACCOUNT}:role/r/s1 {line}: no"));
        let request = case.request(OWNER_ACCOUNT);
        for optional_bucket_policy in [None, Some(&bucket_policy)] {
            let decision = decide(
                &request,
                Policies { identity: &[role_policy], session: Some(session_policy), resource: optional_bucket_policy },
            );
            assert_eq!(decision.allowed, expected, "{line}: {:?}", decision.reason);
        }
    }
}

#[test]
fn session_policy_does_not_limit_direct_bucket_grant_to_session() {
    let make_policy = |statement: (bool, usize, usize)| build_identity_policy(&[statement]).expect("a statement");
    let allow_other_bucket = make_policy((false, 3, 4));
    let deny_this_bucket = build_identity_policy(&[(false, 3, 4), (true, 3, 1)]).expect("statements");
    let case = parse_case(&format!("{OWNER_ACCOUNT}:role/r/s1 s3:GetObject b/a: no"));

    for (principal, session_policy, owner, expected) in [
        ("sts::111122223333:assumed-role/r/s1", &allow_other_bucket, OWNER_ACCOUNT, true),
        ("sts::111122223333:assumed-role/r/s1", &deny_this_bucket, OWNER_ACCOUNT, false),
        ("sts::111122223333:assumed-role/r/s1", &allow_other_bucket, "444455556666", false),
        ("sts::111122223333:assumed-role/r/s2", &allow_other_bucket, OWNER_ACCOUNT, false),
        ("iam::111122223333:role/r", &allow_other_bucket, OWNER_ACCOUNT, false),
    ] {
        let bucket_document = format!(
            r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"arn:aws:{principal}"}},"Action":"s3:*","Resource":"arn:aws:s3:::b/*"}}}}"#
        );
        let bucket_policy = Policy::for_bucket(&bucket_document, "b").expect("valid");
        let request = case.request(owner);
        let decision =
            decide(&request, Policies { identity: &[], session: Some(session_policy), resource: Some(&bucket_policy) });
        assert_eq!(decision.allowed, expected, "{principal} {owner}: {:?}", decision.reason);
    }
}

#[test]
fn role_can_be_assumed_only_by_trusted_principals() {
    let statement = |effect: &str, extra_fields: &str| {
        format!(r#"{{"Statement":{{"Effect":"{effect}","Action":"sts:AssumeRole"{extra_fields}}}}}"#)
    };
    let trust_document = |principal: &str| statement("Allow", &format!(r#","Principal":{{"AWS":"{principal}"}}"#));
    let identity_policy_with =
        |effect: &str| Policy::for_identity(&statement(effect, r#","Resource":"*""#)).expect("valid");
    let allow_assume = identity_policy_with("Allow");
    let deny_assume = identity_policy_with("Deny");
    let bob = "arn:aws:iam::100000000000:user/bob";
    let account = "100000000000";

    for (caller_text, trusted_principal, identity_policy, expected) in [
        ("100000000000:user/bob", bob, None, true),
        ("100000000000:user/bob", bob, Some(&deny_assume), false),
        ("100000000000:user/eve", bob, Some(&allow_assume), false),
        ("100000000000:user/bob", account, None, false),
        ("100000000000:user/bob", account, Some(&allow_assume), true),
        ("100000000000:root", account, None, true),
        ("100000000000:root", bob, None, false),
        ("100000000001:root", account, None, false),
    ] {
        let trust_policy = Policy::for_role_trust(&trust_document(trusted_principal)).expect("valid");
        assert_eq!(
            can_assume(caller_text, identity_policy, Some(&trust_policy)),
            expected,
            "{caller_text} {trusted_principal}"
        );
        assert!(!can_assume(caller_text, identity_policy, None), "a role without a trust policy cannot be assumed");
    }

    // `NotPrincipal` is rejected in a new trust policy. In a policy that an older build stored, it matches as if it
    // specified the caller's account, so a user also needs an identity policy that allows `sts:AssumeRole`.
    let not_principal_policy = statement("Allow", r#","NotPrincipal":{"AWS":"arn:aws:iam::100000000000:user/eve"}"#);
    let not_principal_policy =
        Policy::for_role_trust(&not_principal_policy).expect("policies stored by older builds still parse");
    assert!(
        not_principal_policy
            .check_rules_for_new_policy()
            .is_err_and(|error| error.to_string().contains("NotPrincipal"))
    );

    for (caller_text, identity_policy, expected) in [
        ("100000000000:user/bob", None, false),
        ("100000000000:user/bob", Some(&allow_assume), true),
        ("100000000000:root", None, true),
    ] {
        assert_eq!(can_assume(caller_text, identity_policy, Some(&not_principal_policy)), expected, "{caller_text}");
    }
}

/// Whether the caller may assume a role of the account 100000000000.
fn can_assume(caller_text: &str, identity_policy: Option<&Policy>, trust_policy: Option<&Policy>) -> bool {
    let owner = "100000000000".parse().expect("an account");
    let resource = "arn:aws:iam::100000000000:role/r";
    let request = AccessRequest {
        caller: &parse_caller(caller_text),
        action: "sts:AssumeRole",
        resource,
        resource_owner: owner,
        condition_values: &NoConditionValues,
    };
    let identity_policies: Vec<&Policy> = identity_policy.into_iter().collect();
    may_assume_role(&request, Policies { identity: &identity_policies, session: None, resource: trust_policy })
}
