//! Text with wildcards and policy variables, such as `arn:aws:s3:::home/${aws:username}/*`.

use crate::{
    condition_key::{Key, ValueType},
    limits::STEPS_PER_KEY,
    request_values::RequestValues,
    wildcard::{self, Text, Token},
};
use std::mem;

/// `*` matches any text and `?` any character. `${aws:username}` is replaced by the request's value, in which `*` and
/// `?` match only themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// Has an empty literal in the place of each variable. No other literal is empty.
    tokens: Vec<Token<String>>,
    variables: Vec<Variable>,
    is_lowercase: bool,
}

/// `${key}`, or `${key, 'default'}`
#[derive(Debug, Clone, PartialEq, Eq)]
struct Variable {
    key: Key,
    default: Option<String>,
}

/// Which special syntax is enabled in a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PatternSyntax {
    pub wildcards: bool,
    /// Policies with the version `2008-10-17` do not support variables.
    pub variables: bool,
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Returns the reason why `text` is not a valid pattern.
    pub fn parse(text: &str, syntax: PatternSyntax) -> Result<Self, String> {
        let mut tokens = Vec::new();
        let mut variables = Vec::new();
        let mut literal = String::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let token = if syntax.variables
                && let Some(variable) = rest.strip_prefix("${")
            {
                let inner;
                (inner, rest) = variable.split_once('}').ok_or_else(|| format!("{text:?} has a ${{ without a }}"))?;
                if let "*" | "?" | "$" = inner {
                    literal.push_str(inner);
                    continue;
                }
                variables.push(parse_variable(inner)?);
                Token::Literal(String::new())
            } else {
                rest = &rest[first.len_utf8()..];
                match first {
                    '*' if syntax.wildcards => Token::AnyString,
                    '?' if syntax.wildcards => Token::AnyChar,
                    other => {
                        literal.push(other);
                        continue;
                    }
                }
            };

            tokens.extend((!literal.is_empty()).then(|| Token::Literal(mem::take(&mut literal))));
            tokens.push(token);
        }

        tokens.extend((!literal.is_empty()).then_some(Token::Literal(literal)));
        Ok(Self { tokens, variables, is_lowercase: false })
    }

    /// Converts the text, and the values that the variables will have, to lower case. The variables' keys stay
    /// unchanged, because the keys of object tags are case-sensitive.
    #[must_use]
    pub fn into_lowercase(self) -> Self {
        let tokens = self.tokens.iter().map(|token| token.map(|literal| literal.to_lowercase())).collect();
        let to_lowercase =
            |Variable { key, default }| Variable { key, default: default.as_deref().map(str::to_lowercase) };
        Self { tokens, variables: self.variables.into_iter().map(to_lowercase).collect(), is_lowercase: true }
    }

    /// Whether `text` matches. `None` if a variable has no value in this request.
    pub fn matches(&self, text: &Text<'_>, values: &RequestValues<'_>) -> Option<bool> {
        let steps = &values.steps;
        if self.variables.is_empty() {
            return Some(wildcard::matches(&self.tokens, text, steps));
        }

        let mut lookups = Vec::with_capacity(self.variables.len());
        for Variable { key, default } in &self.variables {
            let key_values = values.get(key);
            if key_values.is_empty() && default.is_none() {
                return None;
            }
            lookups.push((key_values, default.as_deref().unwrap_or_default()));
        }

        let replacements = lookups.iter().map(|(key_values, default)| match key_values.first() {
            Some(value) if self.is_lowercase => value.lowercase(steps).as_str(),
            Some(value) => value.as_str(),
            None => *default,
        });
        Some(wildcard::matches(&self.substitute(replacements, String::as_str), text, steps))
    }

    /// The most steps that [`Self::matches`] takes for a text of at most this size.
    pub fn steps_max(&self, text_bytes: usize) -> u64 {
        let sizes = self
            .variables
            .iter()
            .map(|Variable { key, default }| key.value_bytes_max().max(default.as_ref().map_or(0, String::len)));
        self.variables.len() as u64 * STEPS_PER_KEY
            + wildcard::steps_max(&self.substitute(sizes, String::len), text_bytes)
    }

    /// Returns the tokens with each literal converted, and with a replacement for each variable.
    fn substitute<'p, T>(
        &'p self,
        mut replacements: impl Iterator<Item = T>,
        convert: impl Fn(&'p String) -> T,
    ) -> Vec<Token<T>> {
        let mut replace = |literal: &'p String| match literal.is_empty() {
            true => replacements.next().expect("each empty literal has a variable"),
            false => convert(literal),
        };
        self.tokens.iter().map(|token| token.map(&mut replace)).collect()
    }

    /// The condition keys that the pattern's variables refer to.
    pub fn condition_keys(&self) -> impl Iterator<Item = &Key> {
        self.variables.iter().map(|variable| &variable.key)
    }

    /// The text before the first wildcard or variable.
    pub fn literal_prefix(&self) -> &str {
        self.tokens.first().and_then(Token::literal).map_or("", String::as_str)
    }

    /// Whether the pattern has a wildcard or a variable.
    pub fn has_wildcard_or_variable(&self) -> bool {
        !self.variables.is_empty() || self.tokens.iter().any(|token| token.literal().is_none())
    }
}

/// Parses the contents of `${…}`.
fn parse_variable(inner: &str) -> Result<Variable, String> {
    let (name, default) = match inner.split_once(',') {
        None => (inner.trim(), None),
        Some((name, default)) => {
            let quoted = default.trim().strip_prefix('\'').and_then(|text| text.strip_suffix('\''));
            let default =
                quoted.ok_or_else(|| format!("the default of the variable ${{{inner}}} must be in single quotes"))?;
            (name.trim(), Some(default.to_owned()))
        }
    };

    match Key::parse(name) {
        Some(key) if key.value_type() != ValueType::TextList => Ok(Variable { key, default }),
        Some(_) => Err(format!("{name} has several values and cannot be a variable")),
        None => Err(format!("unknown policy variable {name}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConditionValueSource;
    use std::borrow::Cow;

    struct UsernameOnlyValues;

    impl ConditionValueSource for UsernameOnlyValues {
        fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
            if *key == Key::Username { vec!["b*b".into()] } else { Vec::new() }
        }
    }

    fn matches(pattern: &str, text: &str) -> Option<bool> {
        let syntax = PatternSyntax { wildcards: true, variables: true };
        Pattern::parse(pattern, syntax)
            .expect("a pattern")
            .matches(&Text::new(text), &RequestValues::new(&UsernameOnlyValues))
    }

    #[test]
    fn wildcards_match_and_variable_values_are_literal() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("a*c*", "abcbc", true),
            ("a*bc", "abcbc", true),
            ("a*bd", "abcbc", false),
            ("a?c", "aüc", true),
            ("a?", "a", false),
            ("home/${aws:username}/*", "home/b*b/x", true),
            ("home/${aws:username}/*", "home/bob/x", false),
            ("${*}${?}${$}", "*?$", true),
            ("${*}", "a", false),
            ("*/${aws:username}${aws:UserAgent, ''}?/*", "a/b*b/b*b€/", true),
            ("*/${aws:username}${aws:UserAgent, ''}?/*", "a/b*b/bob€/", false),
            ("${aws:UserAgent, 'none'}", "none", true),
        ] {
            assert_eq!(matches(pattern, text), Some(expected), "{pattern} {text}");
        }

        assert_eq!(matches("${aws:UserAgent}", "none"), None);
    }

    #[test]
    fn invalid_pattern_is_rejected_with_reason() {
        let syntax = PatternSyntax { wildcards: true, variables: true };
        for (text, expected_text) in
            [("${aws:username", "without a }"), ("${aws:nobody}", "aws:nobody"), ("${aws:username, x}", "quotes")]
        {
            let reason = Pattern::parse(text, syntax).expect_err(text);
            assert!(reason.contains(expected_text), "{reason}");
        }

        let literal = Pattern::parse("${x", PatternSyntax { wildcards: false, variables: false }).expect("all literal");
        assert_eq!((literal.literal_prefix(), literal.has_wildcard_or_variable()), ("${x", false));
    }
}
