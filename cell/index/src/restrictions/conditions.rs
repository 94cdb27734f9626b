//! Compares the conditions of policy statements. All replicas of the index must compute the same results.
//!
//! A condition is met if all of its tests pass. A test consists of an operator, a key and values. It passes if the
//! request matches one of the values or, with a negated operator, none of them. A missing condition is represented by
//! JSON `null`.

use super::values::{add_overlap_patterns, as_list, has_extra_variable, pattern_covers, union_values};
use bulkhead_policy::{Comparison, ConditionTest, Operator, Quantifier, parse_date};
use serde_json::Value;
use std::net::IpAddr;

/// The operator that tests whether a key is missing from the request.
const NULL_OPERATOR: &str = "Null";

/// Whether every request that meets the condition `narrow` provably meets the condition `wide`.
pub fn condition_covers(wide: &Value, narrow: &Value) -> bool {
    condition_tests(wide).all(|(operator, key, wide_values)| {
        if passes_without_key(operator) && narrow[NULL_OPERATOR][key] == "true" {
            return true;
        }

        let Some(narrow_values) = narrow[operator].get(key) else { return false };
        if is_negated(operator) && has_extra_variable(wide_values, narrow_values) {
            return false;
        }

        let (superset, subset) =
            if is_negated(operator) { (narrow_values, wide_values) } else { (wide_values, narrow_values) };
        let superset = ParsedValue::list(operator, superset);
        as_list(subset).iter().all(|value| ParsedValue::new(operator, value).is_covered_by(&superset))
    })
}

/// Returns a condition that is met only if both arguments are met, or `None` if no such condition can be constructed.
pub fn intersection(condition: &Value, other: &Value) -> Option<Value> {
    let mut combined = condition.clone();
    let mut absent_keys = Vec::new();
    for (operator, key, other_values) in condition_tests(other) {
        // A policy must not contain the same key with different capitalization.
        if condition_tests(condition).any(|(existing_operator, existing_key, _)| {
            existing_operator == operator && existing_key != key && existing_key.eq_ignore_ascii_case(key)
        }) {
            return None;
        }

        combined[operator][key] =
            match condition[operator].get(key).filter(|existing_values| *existing_values != other_values) {
                None => other_values.clone(),
                Some(existing_values) if is_negated(operator) => union_values(existing_values, other_values),
                Some(existing_values) => {
                    let covered_values = |values, others| {
                        let others = ParsedValue::list(operator, others);
                        let is_covered = |value: &&Value| ParsedValue::new(operator, value).is_covered_by(&others);
                        as_list(values).iter().filter(is_covered).cloned().collect()
                    };

                    union_values(
                        &covered_values(existing_values, other_values),
                        &covered_values(other_values, existing_values),
                    )
                }
            };

        if as_list(&combined[operator][key]).is_empty() {
            absent_keys.push(passes_without_key(operator).then_some((operator, key))?);
        }
    }

    // Tests without a common value can both pass only if the key is missing from the request.
    for (operator, key) in absent_keys {
        if combined[NULL_OPERATOR].get(key).is_some_and(|value| value != "true") {
            return None;
        }
        combined[operator].as_object_mut()?.remove(key);
        combined.as_object_mut()?.retain(|_, keys| keys.as_object().is_some_and(|keys| !keys.is_empty()));
        combined[NULL_OPERATOR][key] = "true".into();
    }

    Some(combined)
}

/// Returns a condition that is equivalent to `condition`, but also lists the overlaps between its wildcard patterns and
/// those of `other`, so that [`intersection`] can find them.
pub fn with_overlap_patterns(condition: &Value, other: &Value) -> Value {
    let mut extended = condition.clone();
    for (operator, key, _) in
        condition_tests(condition).filter(|(operator, ..)| supports_wildcards(operator) && !is_negated(operator))
    {
        add_overlap_patterns(&mut extended[operator][key], &other[operator][key]);
    }
    extended
}

/// Returns one variant of `condition` for each test that it shares with `other`. In each variant, that test keeps only
/// the values that do not overlap those of `other`.
pub fn differences(condition: &Value, other: &Value) -> impl Iterator<Item = Value> {
    condition_tests(condition).filter(|(operator, ..)| !is_negated(operator)).filter_map(
        move |(operator, key, values)| {
            let other_values = ParsedValue::list(operator, other[operator].get(key)?);
            let is_shared = |value| {
                let elements = ParsedValue::list(operator, value);
                ParsedValue::new(operator, value).is_covered_by(&other_values)
                    || other_values.iter().any(|candidate| candidate.is_covered_by(&elements))
            };
            let remaining_values: Vec<_> = as_list(values).iter().filter(|value| !is_shared(*value)).cloned().collect();

            let mut narrowed_condition = condition.clone();
            narrowed_condition[operator][key] = (!remaining_values.is_empty()).then_some(remaining_values)?.into();
            Some(narrowed_condition)
        },
    )
}

/// The operator, key and values of each test.
fn condition_tests(condition: &Value) -> impl Iterator<Item = (&String, &String, &Value)> {
    condition.as_object().into_iter().flatten().flat_map(|(operator, keys)| {
        keys.as_object().into_iter().flatten().map(move |(key, values)| (operator, key, values))
    })
}

fn supports_wildcards(operator: &str) -> bool {
    Operator::parse(operator).is_some_and(|operator| matches!(operator.test, ConditionTest::Like | ConditionTest::Arn))
}

fn is_negated(operator: &str) -> bool {
    Operator::parse(operator).is_some_and(|operator| operator.negated)
}

/// Whether the operator has a prefix or suffix, such as `IfExists`, that makes the test pass if the request does not
/// have the key.
fn passes_without_key(operator: &str) -> bool {
    Operator::parse(operator).is_some_and(|operator| operator.if_exists || operator.quantifier == Some(Quantifier::All))
}

/// A value of a test. Lists can have thousands of values and are compared in pairs, so each is parsed only once.
struct ParsedValue {
    text: String,
    meaning: Meaning,
}

enum Meaning {
    Literal,
    Lowercase(String),
    Pattern,
    Network(Option<String>),
    Number(Comparison, Option<f64>),
    /// In nanoseconds since 1970.
    Date(Comparison, Option<i128>),
}

impl ParsedValue {
    fn new(operator: &str, value: &Value) -> Self {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let meaning = match Operator::parse(operator).map_or(ConditionTest::Equals, |operator| operator.test) {
            ConditionTest::Equals => Meaning::Literal,
            ConditionTest::EqualsIgnoreCase | ConditionTest::Bool | ConditionTest::Null => {
                Meaning::Lowercase(text.to_lowercase())
            }
            ConditionTest::Like | ConditionTest::Arn if text.contains(['*', '?']) => Meaning::Pattern,
            ConditionTest::Like | ConditionTest::Arn => Meaning::Literal,
            ConditionTest::IpAddress => Meaning::Network(network_bits(&text)),
            ConditionTest::Number(comparison) => Meaning::Number(comparison, text.parse().ok()),
            ConditionTest::Date(comparison) => {
                Meaning::Date(comparison, parse_date(&text).map(|date| date.unix_timestamp_nanos()))
            }
        };
        Self { text, meaning }
    }

    fn list(operator: &str, values: &Value) -> Vec<Self> {
        as_list(values).iter().map(|value| Self::new(operator, value)).collect()
    }

    /// Whether one of `values`, which belong to the same operator, matches every request that this value matches.
    fn is_covered_by(&self, values: &[Self]) -> bool {
        values.iter().any(|wide| wide.text == self.text || wide.covers(self))
    }

    fn covers(&self, narrow: &Self) -> bool {
        match (&self.meaning, &narrow.meaning) {
            (Meaning::Pattern, _) => pattern_covers(&self.text, &narrow.text),
            (Meaning::Lowercase(wide), Meaning::Lowercase(narrow)) => wide == narrow,
            (Meaning::Network(Some(wide)), Meaning::Network(Some(narrow))) => narrow.starts_with(wide),
            (Meaning::Number(comparison, wide), Meaning::Number(_, narrow)) => {
                bound_covers(*comparison, *wide, *narrow)
            }
            (Meaning::Date(comparison, wide), Meaning::Date(_, narrow)) => bound_covers(*comparison, *wide, *narrow),
            (
                Meaning::Literal
                | Meaning::Lowercase(_)
                | Meaning::Network(_)
                | Meaning::Number(..)
                | Meaning::Date(..),
                _,
            ) => false,
        }
    }
}

fn bound_covers<T: PartialOrd>(comparison: Comparison, wide: Option<T>, narrow: Option<T>) -> bool {
    let ordering = narrow.zip(wide).and_then(|(narrow, wide)| narrow.partial_cmp(&wide));
    ordering.is_some_and(|ordering| ordering.is_eq() || comparison.holds(ordering))
}

/// The IP version of a network, followed by the bits of its prefix.
fn network_bits(network: &str) -> Option<String> {
    let (address, length) = network.split_once('/').unwrap_or((network, "128"));
    let mut bits = match address.parse().ok()? {
        IpAddr::V4(address) => format!("4{:032b}", address.to_bits()),
        IpAddr::V6(address) => format!("6{:0128b}", address.to_bits()),
    };
    bits.truncate(1 + usize::from(length.parse::<u8>().ok()?));
    Some(bits)
}
