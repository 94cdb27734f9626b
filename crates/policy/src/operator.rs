//! Condition operators, such as `ForAnyValue:StringNotLikeIfExists`.

/// What an operator compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionTest {
    Equals,
    EqualsIgnoreCase,
    Like,
    Number(Comparison),
    Date(Comparison),
    Bool,
    IpAddress,
    Arn,
    /// Whether the request lacks the key.
    Null,
}

/// How a request's value must compare with the value in the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    pub fn holds(self, ordering: std::cmp::Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
        }
    }
}

/// For a key with several values, whether all of them (`ForAllValues`) or any one (`ForAnyValue`) must pass the test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantifier {
    All,
    Any,
}

/// A condition operator, with its optional `ForAllValues:` or `ForAnyValue:` prefix and `IfExists` suffix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operator {
    pub test: ConditionTest,
    /// Whether the name contains `Not`. The condition then holds if no value in the policy passes the test.
    pub negated: bool,
    /// Whether the name ends in `IfExists`. The condition then also holds if the request lacks the key.
    pub if_exists: bool,
    pub quantifier: Option<Quantifier>,
}

const OPERATORS: [(&str, ConditionTest, bool); 26] = {
    use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
    [
        ("StringEquals", ConditionTest::Equals, false),
        ("StringNotEquals", ConditionTest::Equals, true),
        ("StringEqualsIgnoreCase", ConditionTest::EqualsIgnoreCase, false),
        ("StringNotEqualsIgnoreCase", ConditionTest::EqualsIgnoreCase, true),
        ("StringLike", ConditionTest::Like, false),
        ("StringNotLike", ConditionTest::Like, true),
        ("NumericEquals", ConditionTest::Number(Equal), false),
        ("NumericNotEquals", ConditionTest::Number(Equal), true),
        ("NumericLessThan", ConditionTest::Number(Less), false),
        ("NumericLessThanEquals", ConditionTest::Number(LessOrEqual), false),
        ("NumericGreaterThan", ConditionTest::Number(Greater), false),
        ("NumericGreaterThanEquals", ConditionTest::Number(GreaterOrEqual), false),
        ("DateEquals", ConditionTest::Date(Equal), false),
        ("DateNotEquals", ConditionTest::Date(Equal), true),
        ("DateLessThan", ConditionTest::Date(Less), false),
        ("DateLessThanEquals", ConditionTest::Date(LessOrEqual), false),
        ("DateGreaterThan", ConditionTest::Date(Greater), false),
        ("DateGreaterThanEquals", ConditionTest::Date(GreaterOrEqual), false),
        ("Bool", ConditionTest::Bool, false),
        ("IpAddress", ConditionTest::IpAddress, false),
        ("NotIpAddress", ConditionTest::IpAddress, true),
        // `ArnEquals` and `ArnLike` behave identically: both match each part of an ARN with wildcards.
        ("ArnEquals", ConditionTest::Arn, false),
        ("ArnLike", ConditionTest::Arn, false),
        ("ArnNotEquals", ConditionTest::Arn, true),
        ("ArnNotLike", ConditionTest::Arn, true),
        ("Null", ConditionTest::Null, false),
    ]
};

impl Operator {
    /// Parses an operator name, ignoring case.
    pub fn parse(name: &str) -> Option<Self> {
        let (quantifier, rest) = match name.split_once(':') {
            None => (None, name),
            Some((prefix, rest)) if prefix.eq_ignore_ascii_case("ForAllValues") => (Some(Quantifier::All), rest),
            Some((prefix, rest)) if prefix.eq_ignore_ascii_case("ForAnyValue") => (Some(Quantifier::Any), rest),
            Some(_) => return None,
        };

        let suffix = rest.len().checked_sub("IfExists".len()).and_then(|index| rest.split_at_checked(index));
        let (rest, if_exists) = match suffix {
            Some((base, suffix)) if suffix.eq_ignore_ascii_case("IfExists") => (base, true),
            _ => (rest, false),
        };

        let (_, test, negated) = OPERATORS.into_iter().find(|(candidate, ..)| candidate.eq_ignore_ascii_case(rest))?;
        // `Null` already tests whether the key exists, so it cannot have the `IfExists` suffix.
        (test != ConditionTest::Null || !if_exists).then_some(Self { test, negated, if_exists, quantifier })
    }

    /// The names of all operators, for messages.
    pub fn names() -> impl Iterator<Item = &'static str> {
        OPERATORS.into_iter().map(|(name, ..)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_and_suffixes_are_parsed() {
        let expected =
            Operator { test: ConditionTest::Like, negated: true, if_exists: true, quantifier: Some(Quantifier::Any) };
        assert_eq!(Operator::parse("ForAnyValue:StringNotLikeIfExists"), Some(expected));
        assert!(Operator::parse("numericlessthan").is_some());
        for invalid in ["StringMatches", "ForSomeValue:Bool", "NullIfExists", "IfExists", ""] {
            assert_eq!(Operator::parse(invalid), None, "{invalid}");
        }
    }
}
