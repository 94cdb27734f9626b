//! Splits stored policies into statements, and compares them. Replicas must agree on the results, so any change here
//! needs a new format.

use serde_json::{Map, Value};

/// The version of the policy language that has variables.
const VERSION: &str = "2012-10-17";
/// A condition that is never met.
const NEVER: &str = r#"{"DateLessThan":{"aws:CurrentTime":"1971-01-01T00:00:00Z"}}"#;
const LISTS: [&str; 3] = ["Action", "Resource", "Principal"];

pub struct Document {
    fields: Map<String, Value>,
    pub statements: Vec<Value>,
}

impl Document {
    /// Stored policies are valid, so only an empty text gives a document without statements.
    pub fn parse(text: &str) -> Self {
        let empty = || Map::from_iter([("Version".to_owned(), VERSION.into())]);
        let mut fields = serde_json::from_str(text).unwrap_or_else(|_| empty());
        let statements = fields.remove("Statement").map(|value| list(&value).to_vec()).unwrap_or_default();
        Self { fields, statements }
    }

    pub fn denials(&self) -> Vec<String> {
        self.statements.iter().filter(|statement| is_denial(statement)).map(canonical).collect()
    }

    /// Keeps a policy valid that must have a statement, but may allow nothing.
    pub fn disable(&mut self) {
        for statement in self.statements.iter_mut().filter_map(Value::as_object_mut) {
            statement.insert("Condition".into(), serde_json::from_str(NEVER).expect("valid JSON"));
        }
    }

    /// Empty if there are no statements.
    pub fn into_text(mut self) -> String {
        if self.statements.is_empty() {
            return String::new();
        }
        self.fields.insert("Statement".into(), self.statements.into());
        Value::Object(self.fields).to_string()
    }
}

pub fn is_denial(statement: &Value) -> bool {
    statement["Effect"] == "Deny"
}

/// The statement with sorted keys, and without white space or `Sid`.
pub fn canonical(statement: &Value) -> String {
    let mut fields = statement.as_object().cloned().unwrap_or_default();
    fields.remove("Sid");
    Value::Object(fields).to_string()
}

/// Parses a canonical statement. Any other grant becomes a string.
pub fn parse(grant: &str) -> Value {
    serde_json::from_str(grant).unwrap_or_else(|_| grant.into())
}

/// Whether the grant `wide` evidently allows everything that `narrow` does.
pub fn includes(wide: &Value, narrow: &Value) -> bool {
    let (Value::Object(wide), Value::Object(narrow)) = (wide, narrow) else { return wide == narrow };
    wide.iter().all(|(name, value)| {
        let is_list = LISTS.contains(&name.as_str());
        narrow.get(name).is_some_and(|other| value == other || is_list && includes_values(value, other))
    })
}

/// Whether two statements differ only in their lists, and evidently allow something in common.
pub fn overlaps(one: &Value, other: &Value) -> bool {
    let (Value::Object(one), Value::Object(other)) = (one, other) else { return false };
    one.len() == other.len()
        && one.iter().all(|(name, value)| {
            other
                .get(name)
                .is_some_and(|other| value == other || LISTS.contains(&name.as_str()) && share_value(value, other))
        })
}

fn share_value(one: &Value, other: &Value) -> bool {
    if let (Value::Object(one), Value::Object(other)) = (one, other) {
        return one.iter().any(|(kind, values)| other.get(kind).is_some_and(|other| share_value(values, other)));
    }
    list(one).iter().any(|value| includes_values(other, value))
        || list(other).iter().any(|value| includes_values(one, value))
}

fn includes_values(wide: &Value, narrow: &Value) -> bool {
    if let Value::Object(principals) = narrow {
        let includes_kind = |(kind, values)| wide.get(kind).is_some_and(|wide| includes_values(wide, values));
        return wide == "*" || principals.iter().all(includes_kind);
    }

    let matches = |pattern: &Value, value: &Value| {
        let prefix = pattern.as_str().and_then(|pattern| pattern.strip_suffix('*'));
        pattern == value || prefix.zip(value.as_str()).is_some_and(|(prefix, value)| value.starts_with(prefix))
    };
    list(narrow).iter().all(|value| list(wide).iter().any(|pattern| matches(pattern, value)))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}
