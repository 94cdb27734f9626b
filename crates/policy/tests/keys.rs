//! Policies of keys of KMS, and what other policies may say about keys.

use bulkhead_model::AccountId;
use bulkhead_policy::{Caller, Identity, NoValues, Policies, Policy, Request, decide_for_key};

const OWNER: u64 = AccountId::FIRST;
const KEY: &str = "arn:aws:kms:us-east-1:100000000000:key/a";

fn account(id: u64) -> AccountId {
    AccountId::new(id).expect("in range")
}

fn user(of: u64) -> Caller {
    Caller::Known(Identity::User { account: account(of), path: "/".into(), name: "bob".into(), id: "AIDA".into() })
}

fn statement(effect: &str, principal: &str) -> String {
    format!(r#"{{"Effect":"{effect}","Principal":{{"AWS":"{principal}"}},"Action":"kms:*","Resource":"*"}}"#)
}

/// Whether `caller` may decrypt. `own` is the effect of its own policy, if it has one.
fn allows(statements: &[String], caller: &Caller, own: Option<&str>) -> bool {
    let key = Policy::of_key(&format!(r#"{{"Statement":[{}]}}"#, statements.join(","))).expect("valid");
    let own = own.map(|effect| {
        let text = format!(r#"{{"Statement":{{"Effect":"{effect}","Action":"kms:Decrypt","Resource":"{KEY}"}}}}"#);
        Policy::of_identity(&text).expect("valid")
    });
    let request = Request { caller, action: "kms:Decrypt", resource: KEY, owner: account(OWNER), values: &NoValues };
    decide_for_key(&request, Policies { identity: own.as_ref().as_slice(), session: None, resource: Some(&key) })
        .allowed
}

#[test]
fn the_policy_of_a_key_must_allow_its_use() {
    let root = Caller::Known(Identity::Root(account(OWNER)));
    let bob = user(OWNER);
    let guest = user(OWNER + 1);
    let of_owner = "100000000000";
    let of_guest = "100000000001";
    let by_name = "arn:aws:iam::100000000000:user/bob";
    for (principal, caller, own, expected) in [
        (of_owner, &root, None, true),
        (of_owner, &bob, None, false),
        (of_owner, &bob, Some("Allow"), true),
        (of_owner, &guest, Some("Allow"), false),
        (by_name, &bob, None, true),
        (by_name, &bob, Some("Deny"), false),
        (by_name, &root, None, false),
        (of_guest, &root, None, false),
        (of_guest, &bob, Some("Allow"), false),
        (of_guest, &guest, Some("Allow"), true),
        (of_guest, &guest, None, false),
        ("arn:aws:iam::100000000001:user/bob", &guest, None, false),
    ] {
        let allowing = [statement("Allow", principal)];
        assert_eq!(allows(&allowing, caller, own), expected, "{principal} {caller:?} {own:?}");
        assert!(!allows(&[statement("Allow", principal), statement("Deny", "*")], caller, own), "a denial wins");
    }
}

#[test]
fn a_key_policy_is_about_keys_only() {
    let read = |action: &str, resource: &str| {
        Policy::of_key(&format!(
            r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":"{action}","Resource":"{resource}"}}}}"#
        ))
    };
    for action in ["*", "kms:ReEncrypt*", "kms:CreateGrant", "KMS:generatedatakey*"] {
        assert!(read(action, "*").is_ok() && read(action, KEY).is_ok(), "{action}");
    }
    for (action, resource, named) in [
        ("s3:GetObject", "*", "s3:GetObject"),
        ("kms:Decipher", "*", "kms:Decipher"),
        ("kms:*", "arn:aws:s3:::b", "arn:aws:s3:::b"),
        ("kms:*", "arn:aws:kms:us-east-1:100000000000:a", "key/ID"),
    ] {
        assert!(read(action, resource).is_err_and(|why| why.0.contains(named)), "{action} {resource}");
    }
    let of_bucket =
        r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"kms:Decrypt","Resource":"arn:aws:s3:::b/*"}}"#;
    assert!(Policy::of_bucket(of_bucket, "b").is_err());
}

#[test]
fn a_policy_names_kms_if_a_build_without_kms_cannot_read_it() {
    for (fields, expected) in [
        (r#""Action":"*","Resource":"*""#, false),
        (r#""Action":"*:Get*","Resource":"*""#, false),
        (r#""NotAction":"s3:*","Resource":"*""#, false),
        (
            r#""Action":"s3:*","Resource":"*","Condition":{"Null":{"s3:x-amz-server-side-encryption-aws-kms-key-id":true}}"#,
            false,
        ),
        (r#""Action":["s3:*","kms:Decrypt"],"Resource":"*""#, true),
        (r#""Action":"*:Decrypt","Resource":"*""#, true),
        (r#""NotAction":"kms:*","Resource":"*""#, true),
        (r#""Action":"*","NotResource":"arn:aws:kms:*:*:alias/a""#, true),
        (r#""Action":"*","Resource":"arn:aws:s3:::b/${kms:CallerAccount}""#, true),
        (r#""Action":"*","Resource":"*","Condition":{"StringLike":{"kms:EncryptionContext:aws:s3:arn":"a*"}}"#, true),
    ] {
        let text = format!(r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Allow",{fields}}}}}"#);
        assert_eq!(Policy::of_identity(&text).expect(fields).names_kms(), expected, "{fields}");
    }
}
