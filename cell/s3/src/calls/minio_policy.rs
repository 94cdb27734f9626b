//! Lets `mc anonymous` edit a bucket policy that was imported from MinIO.
//!
//! In MinIO, a bucket policy applies only to anonymous requests, so each imported statement has a condition for that.
//! `mc` silently keeps every grant that has a condition or an unusual action. MinIO's clients therefore read the grants
//! in the form that they have in MinIO, and the condition is added again when such a client stores the policy. Reading
//! a policy and storing it never allows more than before.

use bulkhead_policy::{ActionTarget, find_action};
use serde_json::{Map, Value};

const OPERATOR: &str = "StringEquals";
const PRINCIPAL_TYPE_KEY: &str = "aws:PrincipalType";
const ANONYMOUS: &str = "Anonymous";

/// Actions that an import adds to a grant, each with the action that implies it in MinIO.
const IMPLIED_ACTIONS: [(&str, &str); 3] = [
    ("s3:GetObjectVersion", "s3:GetObject"),
    ("s3:DeleteObjectVersion", "s3:DeleteObject"),
    ("s3:ListBucketVersions", "s3:ListBucket"),
];

/// Returns the policy as MinIO's clients read it, or `None` if they read it as it is.
pub fn to_minio_form(policy: &str) -> Option<String> {
    let mut document: Value = policy.parse().ok()?;
    let statements = one_or_many(&document["Statement"]);
    let shown: Vec<_> = statements
        .iter()
        .flat_map(|statement| plain_grants(statement).unwrap_or_else(|| vec![statement.clone()]))
        .collect();
    if shown == statements {
        return None;
    }

    document["Statement"] = shown.into();
    Some(document.to_string())
}

/// Returns the policy to store for a MinIO client, or `None` to store it as it is. `policy` must be valid.
pub fn from_minio_form(policy: &str, previous_policy: &str) -> Option<String> {
    let mut document: Value = policy.parse().ok()?;
    let previous: Value = previous_policy.parse().unwrap_or_default();
    let mut statements = one_or_many(&document["Statement"]).to_vec();
    if !statements.iter().chain(one_or_many(&previous["Statement"])).any(is_only_for_anonymous) {
        return None;
    }

    for statement in statements.iter_mut().filter(|statement| is_plain_grant(statement)) {
        statement["Condition"][OPERATOR][PRINCIPAL_TYPE_KEY] = ANONYMOUS.into();
    }
    document["Statement"] = statements.into();
    Some(document.to_string())
}

fn is_only_for_anonymous(statement: &Value) -> bool {
    one_or_many(&statement["Condition"][OPERATOR][PRINCIPAL_TYPE_KEY]) == [ANONYMOUS]
}

/// Whether the statement allows something to everyone, with at most a condition on the prefix of a listing.
fn is_plain_grant(statement: &Value) -> bool {
    let principal = &statement["Principal"];
    let is_for_everyone = principal == "*" || one_or_many(&principal["AWS"]) == ["*"];
    let tests = statement["Condition"].as_object().into_iter().flat_map(Map::values);
    let mut keys = tests.filter_map(Value::as_object).flat_map(Map::keys);

    statement["Effect"] == "Allow" && is_for_everyone && keys.all(|key| key == "s3:prefix")
}

/// Converts a grant to anonymous callers into one statement for the bucket and one for its objects, as `mc` writes
/// them. Returns `None` for any other statement.
fn plain_grants(statement: &Value) -> Option<Vec<Value>> {
    let mut grant = without_anonymous_condition(statement).filter(is_plain_grant)?;
    let resources = strings(&statement["Resource"])?;
    let names = strings(&statement["Action"])?;
    let is_implied = |name: &str| IMPLIED_ACTIONS.iter().any(|row| row.0 == name && names.contains(&row.1));
    let actions: Vec<_> =
        names.iter().filter(|name| !is_implied(name)).map(|name| find_action(name)).collect::<Option<_>>()?;

    let mut grants = Vec::new();
    for (target, has_key) in [(ActionTarget::Bucket, false), (ActionTarget::Object, true)] {
        let own_actions: Vec<_> = actions.iter().filter(|action| action.1 == target).map(|action| action.0).collect();
        let own_resources: Vec<_> = resources.iter().copied().filter(|arn| arn.contains('/') == has_key).collect();
        if !own_actions.is_empty() && !own_resources.is_empty() {
            grant["Action"] = own_actions.into();
            grant["Resource"] = own_resources.into();
            grants.push(grant.clone());
            grant.as_object_mut()?.remove("Sid");
        }
    }
    Some(grants).filter(|grants| !grants.is_empty())
}

fn without_anonymous_condition(statement: &Value) -> Option<Value> {
    let mut statement = is_only_for_anonymous(statement).then(|| statement.clone())?;
    let conditions = statement["Condition"].as_object_mut()?;
    conditions.get_mut(OPERATOR)?.as_object_mut()?.remove(PRINCIPAL_TYPE_KEY);
    conditions.retain(|_, test| test.as_object().is_none_or(|keys| !keys.is_empty()));

    if conditions.is_empty() {
        statement.as_object_mut()?.remove("Condition");
    }
    Some(statement)
}

fn strings(value: &Value) -> Option<Vec<&str>> {
    one_or_many(value).iter().map(Value::as_str).collect()
}

fn one_or_many(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONDITION: &str = r#","Condition":{"StringEquals":{"aws:PrincipalType":"Anonymous"}}"#;

    fn policy(effect: &str, actions: &str, resources: &str, condition: &str) -> String {
        let statement = format!(
            r#"{{"Effect":"{effect}","Principal":"*","Action":[{actions}],"Resource":[{resources}]{condition}}}"#
        );
        format!(r#"{{"Statement":[{statement}]}}"#).parse::<Value>().expect("JSON").to_string()
    }

    #[test]
    fn imported_grant_is_shown_plain_and_stays_limited_to_anonymous_callers() {
        let imported = policy("Allow", r#""s3:GetObject","s3:GetObjectVersion""#, r#""b","b/*""#, CONDITION);
        let plain = policy("Allow", r#""s3:GetObject""#, r#""b/*""#, "");

        assert_eq!(to_minio_form(&imported).as_ref(), Some(&plain));
        assert_eq!(
            from_minio_form(&plain, &imported),
            Some(policy("Allow", r#""s3:GetObject""#, r#""b/*""#, CONDITION))
        );
    }

    #[test]
    fn other_statements_are_left_alone() {
        let plain = policy("Allow", r#""s3:GetObject""#, r#""b/*""#, "");
        assert_eq!((to_minio_form(&plain), from_minio_form(&plain, &plain)), (None, None));

        let with_address = CONDITION.replace("}}", r#"},"IpAddress":{"aws:SourceIp":"10.0.0.0/8"}}"#);
        for (effect, action, condition) in [
            ("Deny", "s3:GetObject", CONDITION),
            ("Allow", "s3:Get*", CONDITION),
            ("Allow", "s3:GetObject", &with_address),
        ] {
            assert_eq!(to_minio_form(&policy(effect, &format!("{action:?}"), r#""b/*""#, condition)), None, "{action}");
        }
    }
}
