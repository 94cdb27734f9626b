//! Compares lists of actions, resources or principals. Replicas must agree on the results.

use serde_json::{Map, Value};
use std::borrow::Cow;

pub const VARIABLE: &str = "${";
const OVERLAPS_MAX: usize = 16;

pub fn other_values(own: &Value, other: &Value) -> Option<Value> {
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

pub fn common_values(own: &Value, other: &Value) -> Option<Value> {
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

pub fn includes_values(wide: &Value, narrow: &Value) -> bool {
    if let Value::Object(principals) = narrow {
        let includes_kind = |(kind, values)| wide.get(kind).is_some_and(|wide| includes_values(wide, values));
        return wide == "*" || principals.iter().all(includes_kind);
    }

    let matches = |pattern: &Value, value: &Value| match pattern.as_str().zip(value.as_str().or(value[0].as_str())) {
        Some((pattern, name)) => includes_pattern(&normalize(pattern), &normalize(name)),
        None => pattern == value || identity_id(pattern).is_some_and(|id| identity_id(value) == Some(id)),
    };
    items(narrow).iter().all(|value| items(wide).iter().any(|pattern| matches(pattern, value)))
}

/// Actions are case-insensitive, and an account can be given by its id or its ARN.
fn normalize(name: &str) -> Cow<'_, str> {
    if name.starts_with("arn:") {
        name.into()
    } else if name.bytes().all(|byte| byte.is_ascii_digit()) {
        format!("arn:aws:iam::{name}:root").into()
    } else {
        name.to_ascii_lowercase().into()
    }
}

/// The id of a user or role, which stays the same when it is renamed.
fn identity_id(pair: &Value) -> Option<&str> {
    Some(pair[1].as_str()?.rsplit_once(' ')?.1)
}

/// The elements of a list. A user or role is stored as the pair `["ARN", "ARN ID"]`, which counts as one element.
pub fn items(value: &Value) -> &[Value] {
    let is_pair = |arn: &str, both: &str| !arn.starts_with("arn:aws:s3:") && both.starts_with(&format!("{arn} "));
    match list(value) {
        [Value::String(arn), Value::String(both)] if is_pair(arn, both) => std::slice::from_ref(value),
        all => all,
    }
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// The elements of either list.
pub fn all_values(one: &Value, other: &Value) -> Value {
    let added = items(other).iter().filter(|value| !items(one).contains(value));
    items(one).iter().chain(added).cloned().collect()
}

/// Whether the pattern `wide` evidently matches everything that `narrow` does. This relation must be transitive, because
/// widening a statement is not recorded.
pub fn includes_pattern(wide: &str, narrow: &str) -> bool {
    if wide == narrow || !wide.contains(['*', '?']) {
        return wide == narrow;
    }

    let covers = |part: &[&str], tokens: &[&str]| {
        let is_character = |token: &str| token != "*" && !token.starts_with(VARIABLE);
        part.len() == tokens.len()
            && part.iter().zip(tokens).all(|(own, other)| own == other || *own == "?" && is_character(other))
    };
    let [wide, narrow] = [wide, narrow].map(tokens);
    let parts: Vec<_> = wide.split(|token| *token == "*").collect();
    let [first, middle @ .., last] = &parts[..] else { return covers(&wide, &narrow) };

    let Some(end) = narrow.len().checked_sub(last.len()).filter(|end| *end >= first.len()) else { return false };
    let rest = middle.iter().filter(|part| !part.is_empty()).try_fold(&narrow[first.len()..end], |rest, part| {
        let start = rest.windows(part.len()).position(|window| covers(part, window))?;
        Some(&rest[start + part.len()..])
    });
    rest.is_some() && covers(first, &narrow[..first.len()]) && covers(last, &narrow[end..])
}

/// Adds the parts of the `own` patterns that overlap one of the `others`, such as `a*b` for `a*` and `*b`. The list matches
/// the same values as before.
pub fn add_overlaps(own: &mut Value, others: &Value) {
    let wildcards = |values| list(values).iter().filter_map(Value::as_str).filter(|text| text.contains('*'));
    let pairs = wildcards(own).flat_map(|one| wildcards(others).map(move |other| (one, other)));
    let added: Vec<_> = pairs.flat_map(|(one, other)| overlaps(one, other)).take(OVERLAPS_MAX).collect();
    if !added.is_empty() {
        *own = all_values(own, &added.into());
    }
}

/// Patterns that both of these include, if neither includes the other. They may not cover all common values.
fn overlaps(one: &str, other: &str) -> Vec<String> {
    let separators = [':', '/'];
    let segments = one.split_inclusive(separators).zip(other.split_inclusive(separators));
    let mut found = vec![
        segments.map(|(own, theirs)| if includes_pattern(own, theirs) { theirs } else { own }).collect::<String>(),
    ];
    for (first, second) in [(one, other), (other, one)] {
        let parts = first.rsplit_once('*').zip(second.split_once('*'));
        found.extend(parts.map(|((start, _), (_, end))| format!("{start}*{end}")));
    }

    let is_nested = includes_pattern(one, other) || includes_pattern(other, one);
    found.retain(|part| !is_nested && includes_pattern(one, part) && includes_pattern(other, part));
    found
}

/// Splits a pattern into its variables and characters.
fn tokens(mut pattern: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = pattern.chars().next() {
        let brace = pattern.starts_with(VARIABLE).then(|| pattern.find('}')).flatten();
        let (token, rest) = pattern.split_at(brace.map_or(first.len_utf8(), |at| at + 1));
        tokens.push(token);
        pattern = rest;
    }
    tokens
}

/// Whether no pattern in `excluded` can match anything that `value` matches.
pub fn is_outside(value: &Value, excluded: &Value) -> bool {
    let may_match = |pattern: &Value, other: &Value| {
        let [pattern, other] = [pattern, other].map(|text| text.as_str().unwrap_or("*").to_ascii_lowercase());
        pattern.split_once(['*', '?', '$']).map_or(pattern == other, |(prefix, _)| other.starts_with(prefix))
    };
    !items(excluded).iter().any(|pattern| may_match(pattern, value) || may_match(value, pattern))
}

/// Whether `values` has a variable that `other` lacks. A negated test with it fails whenever the variable has no value.
pub fn adds_variable(values: &Value, other: &Value) -> bool {
    let variables = |values| {
        list(values).iter().filter_map(Value::as_str).flat_map(tokens).filter(|token| token.starts_with(VARIABLE))
    };
    variables(values).any(|variable| variables(other).all(|known| known != variable))
}
