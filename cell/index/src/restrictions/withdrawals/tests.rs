//! Edits policies, and checks which parts of the original policy are still allowed when a recovery restores it.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::*;
use crate::format::{V15, V16};
use serde_json::json;

/// Records each edit in `history`, and returns the parts of the first statement that a recovery would keep.
fn parts_kept_after_edits(history: &[&Value]) -> Vec<Value> {
    let allow = |statement: &&Value| {
        let mut statement = (*statement).clone();
        statement["Effect"] = "Allow".into();
        vec![statement]
    };
    let policies = Vec::from_iter(history.iter().map(allow));

    let mut kept_statements = apply_restrictions(&policies[0], &record_edits(&policies, 1));
    kept_statements.iter_mut().filter_map(Value::as_object_mut).for_each(|fields| drop(fields.remove("Effect")));
    kept_statements
}

fn record_edits(policies: &[Vec<Value>], start_time: u64) -> Restrictions {
    let restrictions = record_edits_in_format(policies, start_time, V16);
    assert_eq!(restrictions, record_edits_in_format(policies, start_time, V15), "the budget suffices");
    restrictions
}

fn record_edits_in_format(policies: &[Vec<Value>], start_time: u64, format: u8) -> Restrictions {
    let grants = |policy: &[Value]| {
        policy
            .iter()
            .map(|statement| Restriction::RevokedGrant { scope: "a".into(), description: canonical_text(statement) })
            .collect()
    };

    let mut restrictions = Restrictions::default();
    for (time_ms, pair) in (start_time..).zip(policies.windows(2)) {
        let changes = diff(&grants(&pair[0]), &grants(&pair[1]), format);
        record_changes(&mut restrictions, &changes, Timestamp(time_ms), format);
    }
    restrictions
}

fn apply_restrictions(policy: &[Value], restrictions: &Restrictions) -> Vec<Value> {
    Withdrawals::new(restrictions).still_allowed_parts("a", policy)
}

fn condition(operator: &str, values: impl Into<Value>) -> Value {
    json!({ "Condition": { operator: { "key": values.into() } } })
}

fn assert_common_part(first: &Value, second: &Value, common: &Value) {
    let unrelated = json!({ "Rule": "unrelated" });
    for (before, after) in [(first, second), (second, first)] {
        let [recovered] = &parts_kept_after_edits(&[before, after])[..] else {
            panic!("{before} was replaced with {after}")
        };
        assert!(grant_covers(recovered, common) && grant_covers(common, recovered), "{recovered} is not {common}");
        let [recovered_after_removal] = &parts_kept_after_edits(&[before, &unrelated, after])[..] else {
            panic!("{before} was removed first")
        };
        assert!(
            grant_covers(recovered_after_removal, common) && grant_covers(common, recovered_after_removal),
            "{recovered_after_removal} is not {common}"
        );

        assert!(
            parts_kept_after_edits(&[before, &unrelated, after, &unrelated]).is_empty(),
            "nothing must remain after both statements were removed"
        );
        assert!(parts_kept_after_edits(&[before, after, &unrelated]).is_empty(), "{after} was removed too");
    }
}

#[test]
fn narrowed_or_widened_statement_recovers_as_the_narrow_one() {
    for (wide, narrow) in [
        (condition("IpAddress", "10.0.0.0/8"), condition("IpAddress", "10.1.2.3")),
        (condition("NotIpAddress", "2001:db8:1::/48"), condition("NotIpAddress", "2001:db8::/32")),
        (condition("StringEquals", ["a", "b"]), condition("StringEquals", "a")),
        (condition("StringNotEquals", "a"), condition("StringNotEquals", ["a", "b"])),
        (condition("StringLike", "repo:*:main"), condition("StringLike", "repo:app:main")),
        (condition("NumericLessThan", 100), condition("NumericLessThan", "20")),
        (condition("DateGreaterThan", "2026-01-01T00:00:00Z"), condition("DateGreaterThan", "2027-01-01T00:00:00Z")),
        (condition("DateLessThan", "2027-01-01"), condition("DateLessThan", "2027-01-01T01:00:00+02:00")),
        (condition("DateLessThan", "2027-01-01T00:00:00.5Z"), condition("DateLessThan", 1_700_000_000)),
        (condition("NumericGreaterThanEquals", 1.2), condition("NumericGreaterThanEquals", "1.3")),
        (condition("stringnotequals", "a"), condition("stringnotequals", ["a", "b"])),
        (condition("StringEqualsIgnoreCase", ["A", "b"]), condition("StringEqualsIgnoreCase", "a")),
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
        assert!(!grant_covers(&narrow, &wide), "{narrow} includes {wide}");
        assert_common_part(&wide, &narrow, &narrow);
    }
}

#[test]
fn replaced_statement_recovers_as_the_common_part() {
    let equals = |values: &[&str]| condition("StringEquals", values);
    assert_common_part(&equals(&["a", "b"]), &equals(&["b", "c"]), &equals(&["b"]));

    for operator in ["StringEqualsIfExists", "ForAllValues:StringEquals"] {
        assert_common_part(&condition(operator, "a"), &condition(operator, "b"), &condition("Null", "true"));
    }

    let resource = |pattern| json!({ "Resource": pattern });
    assert_common_part(&resource("a/b/*"), &resource("a/*.csv"), &resource("a/b/*.csv"));
    assert_common_part(
        &condition("ArnLike", "*:t"),
        &condition("ArnLike", "r:*"),
        &condition("ArnLike", ["r:t", "r:*:t"]),
    );

    let both = json!({ "Condition": { "Bool": { "key": true }, "StringEquals": { "key": "a" } } });
    assert_common_part(&condition("Bool", true), &equals(&["a"]), &both);

    let account = json!({ "Principal": { "AWS": "arn:aws:iam::1:root" } });
    let user = json!({ "Principal": { "AWS": ["arn:aws:iam::1:user/a", "arn:aws:iam::1:user/a ID"] } });
    let mut account_limited_to_user = account.clone();
    account_limited_to_user["Condition"] = json!({ "ArnEquals": { "aws:PrincipalArn": "arn:aws:iam::1:user/a" } });
    assert_common_part(&account, &user, &account_limited_to_user);
}

const OBJECT_KEYS: [&str; 4] = ["a/1", "a/2", "b/1", "b/2"];

/// Returns all policies that list up to two of the test patterns, in one statement or in two.
fn all_test_policies() -> Vec<Vec<Value>> {
    let patterns = ["*", "a/*", "b/*", "*1", "a/1", "b/2"];
    let allow = |resources: &[&str]| json!({ "Effect": "Allow", "Resource": resources });
    let mut policies = vec![Vec::new()];
    for (index, pattern) in patterns.into_iter().enumerate() {
        policies.push(vec![allow(&[pattern])]);
        for other in &patterns[..index] {
            policies.extend([vec![allow(&[pattern, other])], vec![allow(&[pattern]), allow(&[other])]]);
        }
    }

    policies
}

fn allows(policy: &[Value], key: &str) -> bool {
    policy.iter().any(|statement| grant_covers(statement, &json!({ "Effect": "Allow", "Resource": key })))
}

/// Calls `check` for every fifth sequence of three policies.
fn for_each_policy_history(mut check: impl FnMut([Vec<Value>; 3])) {
    let all_policies = all_test_policies();
    for number in (0..all_policies.len().pow(3)).step_by(5) {
        check(
            [0, 1, 2]
                .map(|position| all_policies[number / all_policies.len().pow(position) % all_policies.len()].clone()),
        );
    }
}

#[test]
fn recovered_policy_keeps_common_access_and_drops_revoked_access() {
    for_each_policy_history(|history| {
        let result = apply_restrictions(&history[0], &record_edits(&history, 1));
        for key in OBJECT_KEYS {
            let [first, second, last] = history.each_ref().map(|policy| allows(policy, key));
            let is_correct = if allows(&result, key) { first && last } else { !(first && second && last) };
            assert!(is_correct, "{key}: {} gives {}", json!(history), json!(result));
        }
    });
}

#[test]
fn concurrent_edits_in_two_cells_both_apply() {
    for_each_policy_history(|history| {
        let [original, local, remote] = &history;
        let is_narrowed = local.iter().all(|part| original.iter().any(|statement| grant_covers(statement, part)));
        for remote_edit_time_ms in [1, 3] {
            let local_restrictions = record_edits(&[original.clone(), local.clone()], 2);
            let result = apply_restrictions(
                local,
                &record_edits(&[original.clone(), remote.clone()], remote_edit_time_ms).newer_than(&local_restrictions),
            );

            for key in OBJECT_KEYS {
                let [before, allowed_locally, allowed_remotely] = history.each_ref().map(|policy| allows(policy, key));
                let is_correct = if allows(&result, key) {
                    allowed_locally && (allowed_remotely || !before)
                } else {
                    !(is_narrowed && allowed_locally && allowed_remotely)
                };
                assert!(is_correct, "{key}: {} gives {}", json!(history), json!(result));
            }
        }
    });
}

#[test]
fn statement_without_provable_common_part_is_dropped() {
    for (before, after) in [
        (condition("IpAddress", "10.0.0.0/8"), condition("IpAddress", "11.0.0.0/8")),
        (condition("Bool", true), json!({ "Condition": { "Bool": { "KEY": true } } })),
        (condition("StringEquals", "ab"), condition("StringEquals", "a*")),
        (json!({ "Action": "IAM:GetUser" }), json!({ "NotAction": "iam:*" })),
        (json!({ "Resource": "aba" }), json!({ "Resource": "ab*ba" })),
        (json!({ "Principal": { "AWS": "1" } }), json!({ "Principal": { "AWS": "arn:aws:iam::2:user/a" } })),
    ] {
        assert!(parts_kept_after_edits(&[&before, &after]).is_empty(), "{before} was replaced with {after}");
    }
}

#[test]
fn edit_of_every_statement_in_a_long_policy_is_compared_exactly() {
    let policy = |actions: &[&str]| {
        let statement =
            |n| json!({ "Effect": "Allow", "Action": actions, "Resource": format!("arn:aws:s3:::b/team-{n}/*") });
        Vec::from_iter((0..200).map(statement))
    };
    let policies = [policy(&["s3:GetObject", "s3:PutObject"]), policy(&["s3:GetObject"])];
    assert_eq!(apply_restrictions(&policies[0][199..], &record_edits(&policies, 1)), policies[1][199..]);
}

#[test]
fn statement_that_is_too_costly_to_compare_keeps_its_replacement_uncompared() {
    let statement = |action: &str| {
        let resources = Vec::from_iter((0..100).map(|n| format!("arn:aws:s3:::b/*{n}*")));
        vec![json!({ "Effect": "Allow", "Action": action, "Resource": resources })]
    };
    let policies = [statement("s3:GetObject"), statement("s3:PutObject")];

    for (format, expected_kept_count) in [(V15, 0), (V16, 1)] {
        let restrictions = record_edits_in_format(&policies, 1, format);
        assert_eq!(Withdrawals::new(&restrictions).still_allowed_statements("a").count(), expected_kept_count);
        assert!(apply_restrictions(&policies[0], &restrictions).is_empty(), "the old action stays withdrawn");
    }
}

#[test]
fn statements_beyond_the_budget_are_withdrawn_with_few_kept_statements() {
    let policy = |action: &str| {
        let statement = |n| {
            let resources = Vec::from_iter((0..100).map(|m| format!("arn:aws:s3:::b/*{n}-{m}*")));
            json!({ "Effect": "Allow", "Action": action, "Resource": resources })
        };
        Vec::from_iter((0..8).map(statement))
    };
    let policies = [policy("s3:GetObject"), policy("s3:PutObject")];

    let restrictions = record_edits_in_format(&policies, 1, V16);
    let withdrawals = Withdrawals::new(&restrictions);
    assert!(policies[0].iter().all(|statement| withdrawals.is_withdrawn("a", statement)));

    let kept_bytes: usize = withdrawals.still_allowed_statements("a").map(|statement| statement.len()).sum();
    assert!((1..=2 * bulkhead_cell_limits::restrictions::UNCOMPARED_BYTES_MAX).contains(&kept_bytes), "{kept_bytes}");
}
