//! Compares the lists of actions, resources or principals in policy statements. All replicas of the index must compute
//! the same results.

use serde_json::{Map, Value};
use std::borrow::Cow;

pub const VARIABLE_PREFIX: &str = "${";
const OVERLAP_PATTERNS_MAX: usize = 16;

pub fn values_not_in(value_list: &Value, other: &Value) -> Option<Value> {
    if let Value::Object(principals) = value_list {
        let other = other.as_object()?;
        let remaining_for_principal_type = |(kind, values): (&String, &Value)| match other.get(kind) {
            Some(other) => Some((kind.clone(), values_not_in(values, other)?)),
            None => Some((kind.clone(), values.clone())),
        };
        let remaining_principals: Map<_, _> = principals.iter().filter_map(remaining_for_principal_type).collect();
        return (!remaining_principals.is_empty()).then_some(Value::Object(remaining_principals));
    }

    let remaining_values: Vec<_> =
        list_elements(value_list).iter().filter(|value| !have_common_value(value, other)).cloned().collect();
    (!remaining_values.is_empty()).then_some(Value::Array(remaining_values))
}

pub fn common_values(value_list: &Value, other: &Value) -> Option<Value> {
    if values_cover(value_list, other) {
        return Some(other.clone());
    }
    if values_cover(other, value_list) {
        return Some(value_list.clone());
    }

    if let Value::Object(principals) = value_list {
        let common_for_principal_type =
            |(kind, values): (&String, &Value)| Some((kind.clone(), common_values(values, other.get(kind)?)?));
        let common_principals: Map<_, _> = principals.iter().filter_map(common_for_principal_type).collect();
        return (!common_principals.is_empty()).then_some(Value::Object(common_principals));
    }

    let mut common_items: Vec<_> =
        list_elements(value_list).iter().filter(|value| values_cover(other, value)).cloned().collect();
    for value in list_elements(other) {
        if values_cover(value_list, value) && !common_items.contains(value) {
            common_items.push(value.clone());
        }
    }
    (!common_items.is_empty()).then_some(Value::Array(common_items))
}

fn have_common_value(first: &Value, other: &Value) -> bool {
    if let (Value::Object(first), Value::Object(other)) = (first, other) {
        return first
            .iter()
            .any(|(kind, values)| other.get(kind).is_some_and(|other| have_common_value(values, other)));
    }
    list_elements(first).iter().any(|value| values_cover(other, value))
        || list_elements(other).iter().any(|value| values_cover(first, value))
}

pub fn values_cover(wide: &Value, narrow: &Value) -> bool {
    if let Value::Object(principals) = narrow {
        let covers_principal_type = |(kind, values)| wide.get(kind).is_some_and(|wide| values_cover(wide, values));
        return wide == "*" || principals.iter().all(covers_principal_type);
    }

    let matches = |pattern: &Value, value: &Value| match pattern.as_str().zip(value.as_str().or(value[0].as_str())) {
        Some((pattern, name)) => pattern_covers(&normalize(pattern), &normalize(name)),
        None => pattern == value || identity_id(pattern).is_some_and(|id| identity_id(value) == Some(id)),
    };
    list_elements(narrow).iter().all(|value| list_elements(wide).iter().any(|pattern| matches(pattern, value)))
}

/// Normalizes a value for comparison. Actions are converted to lower case, and account ids to ARNs.
fn normalize(name: &str) -> Cow<'_, str> {
    if name.starts_with("arn:") {
        name.into()
    } else if name.bytes().all(|byte| byte.is_ascii_digit()) {
        format!("arn:aws:iam::{name}:root").into()
    } else if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        name.to_ascii_lowercase().into()
    } else {
        name.into()
    }
}

/// The text before the first character that may begin a wildcard or a variable.
pub fn literal_prefix(pattern: &str) -> &str {
    &pattern[..pattern.bytes().position(|byte| matches!(byte, b'*' | b'?' | b'$')).unwrap_or(pattern.len())]
}

pub fn is_literal_or_prefix(pattern: &str) -> bool {
    matches!(&pattern[literal_prefix(pattern).len()..], "" | "*")
}

/// Returns bytes in lower case with which every value begins that the list covers.
pub fn common_prefix(value_list: &Value) -> Vec<u8> {
    let prefixes = list_elements(value_list).iter().map(|value| {
        let name = value.as_str().map(normalize).unwrap_or_default();
        literal_prefix(&name).as_bytes().to_ascii_lowercase()
    });
    let common = prefixes.reduce(|mut common, prefix| {
        common.truncate(common.iter().zip(&prefix).take_while(|(first, second)| first == second).count());
        common
    });
    common.unwrap_or_default()
}

/// Returns the id of a user or role, given the pair `["ARN", "ARN ID"]` as which it is stored. The id stays the same
/// when the identity is renamed.
fn identity_id(pair: &Value) -> Option<&str> {
    Some(pair[1].as_str()?.rsplit_once(' ')?.1)
}

/// The elements of a list. A user or role is stored as the pair `["ARN", "ARN ID"]`, which counts as one element.
pub fn list_elements(value: &Value) -> &[Value] {
    let is_pair =
        |arn: &str, arn_and_id: &str| !arn.starts_with("arn:aws:s3:") && arn_and_id.starts_with(&format!("{arn} "));
    match as_list(value) {
        [Value::String(arn), Value::String(arn_and_id)] if is_pair(arn, arn_and_id) => std::slice::from_ref(value),
        elements => elements,
    }
}

pub fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the union of the two lists.
pub fn union_values(first: &Value, other: &Value) -> Value {
    let new_items = list_elements(other).iter().filter(|value| !list_elements(first).contains(value));
    list_elements(first).iter().chain(new_items).cloned().collect()
}

/// Whether the pattern `wide` provably matches everything that `narrow` does. This relation must be transitive: a
/// policy edit that only widens a statement is not recorded as a restriction, so the result of several such edits must
/// still cover the original statement.
pub fn pattern_covers(wide: &str, narrow: &str) -> bool {
    if let Some(prefix) = wide.strip_suffix('*').filter(|_| is_literal_or_prefix(wide)) {
        return narrow.starts_with(prefix);
    }
    if wide == narrow || !wide.contains(['*', '?']) {
        return wide == narrow;
    }

    // Most pairs differ before the first wildcard or after the last, which can be tested without splitting them.
    let (literal_start, wide) = wide.split_at(literal_prefix(wide).len());
    let literal_end = wide.rsplit(['*', '?', '}']).next().unwrap_or_default();
    narrow.strip_prefix(literal_start).is_some_and(|narrow| narrow.ends_with(literal_end) && tokens_cover(wide, narrow))
}

fn tokens_cover(wide: &str, narrow: &str) -> bool {
    let covers = |part: &[&str], tokens: &[&str]| {
        let is_character = |token: &str| token != "*" && !token.starts_with(VARIABLE_PREFIX);
        part.len() == tokens.len()
            && part
                .iter()
                .zip(tokens)
                .all(|(pattern_token, other)| pattern_token == other || *pattern_token == "?" && is_character(other))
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

/// Adds to `patterns` their overlaps with `others`, such as `a*b` for `a*` and `*b`. The list matches the same values
/// as before.
pub fn add_overlap_patterns(patterns: &mut Value, others: &Value) {
    let wildcard_patterns = |values| as_list(values).iter().filter_map(Value::as_str).filter(|text| text.contains('*'));
    let pairs =
        wildcard_patterns(patterns).flat_map(|pattern| wildcard_patterns(others).map(move |other| (pattern, other)));
    let new_patterns: Vec<_> =
        pairs.flat_map(|(pattern, other)| overlap_patterns(pattern, other)).take(OVERLAP_PATTERNS_MAX).collect();
    if !new_patterns.is_empty() {
        *patterns = union_values(patterns, &new_patterns.into());
    }
}

/// Returns patterns that match only values which both arguments match, or none if one argument includes the other. The
/// result may not cover all common values.
fn overlap_patterns(pattern: &str, other: &str) -> Vec<String> {
    let [prefix, other_prefix] = [pattern, other].map(literal_prefix);
    let may_overlap = prefix.starts_with(other_prefix) || other_prefix.starts_with(prefix);
    if !may_overlap || pattern_covers(pattern, other) || pattern_covers(other, pattern) {
        return Vec::new();
    }

    let separators = [':', '/'];
    let segments = pattern.split_inclusive(separators).zip(other.split_inclusive(separators));
    let mut candidates = vec![
        segments
            .map(
                |(segment, other_segment)| {
                    if pattern_covers(segment, other_segment) { other_segment } else { segment }
                },
            )
            .collect::<String>(),
    ];

    for (first, second) in [(pattern, other), (other, pattern)] {
        let parts = first.rsplit_once('*').zip(second.split_once('*'));
        candidates.extend(parts.map(|((start, _), (_, end))| format!("{start}*{end}")));
    }

    candidates.retain(|part| pattern_covers(pattern, part) && pattern_covers(other, part));
    candidates
}

/// Splits a pattern into its variables and characters.
fn tokens(mut pattern: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first_char) = pattern.chars().next() {
        let closing_brace = pattern.starts_with(VARIABLE_PREFIX).then(|| pattern.find('}')).flatten();
        let (token, rest) =
            pattern.split_at(closing_brace.map_or(first_char.len_utf8(), |brace_index| brace_index + 1));
        tokens.push(token);
        pattern = rest;
    }

    tokens
}

/// Whether no pattern in `excluded` can match anything that `value` matches.
pub fn is_disjoint_from(value: &Value, excluded: &Value) -> bool {
    let may_match = |pattern: &Value, other: &Value| {
        let [pattern, other] = [pattern, other].map(|text| text.as_str().unwrap_or("*").to_ascii_lowercase());
        pattern.split_once(['*', '?', '$']).map_or(pattern == other, |(prefix, _)| other.starts_with(prefix))
    };
    !list_elements(excluded).iter().any(|pattern| may_match(pattern, value) || may_match(value, pattern))
}

/// Whether `values` has a policy variable that `other` does not have. This matters because a negated condition operator
/// never matches if one of its variables has no value.
pub fn has_extra_variable(values: &Value, other: &Value) -> bool {
    let variables = |values| {
        as_list(values)
            .iter()
            .filter_map(Value::as_str)
            .flat_map(tokens)
            .filter(|token| token.starts_with(VARIABLE_PREFIX))
    };
    variables(values).any(|variable| variables(other).all(|other_variable| other_variable != variable))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        #[test]
        fn comparing_literal_ends_first_changes_no_result(
            [start, wide, narrow, end] in [r"(a|é|\*|\?|\$|\{|\}|\$\{a\}|\$\{\*\}){0,3}"; 4],
        ) {
            let [wide, narrow] = [wide, narrow].map(|middle| format!("{start}{middle}{end}"));
            prop_assert_eq!(pattern_covers(&wide, &narrow), wide == narrow || tokens_cover(&wide, &narrow));
        }
    }
}
