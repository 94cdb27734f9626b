//! Translates MinIO's policies one statement at a time, so that an Allow which cannot be expressed does not take the
//! others with it. The result never allows more than the original.

use bulkhead_policy::minio::{self, Dialect};
use serde_json::{Map, Value};

const USERNAME_KEY: &str = "aws:username";

/// Condition keys that both systems have, but with different values for the same request.
const DIFFERING_KEYS: [&str; 5] = [
    "aws:principaltype",
    "s3:max-keys",
    "s3:versionid",
    "s3:x-amz-copy-source",
    "s3:x-amz-server-side-encryption-aws-kms-key-id",
];

pub const SOURCE_IP_WARNING: &str = "has a condition on aws:SourceIp. MinIO takes the address from X-Forwarded-For. \
    If Bulkhead is behind a proxy, check that it sees the addresses of clients and not that of the proxy";

/// An identity policy for Bulkhead.
#[derive(Debug, Default, PartialEq)]
pub struct Translation {
    pub document: String,
    pub has_deny: bool,
    /// Describes each Allow statement that was left out or narrowed.
    pub dropped: Vec<String>,
}

/// Translates an identity or session policy. `username` is the name in MinIO of a holder whose name differs in
/// Bulkhead. Fails with the reason if a restriction cannot be expressed.
pub fn translate(
    policy: &Value,
    dialect: Dialect,
    username: Option<&str>,
    bytes_max: usize,
) -> Result<Translation, String> {
    let mut translation = Translation::default();
    let mut kept = Vec::new();
    for (statement, number) in statements(policy)?.iter().zip(1..) {
        let is_allow = statement["Effect"] == "Allow";
        translation.has_deny |= !is_allow;
        if depends_on_dialect(dialect, |dialect| translate_statement(statement, dialect, username)) {
            translation.dropped.push(narrowed_message(number));
        }
        match translate_statement(statement, dialect, username) {
            Ok(parts) => kept.extend(parts),
            Err(reason) if is_allow => translation.dropped.push(dropped_message(number, &reason)),
            Err(reason) => return Err(format!("the Deny in statement {number} cannot be expressed: {reason}")),
        }
    }

    if kept.is_empty() {
        // A policy needs a statement. This one grants nothing, because everyone may make that call.
        kept.push(object([("Effect", "Allow"), ("Action", "sts:GetCallerIdentity"), ("Resource", "*")]));
    }

    translation.document = document(kept);
    if translation.document.len() > bytes_max {
        return Err(format!("its translation has more than {bytes_max} bytes"));
    }
    Ok(translation)
}

pub fn dropped_message(number: usize, reason: &str) -> String {
    format!("the Allow in statement {number} is left out: {reason}")
}

/// Whether the dialect is unknown, and the translation would be another if it were known.
pub fn depends_on_dialect<T: PartialEq>(dialect: Dialect, translate: impl Fn(Dialect) -> T) -> bool {
    dialect == Dialect::Unknown && translate(Dialect::Minio) != translate(Dialect::Silo)
}

pub fn narrowed_message(number: usize) -> String {
    format!(
        "the Allow in statement {number} grants only what it grants in both MinIO and Silo, because the source does \
         not say which of them it is. Add --source-dialect"
    )
}

pub fn statements(policy: &Value) -> Result<&[Value], String> {
    match policy.get("Statement") {
        Some(Value::Null) => Ok(&[]),
        Some(list @ (Value::Array(_) | Value::Object(_))) => Ok(one_or_many(list)),
        _ => Err("it is not a policy".into()),
    }
}

pub fn one_or_many(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

pub fn document(statements: Vec<Value>) -> String {
    object([("Version", Value::from("2012-10-17")), ("Statement", statements.into())]).to_string()
}

fn object<V: Into<Value>, const N: usize>(fields: [(&str, V); N]) -> Value {
    Value::from_iter(fields)
}

/// Whether the JSON contains a text, which must be in lower case, in any case.
pub fn mentions(value: &Value, text: &str) -> bool {
    value.to_string().to_ascii_lowercase().contains(text)
}

/// Whether a policy refers to the caller's name. In MinIO, `aws:userid` is also the name.
pub fn uses_username(policy: &Value) -> bool {
    mentions(policy, USERNAME_KEY) || mentions(policy, "aws:userid")
}

/// Returns the statements of an identity policy that have the effect of this statement.
pub fn translate_statement(statement: &Value, dialect: Dialect, username: Option<&str>) -> Result<Vec<Value>, String> {
    if let Some(key) = DIFFERING_KEYS.iter().find(|key| mentions(statement, key)) {
        return Err(format!("the condition key {key} has other values in Bulkhead"));
    }

    let statement = normalise(statement, username);
    if username.is_some() && uses_username(&statement) {
        return Err(format!("it has a condition on {USERNAME_KEY}, and the user has another name in Bulkhead"));
    }

    let translated =
        minio::translate_from(&document(vec![statement]), dialect).map_err(|reason| short_reason(&reason))?;
    let translated: Value = serde_json::from_str(&translated).map_err(|error| error.to_string())?;
    Ok(statements(&translated)?.to_vec())
}

/// Removes the number of a statement that was checked alone, and the long list of supported condition keys.
pub fn short_reason(reason: &str) -> String {
    let reason = reason.split_once("; supported keys").map_or(reason, |(start, _)| start);
    reason.trim_start_matches("statement 1: ").to_owned()
}

/// Sorts lists, which MinIO exports in a different order each time, and replaces references to the caller's name.
fn normalise(value: &Value, username: Option<&str>) -> Value {
    let replace = |text: &str| {
        let text = text.replace("aws:userid", USERNAME_KEY);
        username.map(|name| text.replace("${aws:username}", name)).unwrap_or(text)
    };

    match value {
        Value::String(text) => replace(text).into(),
        Value::Array(items) => {
            let mut items: Vec<_> = items.iter().map(|item| normalise(item, username)).collect();
            items.sort_by_cached_key(Value::to_string);
            items.into()
        }
        Value::Object(fields) => {
            let mut normalised = Map::new();
            for (name, field) in fields {
                // Merging two conditions would lose one. The translation refuses the one that keeps its name.
                let new_name = Some(replace(name)).filter(|new_name| !fields.contains_key(new_name));
                normalised.insert(new_name.unwrap_or_else(|| name.clone()), normalise(field, username));
            }
            normalised.into()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(effect: &str, keys: &str, username: Option<&str>) -> Result<Translation, String> {
        let statement =
            format!(r#"{{"Effect":"{effect}","Action":"s3:GetObject","Resource":"arn:aws:s3:::b/{keys}"}}"#);
        translate(&object([("Statement", statement.parse::<Value>().expect("JSON"))]), Dialect::Minio, username, 1_000)
    }

    #[test]
    fn only_an_allow_may_be_left_out() {
        let allow = translated("Allow", "${jwt:sub}", None).expect("an Allow is left out");

        assert_eq!(allow.dropped.len(), 1);
        assert!(!allow.document.contains("s3:"));
        assert!(translated("Deny", "${jwt:sub}", None).is_err());
    }

    #[test]
    fn name_of_a_renamed_user_replaces_the_variable() {
        for (username, expected) in [(None, "b/${aws:username}"), (Some("a b"), "b/a b")] {
            assert!(translated("Deny", "${aws:userid}", username).expect("valid").document.contains(expected));
        }
    }
}
