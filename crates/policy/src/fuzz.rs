//! Fuzz targets: policies with the decisions they lead to, and patterns.

use crate::{
    Caller, Identity, Key, Kind, NoValues, Policies, Policy, Request, Values, decide, decide_for_key, may_assume,
    pattern::{Pattern, Syntax},
};
use bulkhead_fuzzing::Target;
use bulkhead_model::AccountId;
use bulkhead_s3::messaging::Service;
use std::borrow::Cow;

pub const TARGETS: [Target; 2] = [("policies", policies), ("patterns", patterns)];

const DENY_ALL: &str = r#"{"Statement": {"Effect": "Deny", "Action": "*", "Resource": "*"}}"#;
/// A longer pattern or text finds nothing more.
const PATTERN_CHARACTERS_MAX: usize = 200;

/// A request that has a value for every key.
struct Everything;

impl Values for Everything {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let values: &[&str] = match key.kind() {
            Kind::Text => &["a"],
            Kind::Texts => &["a", "b"],
            Kind::Number => &["10"],
            Kind::Date => &["2026-01-31T00:00:00Z"],
            Kind::Bool => &["true"],
            Kind::Address => &["192.0.2.1"],
            Kind::Arn => &["arn:aws:iam::100000000000:user/bob"],
        };
        values.iter().map(|value| (*value).into()).collect()
    }
}

fn policies(input: &[u8]) {
    let Ok(document) = std::str::from_utf8(input) else { return };
    let read = [
        Policy::of_identity(document),
        Policy::of_bucket(document, "photos"),
        Policy::of_trust(document),
        Policy::of_key(document),
    ];
    let of_messaging = [Service::Sqs, Service::Sns].map(|service| Policy::of_messaging(document, service));
    for policy in read.iter().chain(&of_messaging).flatten() {
        assert_eq!(policy.document(), document);
        let _ = (policy.is_public(), policy.needs_object_tags(), policy.names_kms());
    }
    let [identity, bucket, trust, key] = read.each_ref().map(|read| read.as_ref().ok());
    if read.iter().all(Result::is_err) {
        return;
    }
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let bob = Identity::User { account, path: "/".into(), name: "bob".into(), id: "AIDA".into() };
    for values in [&Everything as &dyn Values, &NoValues] {
        for caller in [Caller::Anonymous, Caller::Known(Identity::Root(account)), Caller::Known(bob.clone())] {
            let resource = "arn:aws:s3:::photos/a";
            let request = Request { caller: &caller, action: "s3:GetObject", resource, owner: account, values };
            if let Some(policy) = identity {
                decide_by(policy, &request);
            }
            decide(&request, Policies { identity: &[], session: None, resource: bucket });
            let resource = "arn:aws:iam::100000000000:role/reader";
            let request = Request { action: "sts:AssumeRole", resource, ..request };
            may_assume(&request, Policies { identity: &[], session: None, resource: trust });
            let resource = "arn:aws:kms:us-east-1:100000000000:key/a";
            let request = Request { action: "kms:Decrypt", resource, ..request };
            let decision =
                decide_for_key(&request, Policies { identity: identity.as_slice(), session: None, resource: key });
            assert!(key.is_some() || !decision.allowed, "a key without a policy is open");
        }
    }
}

fn decide_by(policy: &Policy, request: &Request<'_>) {
    let allowed =
        |identity: &[&Policy], session| decide(request, Policies { identity, session, resource: None }).allowed;
    let denial = Policy::of_identity(DENY_ALL).expect("a policy");
    assert!(!allowed(&[policy, &denial], None), "a denial did not win");
    if matches!(request.caller, Caller::Known(Identity::User { .. })) {
        assert_eq!(allowed(&[policy], None), allowed(&[policy], Some(policy)), "as a session's policy it differs");
    }
}

/// Takes a pattern and a text, each on a line, and compares the answer with that of the definition.
fn patterns(input: &[u8]) {
    let Some((pattern, text)) = std::str::from_utf8(input).ok().and_then(|input| input.split_once('\n')) else {
        return;
    };
    let _ = Pattern::parse(pattern, Syntax { wildcards: true, variables: true })
        .map(|read| read.matches(text, &Everything));
    let tokens: Vec<char> = pattern.chars().collect();
    let characters: Vec<char> = text.chars().collect();
    if tokens.len().max(characters.len()) > PATTERN_CHARACTERS_MAX {
        return;
    }
    // Whether the tokens so far match the first n characters, for each n.
    let mut matched = vec![false; characters.len() + 1];
    matched[0] = true;
    for token in tokens {
        let before = std::mem::replace(&mut matched, vec![false; characters.len() + 1]);
        for end in 0..matched.len() {
            matched[end] = match token {
                '*' => before[end] || (end > 0 && matched[end - 1]),
                '?' => end > 0 && before[end - 1],
                other => end > 0 && before[end - 1] && characters[end - 1] == other,
            };
        }
    }
    let read = Pattern::parse(pattern, Syntax { wildcards: true, variables: false }).expect("any text is one");
    assert_eq!(read.matches(text, &NoValues), matched.last().copied());
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_policy_breaks_its_parser_or_a_decision() {
        bulkhead_fuzzing::replay(&super::TARGETS);
    }
}
