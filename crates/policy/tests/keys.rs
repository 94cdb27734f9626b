//! Tests of KMS key policies, and of KMS actions and resources in other policies.

use bulkhead_model::AccountId;
use bulkhead_policy::{AccessRequest, Caller, Identity, NoConditionValues, Policies, Policy, decide_for_kms_key};

const OWNER_ACCOUNT: u64 = AccountId::FIRST;
const KEY_ARN: &str = "arn:aws:kms:us-east-1:100000000000:key/a";

fn account(id: u64) -> AccountId {
    AccountId::new(id).expect("in range")
}

fn user(account_id: u64) -> Caller {
    Caller::Authenticated(Identity::User {
        account: account(account_id),
        path: "/".into(),
        name: "bob".into(),
        id: "AIDA".into(),
    })
}

fn statement(effect: &str, principal: &str) -> String {
    format!(r#"{{"Effect":"{effect}","Principal":{{"AWS":"{principal}"}},"Action":"kms:*","Resource":"*"}}"#)
}

/// Returns whether `caller` may decrypt under a key policy made of `statements`. `identity_effect` is the effect of the
/// caller's identity policy, if it has one.
fn may_decrypt(statements: &[String], caller: &Caller, identity_effect: Option<&str>) -> bool {
    let key_policy = Policy::for_kms_key(&format!(r#"{{"Statement":[{}]}}"#, statements.join(","))).expect("valid");
    let identity_policy = identity_effect.map(|effect| {
        let text = format!(r#"{{"Statement":{{"Effect":"{effect}","Action":"kms:Decrypt","Resource":"{KEY_ARN}"}}}}"#);
        Policy::for_identity(&text).expect("valid")
    });

    let request = AccessRequest {
        caller,
        action: "kms:Decrypt",
        resource: KEY_ARN,
        resource_owner: account(OWNER_ACCOUNT),
        condition_values: &NoConditionValues,
    };
    decide_for_kms_key(
        &request,
        Policies { identity: identity_policy.as_ref().as_slice(), session: None, resource: Some(&key_policy) },
    )
    .allowed
}

#[test]
fn key_policy_must_allow_use_of_the_key() {
    let root = Caller::Authenticated(Identity::Root(account(OWNER_ACCOUNT)));
    let bob = user(OWNER_ACCOUNT);
    let other_account_user = user(OWNER_ACCOUNT + 1);
    let owner_principal = "100000000000";
    let other_account_principal = "100000000001";
    let user_principal = "arn:aws:iam::100000000000:user/bob";

    for (principal, caller, identity_effect, expected) in [
        (owner_principal, &root, None, true),
        (owner_principal, &bob, None, false),
        (owner_principal, &bob, Some("Allow"), true),
        (owner_principal, &other_account_user, Some("Allow"), false),
        (user_principal, &bob, None, true),
        (user_principal, &bob, Some("Deny"), false),
        (user_principal, &root, None, false),
        (other_account_principal, &root, None, false),
        (other_account_principal, &bob, Some("Allow"), false),
        (other_account_principal, &other_account_user, Some("Allow"), true),
        (other_account_principal, &other_account_user, None, false),
        ("arn:aws:iam::100000000001:user/bob", &other_account_user, None, false),
    ] {
        let statements = [statement("Allow", principal)];
        assert_eq!(
            may_decrypt(&statements, caller, identity_effect),
            expected,
            "{principal} {caller:?} {identity_effect:?}"
        );

        assert!(
            !may_decrypt(&[statement("Allow", principal), statement("Deny", "*")], caller, identity_effect),
            "an explicit Deny overrides an Allow"
        );
    }
}

#[test]
fn key_policy_accepts_only_kms_actions_and_resources() {
    let parse = |action: &str, resource: &str| {
        Policy::for_kms_key(&format!(
            r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":"{action}","Resource":"{resource}"}}}}"#
        ))
    };

    for action in ["*", "kms:ReEncrypt*", "kms:CreateGrant", "KMS:generatedatakey*"] {
        assert!(parse(action, "*").is_ok() && parse(action, KEY_ARN).is_ok(), "{action}");
    }

    for (action, resource, expected_text) in [
        ("s3:GetObject", "*", "s3:GetObject"),
        ("kms:Decipher", "*", "kms:Decipher"),
        ("kms:*", "arn:aws:s3:::b", "arn:aws:s3:::b"),
        ("kms:*", "arn:aws:kms:us-east-1:100000000000:a", "key/ID"),
    ] {
        assert!(parse(action, resource).is_err_and(|error| error.0.contains(expected_text)), "{action} {resource}");
    }

    let bucket_policy =
        r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"kms:Decrypt","Resource":"arn:aws:s3:::b/*"}}"#;
    assert!(Policy::for_bucket(bucket_policy, "b").is_err());
}
