//! Compares the conditions of statements. Replicas must agree on the results.
//!
//! A condition is met if all of its tests pass. A test passes if the request matches one of its values or, with a
//! negated operator, none of them. A missing condition is `null`.

use super::values::{add_overlaps, adds_variable, all_values, includes_pattern, list};
use bulkhead_policy::{Operator, Order, Quantifier, Test, date};
use serde_json::Value;
use std::net::IpAddr;

/// The operator that tests whether the request lacks a key.
const NULL: &str = "Null";

/// Whether every request that meets `narrow` evidently meets `wide`.
pub fn includes(wide: &Value, narrow: &Value) -> bool {
    tests(wide).all(|(operator, key, own)| {
        if passes_without_key(operator) && narrow[NULL][key] == "true" {
            return true;
        }

        let Some(other) = narrow[operator].get(key) else { return false };
        if is_negated(operator) && adds_variable(own, other) {
            return false;
        }

        let (more, fewer) = if is_negated(operator) { (other, own) } else { (own, other) };
        list(fewer).iter().all(|value| is_among(operator, value, more))
    })
}

/// A condition that is met only if both of these are.
pub fn intersection(one: &Value, other: &Value) -> Option<Value> {
    let mut both = one.clone();
    let mut absent = Vec::new();
    for (operator, key, theirs) in tests(other) {
        // A policy must not have one key in two spellings.
        if tests(one).any(|(same, own, _)| same == operator && own != key && own.eq_ignore_ascii_case(key)) {
            return None;
        }
        both[operator][key] = match one[operator].get(key).filter(|own| *own != theirs) {
            None => theirs.clone(),
            Some(own) if is_negated(operator) => all_values(own, theirs),
            Some(own) => {
                let shared = |values, others| {
                    list(values).iter().filter(|one| is_among(operator, one, others)).cloned().collect()
                };
                all_values(&shared(own, theirs), &shared(theirs, own))
            }
        };
        if list(&both[operator][key]).is_empty() {
            absent.push(passes_without_key(operator).then_some((operator, key))?);
        }
    }

    // Tests without a common value both pass only if the request lacks the key.
    for (operator, key) in absent {
        if both[NULL].get(key).is_some_and(|value| value != "true") {
            return None;
        }
        both[operator].as_object_mut()?.remove(key);
        both.as_object_mut()?.retain(|_, keys| keys.as_object().is_some_and(|keys| !keys.is_empty()));
        both[NULL][key] = "true".into();
    }
    Some(both)
}

/// An equivalent condition that also lists the parts of its patterns which overlap those of `other`.
pub fn with_overlaps(condition: &Value, other: &Value) -> Value {
    let mut extended = condition.clone();
    for (operator, key, _) in tests(condition).filter(|(operator, ..)| has_patterns(operator) && !is_negated(operator))
    {
        add_overlaps(&mut extended[operator][key], &other[operator][key]);
    }
    extended
}

/// The parts of `condition` in which one test has only the values that `other` lacks.
pub fn differences(condition: &Value, other: &Value) -> impl Iterator<Item = Value> {
    tests(condition).filter(|(operator, ..)| !is_negated(operator)).filter_map(move |(operator, key, own)| {
        let theirs = other[operator].get(key)?;
        let is_shared =
            |value| is_among(operator, value, theirs) || list(theirs).iter().any(|one| is_among(operator, one, value));
        let rest: Vec<_> = list(own).iter().filter(|value| !is_shared(*value)).cloned().collect();

        let mut part = condition.clone();
        part[operator][key] = (!rest.is_empty()).then_some(rest)?.into();
        Some(part)
    })
}

/// The operator, key and values of each test.
fn tests(condition: &Value) -> impl Iterator<Item = (&String, &String, &Value)> {
    condition.as_object().into_iter().flatten().flat_map(|(operator, keys)| {
        keys.as_object().into_iter().flatten().map(move |(key, values)| (operator, key, values))
    })
}

fn has_patterns(operator: &str) -> bool {
    Operator::parse(operator).is_some_and(|operator| matches!(operator.test, Test::Like | Test::Arn))
}

fn is_negated(operator: &str) -> bool {
    Operator::parse(operator).is_some_and(|operator| operator.negated)
}

/// Whether the operator has a prefix or suffix that lets a request without the key pass.
fn passes_without_key(operator: &str) -> bool {
    Operator::parse(operator).is_some_and(|operator| operator.if_exists || operator.quantifier == Some(Quantifier::All))
}

/// Whether one of `values` matches every request that `value` matches.
fn is_among(operator: &str, value: &Value, values: &Value) -> bool {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let narrow = text(value);
    let test = Operator::parse(operator).map_or(Test::Equals, |operator| operator.test);

    list(values).iter().map(text).any(|wide| wide == narrow || includes_value(test, &wide, &narrow))
}

fn includes_value(test: Test, wide: &str, narrow: &str) -> bool {
    let number = |text: &str| text.parse::<f64>().ok();
    match test {
        Test::Equals => false,
        Test::EqualsIgnoreCase | Test::Bool | Test::Null => wide.to_lowercase() == narrow.to_lowercase(),
        Test::Like | Test::Arn => includes_pattern(wide, narrow),
        Test::Address => includes_network(wide, narrow),
        Test::Number(order) => includes_bound(order, number(wide), number(narrow)),
        Test::Date(order) => includes_bound(order, date(wide), date(narrow)),
    }
}

fn includes_bound<T: PartialOrd>(order: Order, wide: Option<T>, narrow: Option<T>) -> bool {
    let ordering = narrow.zip(wide).and_then(|(narrow, wide)| narrow.partial_cmp(&wide));
    ordering.is_some_and(|ordering| ordering.is_eq() || order.holds(ordering))
}

fn includes_network(wide: &str, narrow: &str) -> bool {
    network_bits(wide).zip(network_bits(narrow)).is_some_and(|(wide, narrow)| narrow.starts_with(&wide))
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
