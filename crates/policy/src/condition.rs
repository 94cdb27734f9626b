//! The conditions of a policy statement. Each has an operator, a condition key, and the values to compare with.

use crate::{
    condition_key::{Key, ValueType},
    limits::{STEPS_PER_KEY, STEPS_PER_OPERAND},
    operator::{ConditionTest, Operator, Quantifier},
    pattern::{Pattern, PatternSyntax},
    request_values::{RequestValues, Value},
};
use bulkhead_model::IpNetwork;
use time::{Date, OffsetDateTime, format_description::well_known::Rfc3339, macros::format_description};

/// One operator applied to one key.
#[derive(Debug, Clone, PartialEq)]
pub struct Condition {
    key: Key,
    operator: Operator,
    operands: Vec<Operand>,
}

/// A value from the policy, parsed into the type that the operator needs.
#[derive(Debug, Clone, PartialEq)]
enum Operand {
    Text(Pattern),
    Number(f64),
    Date(OffsetDateTime),
    Bool(bool),
    Network(IpNetwork),
    /// The parts of an ARN. Wildcards match within each part separately.
    Arn(Vec<Pattern>),
}

impl Operand {
    fn patterns(&self) -> &[Pattern] {
        match self {
            Self::Text(pattern) => std::slice::from_ref(pattern),
            Self::Arn(parts) => parts,
            Self::Number(_) | Self::Date(_) | Self::Bool(_) | Self::Network(_) => &[],
        }
    }
}

impl Condition {
    /// Parses one condition of a statement.
    ///
    /// # Errors
    /// Returns a message that describes the problem and the allowed values.
    pub fn parse(operator: &str, key: &str, policy_values: &[String], allow_variables: bool) -> Result<Self, String> {
        let Some(parsed_operator) = Operator::parse(operator) else {
            let supported: Vec<_> = Operator::names().collect();
            return Err(format!(
                "unknown condition operator {operator}; supported operators: {}",
                supported.join(", ")
            ));
        };

        let name = key;
        let Some(key) = Key::parse(name) else {
            let supported: Vec<_> = Key::names().collect();
            return Err(format!("unknown condition key {name}; supported keys: {}", supported.join(", ")));
        };

        if key.value_type() == ValueType::TextList
            && parsed_operator.quantifier.is_none()
            && parsed_operator.test != ConditionTest::Null
        {
            return Err(format!(
                "{operator} needs the prefix ForAllValues: or ForAnyValue: because {name} has multiple values"
            ));
        }

        // A tag can hold a value of any type.
        if !is_applicable(parsed_operator.test, key.value_type()) && !matches!(key, Key::Tag(..)) {
            return Err(format!("{operator} does not match the type of {name}"));
        }

        let operands = policy_values
            .iter()
            .map(|value| parse_operand(parsed_operator.test, value, allow_variables))
            .collect::<Result<_, _>>()?;
        Ok(Self { key, operator: parsed_operator, operands })
    }

    /// The key that the condition tests, and the keys that its policy variables refer to.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.operands.iter().flat_map(Operand::patterns).flat_map(Pattern::condition_keys).chain([&self.key])
    }

    /// The most steps that [`Self::holds`] takes.
    pub fn steps_max(&self) -> u64 {
        let value_bytes = self.key.value_bytes_max();
        let patterns = self.operands.iter().flat_map(Operand::patterns);
        let pattern_steps: u64 = patterns.map(|pattern| pattern.steps_max(value_bytes)).sum();
        STEPS_PER_KEY + self.key.value_count_max() * (self.operand_steps() + pattern_steps)
    }

    fn operand_steps(&self) -> u64 {
        self.operands.len() as u64 * STEPS_PER_OPERAND
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Whether the condition requires the request to have one of the listed values, as opposed to excluding values.
    pub fn requires_listed_value(&self) -> bool {
        let Operator { test, negated, if_exists, quantifier } = self.operator;
        !negated
            && !if_exists
            && quantifier.is_none()
            && matches!(
                test,
                ConditionTest::Equals | ConditionTest::Like | ConditionTest::IpAddress | ConditionTest::Arn
            )
    }

    /// Whether every value is fixed: no wildcards, no variables, and no broad ranges of addresses.
    pub fn has_only_specific_values(&self) -> bool {
        self.operands.iter().all(|operand| match operand {
            Operand::Text(pattern) => !pattern.has_wildcard_or_variable(),
            Operand::Network(network) => !network.is_considered_public(),
            Operand::Arn(parts) => parts.iter().take(5).all(|part| !part.has_wildcard_or_variable()),
            Operand::Number(_) | Operand::Date(_) | Operand::Bool(_) => true,
        })
    }

    /// Whether the condition holds for a request. `is_deny` tells whether it belongs to a `Deny` statement. If a policy
    /// variable has no value in the request, a negated test holds only in a `Deny`, and any other test fails.
    pub fn holds(&self, request_values: &RequestValues<'_>, is_deny: bool) -> bool {
        let actual = request_values.get(&self.key);
        request_values.steps.add(self.operand_steps() * actual.len().max(1) as u64);

        let Operator { test, negated, if_exists, quantifier } = self.operator;
        if test == ConditionTest::Null {
            return self.operands.contains(&Operand::Bool(actual.is_empty()));
        }

        if actual.is_empty() {
            return if_exists
                || match quantifier {
                    Some(Quantifier::All) => true,
                    Some(Quantifier::Any) => false,
                    None => negated,
                };
        }

        let passes = |value: &Value<'_>| match self.matches_any_operand(value, request_values) {
            Some(is_match) => is_match != negated,
            None => is_deny && negated,
        };

        match quantifier {
            Some(Quantifier::Any) => actual.iter().any(passes),
            // When evaluating a `Deny`, it is enough that any one of a tag's values passes the test. Otherwise, adding
            // a second tag whose key differs only in case would bypass the denial.
            None if is_deny && matches!(self.key, Key::Tag(..)) => actual.iter().any(passes),
            Some(Quantifier::All) | None => actual.iter().all(passes),
        }
    }

    /// Whether `value` matches one of the policy's values. Returns `None` if it matches none, and a policy variable in
    /// one of them has no value in this request.
    fn matches_any_operand(&self, value: &Value<'_>, request_values: &RequestValues<'_>) -> Option<bool> {
        let mut result = Some(false);
        for operand in &self.operands {
            match operand_matches(self.operator.test, operand, value, request_values) {
                Some(true) => return Some(true),
                Some(false) => {}
                None => result = None,
            }
        }

        result
    }
}

/// Whether a test can be applied to values of this type.
fn is_applicable(test: ConditionTest, value_type: ValueType) -> bool {
    match test {
        ConditionTest::Equals | ConditionTest::EqualsIgnoreCase | ConditionTest::Like | ConditionTest::Null => true,
        ConditionTest::Number(_) => value_type == ValueType::Number,
        ConditionTest::Date(_) => value_type == ValueType::Date,
        ConditionTest::Bool => value_type == ValueType::Bool,
        ConditionTest::IpAddress => value_type == ValueType::IpAddress,
        ConditionTest::Arn => value_type == ValueType::Arn,
    }
}

fn parse_operand(test: ConditionTest, value: &str, allow_variables: bool) -> Result<Operand, String> {
    let parse_pattern = |wildcards| Pattern::parse(value, PatternSyntax { wildcards, variables: allow_variables });
    match test {
        ConditionTest::Equals => parse_pattern(false).map(Operand::Text),
        ConditionTest::EqualsIgnoreCase => parse_pattern(false).map(|pattern| Operand::Text(pattern.into_lowercase())),
        ConditionTest::Like => parse_pattern(true).map(Operand::Text),
        ConditionTest::Number(_) => {
            value.parse().map(Operand::Number).map_err(|_| format!("{value:?} is not a number"))
        }
        ConditionTest::Date(_) => parse_date(value)
            .map(Operand::Date)
            .ok_or_else(|| format!("{value:?} is not a date such as 2026-01-31T00:00:00Z or a Unix timestamp")),
        ConditionTest::Bool | ConditionTest::Null => match value.to_ascii_lowercase().as_str() {
            "true" => Ok(Operand::Bool(true)),
            "false" => Ok(Operand::Bool(false)),
            _ => Err(format!("{value:?} must be true or false")),
        },
        ConditionTest::IpAddress => IpNetwork::parse(value)
            .map(Operand::Network)
            .ok_or_else(|| format!("{value:?} is not an IP address or a CIDR range such as 192.0.2.0/24")),
        ConditionTest::Arn => {
            let parts: Vec<_> = value.splitn(6, ':').collect();
            if value != "*" && parts.len() != 6 {
                return Err(format!("{value:?} is not an ARN (six parts separated by colons)"));
            }
            let syntax = PatternSyntax { wildcards: true, variables: allow_variables };
            let patterns = parts.into_iter().map(|part| Pattern::parse(part, syntax)).collect::<Result<_, _>>()?;
            Ok(Operand::Arn(patterns))
        }
    }
}

fn operand_matches(
    test: ConditionTest,
    operand: &Operand,
    value: &Value<'_>,
    request_values: &RequestValues<'_>,
) -> Option<bool> {
    match (test, operand) {
        (ConditionTest::EqualsIgnoreCase, Operand::Text(pattern)) => {
            pattern.matches(value.lowercase(&request_values.steps), request_values)
        }
        (_, Operand::Text(pattern)) => pattern.matches(&value.text, request_values),
        (ConditionTest::Number(comparison), Operand::Number(operand_value)) => Some(
            value
                .number()
                .and_then(|number| number.partial_cmp(operand_value))
                .is_some_and(|ordering| comparison.holds(ordering)),
        ),
        (ConditionTest::Date(comparison), Operand::Date(operand_value)) => {
            Some(value.date().is_some_and(|actual| comparison.holds(actual.cmp(operand_value))))
        }
        (_, Operand::Bool(operand_value)) => {
            Some(value.as_str().eq_ignore_ascii_case(if *operand_value { "true" } else { "false" }))
        }
        (_, Operand::Network(network)) => Some(value.address().is_some_and(|address| network.contains(address))),
        (_, Operand::Arn(parts)) => arn_matches(parts, value, request_values),
        (_, Operand::Number(_) | Operand::Date(_)) => Some(false),
    }
}

fn arn_matches(parts: &[Pattern], value: &Value<'_>, request_values: &RequestValues<'_>) -> Option<bool> {
    if let [pattern] = parts {
        return pattern.matches(&value.text, request_values);
    }

    let actual = value.arn_parts();
    if actual.len() != parts.len() {
        return Some(false);
    }

    let mut result = Some(true);
    for (part, actual) in parts.iter().zip(actual) {
        match part.matches(actual, request_values) {
            Some(true) => {}
            Some(false) => return Some(false),
            None => result = None,
        }
    }

    result
}

/// Reads `2026-01-31T00:00:00Z`, `2026-01-31`, or seconds since 1970.
pub fn parse_date(text: &str) -> Option<OffsetDateTime> {
    if let Ok(seconds) = text.parse() {
        return OffsetDateTime::from_unix_timestamp(seconds).ok();
    }
    let day = || Date::parse(text, format_description!("[year]-[month]-[day]")).ok();
    OffsetDateTime::parse(text, &Rfc3339).ok().or_else(|| Some(day()?.midnight().assume_utc()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConditionValueSource;
    use std::borrow::Cow;

    /// A request that has values for only one key.
    struct SingleKeyValues(Key, Vec<&'static str>);

    impl ConditionValueSource for SingleKeyValues {
        fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
            if *key == self.0 { self.1.iter().map(|value| (*value).into()).collect() } else { Vec::new() }
        }
    }

    fn holds(operator: &str, key: &str, operands: &[&str], actual: &[&'static str]) -> bool {
        let operands: Vec<_> = operands.iter().map(|value| (*value).to_owned()).collect();
        let condition = Condition::parse(operator, key, &operands, true).expect("a condition");
        let source = SingleKeyValues(condition.key.clone(), actual.to_vec());
        condition.holds(&RequestValues::new(&source), false)
    }

    #[test]
    fn ignoring_case_keeps_the_case_of_a_tag_key_in_a_variable() {
        let variable = "${s3:ExistingObjectTag/Team}";
        assert!(holds("StringEqualsIgnoreCase", "s3:ExistingObjectTag/Team", &[variable], &["Blue"]));
    }

    #[test]
    fn operators_behave_as_documented_for_iam() {
        for (operator, key, operands, actual, expected) in [
            ("StringEquals", "s3:prefix", &["a", "b"][..], &["b"][..], true),
            ("StringEquals", "s3:prefix", &["a*"], &["ab"], false),
            ("StringEqualsIgnoreCase", "s3:prefix", &["Äb"], &["äB"], true),
            ("StringNotEquals", "s3:prefix", &["a", "b"], &["b"], false),
            ("StringNotEquals", "s3:prefix", &["a", "b"], &["c"], true),
            ("StringLike", "s3:prefix", &["a*"], &["ab"], true),
            ("StringNotLike", "s3:prefix", &["a*"], &["ab"], false),
            ("NumericLessThanEquals", "s3:max-keys", &["10"], &["10"], true),
            ("NumericGreaterThan", "s3:max-keys", &["10"], &["9"], false),
            ("NumericLessThan", "s3:TlsVersion", &["1.2"], &["1.1"], true),
            ("DateGreaterThan", "aws:CurrentTime", &["2026-01-31"], &["2026-01-31T00:00:01Z"], true),
            ("DateLessThan", "aws:EpochTime", &["2026-01-31T00:00:00Z"], &["1700000000"], true),
            ("Bool", "aws:SecureTransport", &["false"], &["false"], true),
            ("IpAddress", "aws:SourceIp", &["192.0.2.0/24", "2001:db8::/32"], &["192.0.2.9"], true),
            ("NotIpAddress", "aws:SourceIp", &["192.0.2.0/24"], &["192.0.2.9"], false),
            (
                "ArnLike",
                "aws:PrincipalArn",
                &["arn:aws:iam::*:user/dev/*"],
                &["arn:aws:iam::100000000000:user/dev/a"],
                true,
            ),
            (
                "ArnLike",
                "aws:PrincipalArn",
                &["arn:aws:*:user/dev/*"],
                &["arn:aws:iam::100000000000:user/dev/a"],
                false,
            ),
        ] {
            assert_eq!(
                parses_and_holds(operator, key, operands, actual),
                expected,
                "{operator} {key} {operands:?} {actual:?}"
            );
        }
    }

    /// Like [`holds`], but returns false if the condition does not parse.
    fn parses_and_holds(operator: &str, key: &str, operands: &[&str], actual: &[&'static str]) -> bool {
        let texts: Vec<_> = operands.iter().map(|value| (*value).to_owned()).collect();
        Condition::parse(operator, key, &texts, true).is_ok() && holds(operator, key, operands, actual)
    }

    #[test]
    fn absent_key_fails_test_and_passes_its_negation() {
        for (operator, expected) in [
            ("StringEquals", false),
            ("StringNotEquals", true),
            ("StringEqualsIfExists", true),
            ("ForAllValues:StringEquals", true),
            ("ForAnyValue:StringEquals", false),
            ("ForAnyValue:StringNotEquals", false),
        ] {
            assert_eq!(holds(operator, "s3:RequestObjectTag/team", &["x"], &[]), expected, "{operator}");
        }

        assert!(holds("Null", "s3:prefix", &["true"], &[]) && !holds("Null", "s3:prefix", &["true"], &["a"]));
    }

    #[test]
    fn quantifiers_require_all_or_any_values() {
        let keys = "s3:RequestObjectTagKeys";
        for (operator, actual, expected) in [
            ("ForAllValues:StringEquals", &["a", "b"][..], true),
            ("ForAllValues:StringEquals", &["a", "c"], false),
            ("ForAnyValue:StringEquals", &["a", "c"], true),
            ("ForAnyValue:StringNotEquals", &["a", "b"], false),
        ] {
            assert_eq!(holds(operator, keys, &["a", "b"], actual), expected, "{operator} {actual:?}");
        }
    }

    #[test]
    fn invalid_condition_is_rejected_with_offending_text() {
        for (operator, key, value, expected_text) in [
            ("StringIs", "s3:prefix", "a", "StringIs"),
            ("StringEquals", "aws:SourceVpc", "a", "aws:SourceVpc"),
            ("StringEquals", "s3:RequestObjectTagKeys", "a", "ForAllValues:"),
            ("IpAddress", "s3:prefix", "192.0.2.1", "IpAddress"),
            ("IpAddress", "aws:SourceIp", "192.0.2", "192.0.2"),
            ("NumericEquals", "s3:max-keys", "ten", "ten"),
            ("DateEquals", "aws:CurrentTime", "soon", "soon"),
            ("Bool", "aws:SecureTransport", "yes", "yes"),
            ("ArnLike", "aws:PrincipalArn", "user/a", "six parts"),
        ] {
            let reason = Condition::parse(operator, key, &[value.to_owned()], true).expect_err(value);
            assert!(reason.contains(expected_text), "{reason}");
        }
    }
}
