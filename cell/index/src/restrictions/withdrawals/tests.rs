//! Edits policies, and checks what a recovery leaves of them.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use super::*;
use serde_json::json;

/// Records each edit in `history`, and returns the parts of the first statement that a recovery would keep.
fn recover(history: &[&Value]) -> Vec<Value> {
    let allow = |statement: &&Value| {
        let mut statement = (*statement).clone();
        statement["Effect"] = "Allow".into();
        vec![statement]
    };
    let policies = Vec::from_iter(history.iter().map(allow));

    let mut kept = restrict(&policies[0], &record_edits(&policies, 1));
    kept.iter_mut().filter_map(Value::as_object_mut).for_each(|fields| drop(fields.remove("Effect")));
    kept
}

fn record_edits(policies: &[Vec<Value>], from: u64) -> Restrictions {
    let grants = |policy: &[Value]| {
        policy.iter().map(|one| Subject::Grant { scope: "a".into(), what: canonical(one) }).collect()
    };
    let mut all = Restrictions::default();
    for (at, pair) in (from..).zip(policies.windows(2)) {
        record(&mut all, &between(&grants(&pair[0]), &grants(&pair[1])), Timestamp(at));
    }
    all
}

fn restrict(policy: &[Value], record: &Restrictions) -> Vec<Value> {
    Withdrawals::new(record).remainders("a", policy)
}

fn when(operator: &str, values: impl Into<Value>) -> Value {
    json!({ "Condition": { operator: { "key": values.into() } } })
}

fn assert_common_part(one: &Value, other: &Value, common: &Value) {
    let unrelated = json!({ "Rule": "unrelated" });
    for (before, after) in [(one, other), (other, one)] {
        let [recovered] = &recover(&[before, after])[..] else { panic!("{before} was replaced with {after}") };
        assert!(includes(recovered, common) && includes(common, recovered), "{recovered} is not {common}");
        let [again] = &recover(&[before, &unrelated, after])[..] else { panic!("{before} was removed first") };
        assert!(includes(again, common) && includes(common, again), "{again} is not {common}");
        assert!(recover(&[before, &unrelated, after, &unrelated]).is_empty(), "both were removed");
        assert!(recover(&[before, after, &unrelated]).is_empty(), "{after} was removed too");
    }
}

#[test]
fn statement_that_was_narrowed_or_widened_comes_back_narrow() {
    for (wide, narrow) in [
        (when("IpAddress", "10.0.0.0/8"), when("IpAddress", "10.1.2.3")),
        (when("NotIpAddress", "2001:db8:1::/48"), when("NotIpAddress", "2001:db8::/32")),
        (when("StringEquals", ["a", "b"]), when("StringEquals", "a")),
        (when("StringNotEquals", "a"), when("StringNotEquals", ["a", "b"])),
        (when("StringLike", "repo:*:main"), when("StringLike", "repo:app:main")),
        (when("NumericLessThan", 100), when("NumericLessThan", "20")),
        (when("DateGreaterThan", "2026-01-01T00:00:00Z"), when("DateGreaterThan", "2027-01-01T00:00:00Z")),
        (when("DateLessThan", "2027-01-01"), when("DateLessThan", "2027-01-01T01:00:00+02:00")),
        (when("DateLessThan", "2027-01-01T00:00:00.5Z"), when("DateLessThan", 1_700_000_000)),
        (when("NumericGreaterThanEquals", 1.2), when("NumericGreaterThanEquals", "1.3")),
        (when("stringnotequals", "a"), when("stringnotequals", ["a", "b"])),
        (when("StringEqualsIgnoreCase", ["A", "b"]), when("StringEqualsIgnoreCase", "a")),
        (json!({ "Action": "SQS:*" }), json!({ "Action": "sqs:SendMessage" })),
        (json!({ "Principal": { "AWS": ["1", "2"] } }), json!({ "Principal": { "AWS": "arn:aws:iam::1:root" } })),
        (json!({ "Action": "*" }), json!({ "NotAction": "iam:*" })),
        (json!({ "NotAction": "iam:*" }), json!({ "NotAction": ["iam:*", "kms:*"] })),
        (json!({ "NotAction": "iam:*" }), json!({ "Action": "s3:*" })),
        (json!({ "Resource": "data/*.csv" }), json!({ "Resource": "data/new/*.csv" })),
        (json!({ "Resource": "*/home/*" }), json!({ "Resource": "data/home/${aws:username}/*" })),
        (json!({ "Resource": "*/${aws:username}/*" }), json!({ "Resource": "data/${aws:username}/*" })),
        (json!({ "Resource": "202?/*" }), json!({ "Resource": "2026/*" })),
    ] {
        assert!(!includes(&narrow, &wide), "{narrow} includes {wide}");
        assert_common_part(&wide, &narrow, &narrow);
    }
}

#[test]
fn statement_that_was_replaced_comes_back_with_the_common_part() {
    let equals = |values: &[&str]| when("StringEquals", values);
    assert_common_part(&equals(&["a", "b"]), &equals(&["b", "c"]), &equals(&["b"]));

    for operator in ["StringEqualsIfExists", "ForAllValues:StringEquals"] {
        assert_common_part(&when(operator, "a"), &when(operator, "b"), &when("Null", "true"));
    }

    let resource = |pattern| json!({ "Resource": pattern });
    assert_common_part(&resource("a/b/*"), &resource("a/*.csv"), &resource("a/b/*.csv"));
    assert_common_part(&when("ArnLike", "*:t"), &when("ArnLike", "r:*"), &when("ArnLike", ["r:t", "r:*:t"]));

    let both = json!({ "Condition": { "Bool": { "key": true }, "StringEquals": { "key": "a" } } });
    assert_common_part(&when("Bool", true), &equals(&["a"]), &both);

    let account = json!({ "Principal": { "AWS": "arn:aws:iam::1:root" } });
    let user = json!({ "Principal": { "AWS": ["arn:aws:iam::1:user/a", "arn:aws:iam::1:user/a ID"] } });
    let mut delegated = account.clone();
    delegated["Condition"] = json!({ "ArnEquals": { "aws:PrincipalArn": "arn:aws:iam::1:user/a" } });
    assert_common_part(&account, &user, &delegated);
}

const KEYS: [&str; 4] = ["a/1", "a/2", "b/1", "b/2"];

/// All policies that list up to two of some patterns, in one statement or in two.
fn policies() -> Vec<Vec<Value>> {
    let patterns = ["*", "a/*", "b/*", "*1", "a/1", "b/2"];
    let allow = |resources: &[&str]| json!({ "Effect": "Allow", "Resource": resources });
    let mut all = vec![Vec::new()];
    for (at, one) in patterns.into_iter().enumerate() {
        all.push(vec![allow(&[one])]);
        for other in &patterns[..at] {
            all.extend([vec![allow(&[one, other])], vec![allow(&[one]), allow(&[other])]]);
        }
    }
    all
}

fn allows(policy: &[Value], key: &str) -> bool {
    policy.iter().any(|statement| includes(statement, &json!({ "Effect": "Allow", "Resource": key })))
}

/// Calls `check` for every fifth sequence of three policies.
fn for_histories(mut check: impl FnMut([Vec<Value>; 3])) {
    let all = policies();
    for number in (0..all.len().pow(3)).step_by(5) {
        check([0, 1, 2].map(|place| all[number / all.len().pow(place) % all.len()].clone()));
    }
}

#[test]
fn policy_comes_back_with_what_every_version_allowed_and_nothing_that_is_revoked() {
    for_histories(|history| {
        let result = restrict(&history[0], &record_edits(&history, 1));
        for key in KEYS {
            let [first, second, last] = history.each_ref().map(|policy| allows(policy, key));
            let is_correct = if allows(&result, key) { first && last } else { !(first && second && last) };
            assert!(is_correct, "{key}: {} gives {}", json!(history), json!(result));
        }
    });
}

#[test]
fn edits_in_two_cells_both_hold() {
    for_histories(|history| {
        let [original, own, other] = &history;
        let is_narrowed = own.iter().all(|part| original.iter().any(|statement| includes(statement, part)));
        for time in [1, 3] {
            let known = record_edits(&[original.clone(), own.clone()], 2);
            let result = restrict(own, &record_edits(&[original.clone(), other.clone()], time).newer_than(&known));
            for key in KEYS {
                let [before, here, there] = history.each_ref().map(|policy| allows(policy, key));
                let is_correct =
                    if allows(&result, key) { here && (there || !before) } else { !(is_narrowed && here && there) };
                assert!(is_correct, "{key}: {} gives {}", json!(history), json!(result));
            }
        }
    });
}

#[test]
fn statement_without_an_evident_common_part_is_left_out() {
    for (before, after) in [
        (when("IpAddress", "10.0.0.0/8"), when("IpAddress", "11.0.0.0/8")),
        (when("Bool", true), json!({ "Condition": { "Bool": { "KEY": true } } })),
        (when("StringEquals", "ab"), when("StringEquals", "a*")),
        (json!({ "Action": "IAM:GetUser" }), json!({ "NotAction": "iam:*" })),
        (json!({ "Resource": "aba" }), json!({ "Resource": "ab*ba" })),
        (json!({ "Principal": { "AWS": "1" } }), json!({ "Principal": { "AWS": "arn:aws:iam::2:user/a" } })),
    ] {
        assert!(recover(&[&before, &after]).is_empty(), "{before} was replaced with {after}");
    }
}
