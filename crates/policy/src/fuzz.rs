//! Fuzz targets for parsing and evaluating policies, and for wildcard patterns.

use crate::{
    AccessRequest, Caller, ConditionValueSource, Identity, Key, NoConditionValues, Policies, Policy, ValueType, decide,
    decide_for_kms_key, may_assume_role,
    pattern::{Pattern, PatternSyntax},
    request_values::RequestValues,
    wildcard::Text,
};
use bulkhead_fuzzing::Target;
use bulkhead_model::AccountId;
use bulkhead_s3::messaging::MessagingService;
use std::borrow::Cow;

pub const TARGETS: [Target; 2] = [("policies", fuzz_policy), ("patterns", fuzz_pattern)];

const DENY_ALL: &str = r#"{"Statement": {"Effect": "Deny", "Action": "*", "Resource": "*"}}"#;
/// Longer patterns and texts are not compared with the reference implementation, because they would find no further
/// bugs.
const PATTERN_CHARACTERS_MAX: usize = 200;

/// A request that has a value for every key.
struct AllKeysPresent;

impl ConditionValueSource for AllKeysPresent {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let values: &[&str] = match key.value_type() {
            ValueType::Text => &["a"],
            ValueType::TextList => &["a", "b"],
            ValueType::Number => &["10"],
            ValueType::Date => &["2026-01-31T00:00:00Z"],
            ValueType::Bool => &["true"],
            ValueType::IpAddress => &["192.0.2.1"],
            ValueType::Arn => &["arn:aws:iam::100000000000:user/bob"],
        };

        values.iter().map(|value| (*value).into()).collect()
    }
}

fn fuzz_policy(input: &[u8]) {
    let Ok(document) = std::str::from_utf8(input) else { return };
    let parsed = [
        Policy::for_identity(document),
        Policy::for_bucket(document, "photos"),
        Policy::for_role_trust(document),
        Policy::for_kms_key(document),
    ];

    let messaging_policies =
        [MessagingService::Sqs, MessagingService::Sns].map(|service| Policy::for_messaging(document, service));
    for policy in parsed.iter().chain(&messaging_policies).flatten() {
        assert_eq!(policy.document(), document);
        let _ = (policy.is_public(), policy.needs_object_tags());
    }

    let [identity_policy, bucket_policy, trust_policy, key_policy] =
        parsed.each_ref().map(|parsed| parsed.as_ref().ok());
    if parsed.iter().all(Result::is_err) {
        return;
    }

    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let bob = Identity::User { account, path: "/".into(), name: "bob".into(), id: "AIDA".into() };
    for values in [&AllKeysPresent as &dyn ConditionValueSource, &NoConditionValues] {
        for caller in
            [Caller::Anonymous, Caller::Authenticated(Identity::Root(account)), Caller::Authenticated(bob.clone())]
        {
            let resource = "arn:aws:s3:::photos/a";
            let request = AccessRequest {
                caller: &caller,
                action: "s3:GetObject",
                resource,
                resource_owner: account,
                condition_values: values,
            };
            if let Some(policy) = identity_policy {
                check_identity_policy(policy, &request);
            }

            decide(&request, Policies { identity: &[], session: None, resource: bucket_policy });
            let resource = "arn:aws:iam::100000000000:role/reader";
            let request = AccessRequest { action: "sts:AssumeRole", resource, ..request };
            may_assume_role(&request, Policies { identity: &[], session: None, resource: trust_policy });

            let resource = "arn:aws:kms:us-east-1:100000000000:key/a";
            let request = AccessRequest { action: "kms:Decrypt", resource, ..request };
            let decision = decide_for_kms_key(
                &request,
                Policies { identity: identity_policy.as_slice(), session: None, resource: key_policy },
            );
            assert!(key_policy.is_some() || !decision.allowed, "a KMS key without a policy allowed a request");
        }
    }
}

fn check_identity_policy(policy: &Policy, request: &AccessRequest<'_>) {
    let allowed =
        |identity: &[&Policy], session| decide(request, Policies { identity, session, resource: None }).allowed;
    let denial = Policy::for_identity(DENY_ALL).expect("a policy");
    assert!(!allowed(&[policy, &denial], None), "an explicit denial was overridden");
    if matches!(request.caller, Caller::Authenticated(Identity::User { .. })) {
        assert_eq!(
            allowed(&[policy], None),
            allowed(&[policy], Some(policy)),
            "adding the same policy as session policy changed the result"
        );
    }
}

/// The input is a pattern and a text on separate lines. Compares the result of matching with a reference
/// implementation.
fn fuzz_pattern(input: &[u8]) {
    let Some((pattern, text)) = std::str::from_utf8(input).ok().and_then(|input| input.split_once('\n')) else {
        return;
    };
    let _ = Pattern::parse(pattern, PatternSyntax { wildcards: true, variables: true })
        .map(|parsed| parsed.matches(&Text::new(text), &RequestValues::new(&AllKeysPresent)));
    let tokens: Vec<char> = pattern.chars().collect();
    let characters: Vec<char> = text.chars().collect();
    if tokens.len().max(characters.len()) > PATTERN_CHARACTERS_MAX {
        return;
    }

    // Whether the tokens so far match the first n characters, for each n.
    let mut matched = vec![false; characters.len() + 1];
    matched[0] = true;
    for token in tokens {
        let matched_by_previous_tokens = std::mem::replace(&mut matched, vec![false; characters.len() + 1]);
        for end in 0..matched.len() {
            matched[end] = match token {
                '*' => matched_by_previous_tokens[end] || (end > 0 && matched[end - 1]),
                '?' => end > 0 && matched_by_previous_tokens[end - 1],
                other => end > 0 && matched_by_previous_tokens[end - 1] && characters[end - 1] == other,
            };
        }
    }

    let parsed = Pattern::parse(pattern, PatternSyntax { wildcards: true, variables: false })
        .expect("any text is a valid pattern without variables");
    assert_eq!(parsed.matches(&Text::new(text), &RequestValues::new(&NoConditionValues)), matched.last().copied());
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzz_corpus_does_not_crash_parsers() {
        bulkhead_fuzzing::run_seeds_and_mutations(&super::TARGETS);
    }
}
