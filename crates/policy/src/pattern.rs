//! Text with wildcards and policy variables, such as `arn:aws:s3:::home/${aws:username}/*`.

use crate::condition_key::{ConditionValueSource, Key, ValueType};

/// `*` matches any text and `?` any character. `${aws:username}` is replaced by the request's value, in which `*` and
/// `?` match only themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    tokens: Vec<Token>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Char(char),
    /// `?`
    AnyChar,
    /// `*`
    AnyString,
    /// `${key}`, or `${key, 'default'}`
    Variable {
        key: Key,
        default: Option<String>,
    },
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
        let mut tokens = Vec::with_capacity(text.len());
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            if syntax.variables
                && let Some(variable) = rest.strip_prefix("${")
            {
                let (inner, remainder) =
                    variable.split_once('}').ok_or_else(|| format!("{text:?} has a ${{ without a }}"))?;
                tokens.push(variable_token(inner)?);
                rest = remainder;
                continue;
            }

            tokens.push(match first {
                '*' if syntax.wildcards => Token::AnyString,
                '?' if syntax.wildcards => Token::AnyChar,
                other => Token::Char(other),
            });

            rest = &rest[first.len_utf8()..];
        }

        Ok(Self { tokens })
    }

    /// Converts the text to lower case. The variables stay unchanged, because the keys of object tags are
    /// case-sensitive.
    #[must_use]
    pub fn into_lowercase(self) -> Self {
        let mut tokens = Vec::with_capacity(self.tokens.len());
        for group in self.tokens.chunk_by(|a, b| matches!((a, b), (Token::Char(_), Token::Char(_)))) {
            match group {
                [Token::Variable { key, default }] => {
                    tokens
                        .push(Token::Variable { key: key.clone(), default: default.as_deref().map(str::to_lowercase) });
                }
                [wildcard @ (Token::AnyChar | Token::AnyString)] => tokens.push(wildcard.clone()),
                chars => tokens.extend(literal_prefix(chars).to_lowercase().chars().map(Token::Char)),
            }
        }
        Self { tokens }
    }

    /// Whether `text` matches. `None` if a variable has no value in this request.
    pub fn matches(&self, text: &str, values: &dyn ConditionValueSource) -> Option<bool> {
        if !self.tokens.iter().any(|token| matches!(token, Token::Variable { .. })) {
            return Some(glob_matches(&self.tokens, text));
        }

        let mut tokens = Vec::with_capacity(self.tokens.len());
        for token in &self.tokens {
            let Token::Variable { key, default } = token else {
                tokens.push(token.clone());
                continue;
            };
            let value =
                values.get(key).into_iter().next().map(|value| value.into_owned()).or_else(|| default.clone())?;
            tokens.extend(value.chars().map(Token::Char));
        }

        Some(glob_matches(&tokens, text))
    }

    /// The condition keys that the pattern's variables refer to.
    pub fn condition_keys(&self) -> impl Iterator<Item = &Key> {
        self.tokens.iter().filter_map(|token| match token {
            Token::Variable { key, .. } => Some(key),
            Token::Char(_) | Token::AnyChar | Token::AnyString => None,
        })
    }

    /// The text before the first wildcard or variable.
    pub fn literal_prefix(&self) -> String {
        literal_prefix(&self.tokens)
    }

    /// Whether the pattern has a wildcard or a variable.
    pub fn has_wildcard_or_variable(&self) -> bool {
        self.tokens.iter().any(|token| !matches!(token, Token::Char(_)))
    }
}

fn literal_prefix(tokens: &[Token]) -> String {
    let literal = |token: &Token| match token {
        Token::Char(char) => Some(*char),
        Token::AnyChar | Token::AnyString | Token::Variable { .. } => None,
    };
    tokens.iter().map_while(literal).collect()
}

/// Parses the contents of `${…}`.
fn variable_token(inner: &str) -> Result<Token, String> {
    if let "*" | "?" | "$" = inner {
        return Ok(Token::Char(inner.chars().next().unwrap_or('$')));
    }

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
        Some(key) if key.value_type() != ValueType::TextList => Ok(Token::Variable { key, default }),
        Some(_) => Err(format!("{name} has several values and cannot be a variable")),
        None => Err(format!("unknown policy variable {name}")),
    }
}

/// Matches from left to right. On a mismatch, backtracks so that the last `*` consumes one more character.
fn glob_matches(tokens: &[Token], text: &str) -> bool {
    let mut token_index = 0;
    let mut rest = text.chars();
    let mut last_star = None;
    loop {
        match (tokens.get(token_index), rest.clone().next()) {
            (Some(Token::AnyString), _) => {
                token_index += 1;
                last_star = Some((token_index, rest.clone()));
            }
            (Some(Token::AnyChar), Some(_)) => {
                token_index += 1;
                rest.next();
            }
            (Some(Token::Char(expected)), Some(actual)) if *expected == actual => {
                token_index += 1;
                rest.next();
            }
            (None, None) => return true,
            (_, _) => {
                let Some((resume_index, resume_text)) = &mut last_star else { return false };
                if resume_text.next().is_none() {
                    return false;
                }
                token_index = *resume_index;
                rest = resume_text.clone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::borrow::Cow;

    struct UsernameOnlyValues;

    impl ConditionValueSource for UsernameOnlyValues {
        fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
            if *key == Key::Username { vec!["b*b".into()] } else { Vec::new() }
        }
    }

    fn matches(pattern: &str, text: &str) -> Option<bool> {
        let syntax = PatternSyntax { wildcards: true, variables: true };
        Pattern::parse(pattern, syntax).expect("a pattern").matches(text, &UsernameOnlyValues)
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
        assert_eq!((literal.literal_prefix().as_str(), literal.has_wildcard_or_variable()), ("${x", false));
    }
}
