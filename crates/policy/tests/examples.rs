//! Decisions about the examples that the documentation of IAM and S3 gives, in `examples.json`, and the rule that a denial always wins.
//!
//! A line there is `CALLER ACTION RESOURCE KEY=VALUE…: yes`. The bucket and the users belong to the first account.

use bulkhead_model::AccountId;
use bulkhead_policy::{Caller, Identity, Key, NoValues, Policies, Policy, Reason, Request, Values, decide, may_assume};
use proptest::prelude::*;
use std::borrow::Cow;

const OWNER: &str = "111122223333";

#[derive(serde::Deserialize)]
struct Example {
    about: String,
    #[serde(default)]
    identity: Vec<serde_json::Value>,
    bucket: Option<serde_json::Value>,
    asks: Vec<String>,
}

struct Asked {
    caller: Caller,
    action: String,
    resource: String,
    values: Vec<(Key, String)>,
    allowed: bool,
}

impl Values for Asked {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        self.values.iter().filter(|(known, _)| known == key).map(|(_, value)| value.as_str().into()).collect()
    }
}

fn caller(text: &str) -> Caller {
    let Some((account, rest)) = text.split_once(':') else { return Caller::Anonymous };
    let account: AccountId = account.parse().expect("an account");
    let path = "/".to_owned();
    Caller::Known(match rest.split('/').collect::<Vec<_>>()[..] {
        ["user", name] => Identity::User { account, path, name: name.into(), id: format!("AIDA{name}") },
        ["role", role, session] => {
            let id = Some(format!("AROA{role}"));
            Identity::Session { account, path, role: role.into(), id, session: session.into() }
        }
        _ => Identity::Root(account),
    })
}

fn asked(line: &str) -> Asked {
    let (question, answer) = line.rsplit_once(": ").expect("an answer");
    let mut words = question.split(' ');
    let mut next = || words.next().expect("a caller, an action and a resource");
    let who = next();
    let action = next();
    let resource = next();
    let caller = caller(who);
    let resource = match action.split_once(':') {
        Some(("s3", _)) => format!("arn:aws:s3:::{resource}"),
        _ => format!("arn:aws:iam::{OWNER}:{resource}"),
    };
    let mut values: Vec<_> = words
        .map(|word| {
            let (key, value) = word.split_once('=').expect("key=value");
            (Key::parse(key).expect(key), value.to_owned())
        })
        .collect();
    if let Caller::Known(identity) = &caller {
        values.push((Key::PrincipalArn, identity.principal_arn()));
        values.push((Key::PrincipalAccount, identity.account().to_string()));
        if let Identity::User { name, .. } = identity {
            values.push((Key::Username, name.clone()));
        }
    }
    Asked { caller, action: action.into(), resource, values, allowed: answer == "yes" }
}

fn examples() -> Vec<Example> {
    serde_json::from_str(include_str!("examples.json")).expect("examples")
}

fn bucket_policy(example: &Example, first: &Asked) -> Option<Policy> {
    let bucket = first.resource.trim_start_matches("arn:aws:s3:::").split('/').next().unwrap_or_default();
    let policy = example.bucket.as_ref()?.to_string();
    Some(Policy::of_bucket(&policy, bucket).unwrap_or_else(|error| panic!("{}: {error}", example.about)))
}

fn allowed(asked: &Asked, identity: &[&Policy], resource: Option<&Policy>) -> (bool, Reason) {
    let Asked { caller, action, resource: arn, .. } = asked;
    let owner = OWNER.parse().expect("an account");
    let request = Request { caller, action, resource: arn, owner, values: asked };
    let decision = decide(&request, Policies { identity, session: None, resource });
    (decision.allowed, decision.reason)
}

#[test]
fn the_documented_examples_are_decided_as_documented() {
    let mut decisions = 0;
    for example in examples() {
        let identity: Vec<_> = example.identity.iter().map(|policy| Policy::of_identity(&policy.to_string())).collect();
        let identity: Vec<Policy> = identity.into_iter().collect::<Result<_, _>>().expect(&example.about);
        for line in &example.asks {
            let asked = asked(line);
            let bucket = bucket_policy(&example, &asked);
            let (found, reason) = allowed(&asked, &identity.iter().collect::<Vec<_>>(), bucket.as_ref());
            assert_eq!(found, asked.allowed, "{}: {line}: {reason:?}", example.about);
            decisions += 1;
        }
    }
    assert!(decisions >= 150, "{decisions} decisions");
}

/// A policy of one user, with the effects and actions of its statements.
fn policy(statements: &[(bool, usize, usize)]) -> Option<Policy> {
    const ACTIONS: [&str; 5] = ["s3:GetObject", "s3:Get*", "s3:PutObject", "s3:*", "*"];
    const RESOURCES: [&str; 5] =
        ["*", "arn:aws:s3:::b/*", "arn:aws:s3:::b/a", "arn:aws:s3:::b/${aws:username}/*", "arn:aws:s3:::c/*"];
    let statements: Vec<String> = statements
        .iter()
        .map(|(denies, action, resource)| {
            let effect = if *denies { "Deny" } else { "Allow" };
            let action = ACTIONS[*action];
            let resource = RESOURCES[*resource];
            format!(r#"{{"Effect": "{effect}", "Action": "{action}", "Resource": "{resource}"}}"#)
        })
        .collect();
    let document = format!(r#"{{"Version": "2012-10-17", "Statement": [{}]}}"#, statements.join(", "));
    (!statements.is_empty()).then(|| Policy::of_identity(&document).expect("valid"))
}

proptest! {
    #[test]
    fn a_denial_always_wins_and_another_one_never_allows(
        statements in proptest::collection::vec((any::<bool>(), 0..5_usize, 0..5_usize), 1..6),
        denial in (0..5_usize, 0..5_usize),
        line in 0..6_usize,
    ) {
        let lines = ["s3:GetObject b/a", "s3:GetObject b/bob/x", "s3:PutObject b/a", "s3:GetObject c/x", "s3:ListBucket b", "s3:DeleteObject c/x"];
        let asked = asked(&format!("{OWNER}:user/bob {}: no", lines[line]));
        let without = policy(&statements).expect("statements");
        let added = policy(&[(true, denial.0, denial.1)]).expect("a statement");
        let (before, _) = allowed(&asked, &[&without], None);
        let (after, reason) = allowed(&asked, &[&without, &added], None);
        prop_assert!(before || !after, "a denial allowed it: {reason:?}");

        let same = policy(&[(false, denial.0, denial.1)]).expect("a statement");
        let (is_meant, _) = allowed(&asked, &[&same], None);
        prop_assert!(!is_meant || !after, "a denial was overruled: {reason:?}");
        let (last, _) = allowed(&asked, &[&added, &without], None);
        prop_assert_eq!(last, after, "the order counts");
    }
}

#[test]
fn a_session_may_do_only_what_its_own_policy_allows_too() {
    let of = |statements: &[(bool, usize, usize)]| policy(statements).expect("statements");
    let read = of(&[(false, 0, 1)]);
    let all = of(&[(false, 3, 0)]);
    let others = of(&[(false, 3, 0), (true, 3, 2)]);
    let bucket = r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":"arn:aws:s3:::b/*"}}"#;
    let bucket = Policy::of_bucket(bucket, "b").expect("valid");
    for (role, session, line, expected) in [
        (&all, &read, "s3:GetObject b/a", true),
        (&all, &read, "s3:PutObject b/a", false),
        (&read, &all, "s3:PutObject c/a", false),
        (&all, &others, "s3:GetObject b/a", false),
        (&all, &others, "s3:GetObject b/x", true),
    ] {
        let asked = asked(&format!("{OWNER}:role/r/s1 {line}: no"));
        let Asked { caller, action, resource, .. } = &asked;
        let request = Request { caller, action, resource, owner: OWNER.parse().expect("an account"), values: &asked };
        for bucket in [None, Some(&bucket)] {
            let found = decide(&request, Policies { identity: &[role], session: Some(session), resource: bucket });
            assert_eq!(found.allowed, expected, "{line}: {:?}", found.reason);
        }
    }
}

#[test]
fn the_policy_of_a_session_does_not_limit_what_a_bucket_allows_to_this_session_by_name() {
    let of = |statement: (bool, usize, usize)| policy(&[statement]).expect("a statement");
    let elsewhere = of((false, 3, 4));
    let not_here = policy(&[(false, 3, 4), (true, 3, 1)]).expect("statements");
    let asked = asked(&format!("{OWNER}:role/r/s1 s3:GetObject b/a: no"));
    let Asked { caller, action, resource, .. } = &asked;
    for (name, session, owner, expected) in [
        ("sts::111122223333:assumed-role/r/s1", &elsewhere, OWNER, true),
        ("sts::111122223333:assumed-role/r/s1", &not_here, OWNER, false),
        ("sts::111122223333:assumed-role/r/s1", &elsewhere, "444455556666", false),
        ("sts::111122223333:assumed-role/r/s2", &elsewhere, OWNER, false),
        ("iam::111122223333:role/r", &elsewhere, OWNER, false),
    ] {
        let bucket = format!(
            r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"arn:aws:{name}"}},"Action":"s3:*","Resource":"arn:aws:s3:::b/*"}}}}"#
        );
        let bucket = Policy::of_bucket(&bucket, "b").expect("valid");
        let request = Request { caller, action, resource, owner: owner.parse().expect("an account"), values: &asked };
        let found = decide(&request, Policies { identity: &[], session: Some(session), resource: Some(&bucket) });
        assert_eq!(found.allowed, expected, "{name} {owner}: {:?}", found.reason);
    }
}

#[test]
fn a_role_is_assumed_by_those_it_trusts() {
    let statement = |effect: &str, more: &str| {
        format!(r#"{{"Statement":{{"Effect":"{effect}","Action":"sts:AssumeRole"{more}}}}}"#)
    };
    let trust = |who: &str| statement("Allow", &format!(r#","Principal":{{"AWS":"{who}"}}"#));
    let own = |effect: &str| Policy::of_identity(&statement(effect, r#","Resource":"*""#)).expect("valid");
    let may = own("Allow");
    let may_not = own("Deny");
    let bob = "arn:aws:iam::100000000000:user/bob";
    let account = "100000000000";
    for (who, trusted, own, expected) in [
        ("100000000000:user/bob", bob, None, true),
        ("100000000000:user/bob", bob, Some(&may_not), false),
        ("100000000000:user/eve", bob, Some(&may), false),
        ("100000000000:user/bob", account, None, false),
        ("100000000000:user/bob", account, Some(&may), true),
        ("100000000000:root", account, None, true),
        ("100000000000:root", bob, None, false),
        ("100000000001:root", account, None, false),
    ] {
        let trust = Policy::of_trust(&trust(trusted)).expect("valid");
        assert_eq!(assumes(who, own, Some(&trust)), expected, "{who} {trusted}");
        assert!(!assumes(who, own, None), "there is no such role");
    }

    // Such a policy is refused now, and a stored one trusts nobody by name.
    let others = statement("Allow", r#","NotPrincipal":{"AWS":"arn:aws:iam::100000000000:user/eve"}"#);
    let others = Policy::of_trust(&others).expect("older versions have stored it");
    assert!(others.check_new().is_err_and(|error| error.to_string().contains("NotPrincipal")));
    for (who, own, expected) in [
        ("100000000000:user/bob", None, false),
        ("100000000000:user/bob", Some(&may), true),
        ("100000000000:root", None, true),
    ] {
        assert_eq!(assumes(who, own, Some(&others)), expected, "{who}");
    }
}

/// Whether `who` may assume a role of the first account.
fn assumes(who: &str, own: Option<&Policy>, trust: Option<&Policy>) -> bool {
    let owner = "100000000000".parse().expect("an account");
    let resource = "arn:aws:iam::100000000000:role/r";
    let request = Request { caller: &caller(who), action: "sts:AssumeRole", resource, owner, values: &NoValues };
    let own: Vec<&Policy> = own.into_iter().collect();
    may_assume(&request, Policies { identity: &own, session: None, resource: trust })
}
