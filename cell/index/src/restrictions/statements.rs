//! Splits stored policies into statements, and compares them. Replicas must agree on the results, so any change here
//! needs a new format.

use serde_json::{Map, Value};

/// The version of the policy language that has variables.
const VERSION: &str = "2012-10-17";
const VARIABLE: &str = "${";
const ESCAPED_VARIABLE: &str = "${$}{";
/// A condition that is never met.
const NEVER: &str = r#"{"DateLessThan":{"aws:CurrentTime":"1971-01-01T00:00:00Z"}}"#;
/// Precedes the first word of some grants that are not statements, and then stands for all of them.
pub const ANY: &str = "any ";
const LISTS: [&str; 3] = ["Action", "Resource", "Principal"];

pub struct Document {
    fields: Map<String, Value>,
    pub statements: Vec<Value>,
}

impl Document {
    /// Stored policies are valid, so only an empty text gives a document without statements.
    pub fn parse(text: &str) -> Self {
        let empty = || Map::from_iter([("Version".to_owned(), VERSION.into())]);
        let mut fields: Map<_, _> = serde_json::from_str(text).unwrap_or_else(|_| empty());
        let mut statements = fields.remove("Statement").map(|value| list(&value).to_vec()).unwrap_or_default();

        // Statements are compared and combined across documents, so all of them must use the same language.
        if fields.get("Version").is_none_or(|version| version != VERSION) {
            for statement in &mut statements {
                *statement = parse(&statement.to_string().replace(VARIABLE, ESCAPED_VARIABLE));
            }
        }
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
        if self.statements.iter().any(|statement| statement.to_string().contains(VARIABLE)) {
            self.fields.insert("Version".into(), VERSION.into());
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
    if let Some(kind) = wide.as_str().and_then(|grant| grant.strip_prefix(ANY)) {
        return narrow.as_str().is_some_and(|grant| grant.starts_with(kind));
    }

    let (Value::Object(wide), Value::Object(narrow)) = (wide, narrow) else { return wide == narrow };
    wide.iter().all(|(name, value)| {
        let is_list = LISTS.contains(&name.as_str());
        narrow.get(name).is_some_and(|other| value == other || is_list && includes_values(value, other))
    })
}

/// Whether `statement` evidently allows some of `withdrawn`, perhaps under a condition that `withdrawn` lacked.
pub fn allows_part_of(statement: &Value, withdrawn: &Value) -> bool {
    overlaps(statement, &with_condition_of(withdrawn, statement))
}

/// Whether two statements differ only in their lists, and evidently allow something in common.
fn overlaps(one: &Value, other: &Value) -> bool {
    let (Value::Object(one), Value::Object(other)) = (one, other) else { return false };
    one.len() == other.len()
        && one.iter().all(|(name, value)| {
            other
                .get(name)
                .is_some_and(|other| value == other || LISTS.contains(&name.as_str()) && share_value(value, other))
        })
}

/// The part of `statement` that `other` evidently allows too.
pub fn intersection(statement: &Value, other: &Value) -> Option<Value> {
    let mut common = with_condition_of(statement, other);
    if !overlaps(&common, &with_condition_of(other, statement)) {
        return None;
    }
    for (name, values) in common.as_object_mut()?.iter_mut().filter(|(name, _)| LISTS.contains(&name.as_str())) {
        *values = common_values(values, &other[name.as_str()])?;
    }
    Some(common)
}

/// Gives a statement without a condition that of `other`.
fn with_condition_of(statement: &Value, other: &Value) -> Value {
    let mut narrowed = statement.clone();
    if let Some((fields, condition)) = narrowed.as_object_mut().zip(other.get("Condition")) {
        fields.entry("Condition").or_insert_with(|| condition.clone());
    }
    narrowed
}

/// The parts of `statement` whose actions, resources or principals do not occur in `other`.
pub fn differences(statement: &Value, other: &Value) -> Vec<Value> {
    let without = |name: &str| {
        let rest = other_values(statement.get(name)?, other.get(name)?)?;
        let mut part = statement.clone();
        part[name] = rest;
        Some(part)
    };
    LISTS.into_iter().filter_map(without).collect()
}

fn other_values(own: &Value, other: &Value) -> Option<Value> {
    if let Value::Object(principals) = own {
        let other = other.as_object()?;
        let of_kind = |(kind, values): (&String, &Value)| match other.get(kind) {
            Some(other) => Some((kind.clone(), other_values(values, other)?)),
            None => Some((kind.clone(), values.clone())),
        };
        let rest: Map<_, _> = principals.iter().filter_map(of_kind).collect();
        return (!rest.is_empty()).then_some(Value::Object(rest));
    }

    let rest: Vec<_> = items(own).iter().filter(|value| !share_value(value, other)).cloned().collect();
    (!rest.is_empty()).then_some(Value::Array(rest))
}

fn common_values(own: &Value, other: &Value) -> Option<Value> {
    if includes_values(own, other) {
        return Some(other.clone());
    }
    if includes_values(other, own) {
        return Some(own.clone());
    }
    if let Value::Object(principals) = own {
        let of_kind =
            |(kind, values): (&String, &Value)| Some((kind.clone(), common_values(values, other.get(kind)?)?));
        let common: Map<_, _> = principals.iter().filter_map(of_kind).collect();
        return (!common.is_empty()).then_some(Value::Object(common));
    }

    let mut common: Vec<_> = items(own).iter().filter(|value| includes_values(other, value)).cloned().collect();
    for value in items(other) {
        if includes_values(own, value) && !common.contains(value) {
            common.push(value.clone());
        }
    }
    (!common.is_empty()).then_some(Value::Array(common))
}

fn share_value(one: &Value, other: &Value) -> bool {
    if let (Value::Object(one), Value::Object(other)) = (one, other) {
        return one.iter().any(|(kind, values)| other.get(kind).is_some_and(|other| share_value(values, other)));
    }
    items(one).iter().any(|value| includes_values(other, value))
        || items(other).iter().any(|value| includes_values(one, value))
}

fn includes_values(wide: &Value, narrow: &Value) -> bool {
    if let Value::Object(principals) = narrow {
        let includes_kind = |(kind, values)| wide.get(kind).is_some_and(|wide| includes_values(wide, values));
        return wide == "*" || principals.iter().all(includes_kind);
    }

    let matches = |pattern: &Value, value: &Value| {
        let prefix = pattern.as_str().and_then(|pattern| pattern.strip_suffix('*'));
        let name = value.as_str().or(value[0].as_str());
        pattern == value || prefix.zip(name).is_some_and(|(prefix, name)| name.starts_with(prefix))
    };
    items(narrow).iter().all(|value| items(wide).iter().any(|pattern| matches(pattern, value)))
}

/// The elements of a list. A user or role is stored as the pair `["ARN", "ARN ID"]`, which counts as one element.
fn items(value: &Value) -> &[Value] {
    let is_pair = |arn: &str, both: &str| !arn.starts_with("arn:aws:s3:") && both.starts_with(&format!("{arn} "));
    match list(value) {
        [Value::String(arn), Value::String(both)] if is_pair(arn, both) => std::slice::from_ref(value),
        all => all,
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}
