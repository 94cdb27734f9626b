//! Parses queries and URL-encoded forms.

use percent_encoding::percent_decode;
use std::borrow::Cow;

/// The decoded parameters of a URL's query, followed by those of the form in the body. Invalid UTF-8 is replaced.
pub fn parameters<'r>(query: &'r str, body: &'r [u8]) -> impl Iterator<Item = (Cow<'r, str>, Cow<'r, str>)> {
    form_urlencoded::parse(query.as_bytes()).chain(form_urlencoded::parse(body))
}

/// Returns whether all names and values are valid UTF-8 after decoding, so that [`parameters`] replaces nothing.
pub fn is_utf8(query: &str, body: &[u8]) -> bool {
    [query.as_bytes(), body].into_iter().all(|form| percent_decode(form).decode_utf8().is_ok())
}

/// Returns the name and the whole `name=value` text of each parameter, without decoding them. Empty parameters are
/// included.
pub fn raw_parameters(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').map(|pair| (pair.split_once('=').map_or(pair, |(name, _)| name), pair))
}

/// The query parameters, in request order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the text after the `?`.
    pub fn parse(text: &str) -> Self {
        Self::with_form(text, b"")
    }

    /// Parses the text after the `?`, followed by the form in the body.
    pub fn with_form(query: &str, body: &[u8]) -> Self {
        Self(parameters(query, body).map(|(name, value)| (name.into_owned(), value.into_owned())).collect())
    }

    /// Returns the value of a parameter. If the parameter is repeated, returns its first value, as S3 does.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_value_of_a_repeated_parameter_is_used() {
        let query = Query::parse("prefix=a+b%2Fc&acl&prefix=other");
        assert_eq!((query.get("prefix"), query.get("acl"), query.get("cors")), (Some("a b/c"), Some(""), None));
        assert!(!Query::parse("").has(""));
    }

    #[test]
    fn query_comes_before_the_form() {
        let fields = Query::with_form("a=1&b", b"a=2&&c=x=y");
        assert_eq!(fields.iter().collect::<Vec<_>>(), [("a", "1"), ("b", ""), ("a", "2"), ("c", "x=y")]);
    }

    #[test]
    fn invalid_utf8_differs_from_an_encoded_replacement_character() {
        assert!(is_utf8("a=%EF%BF%BD", "b=ü+%C3%BC%".as_bytes()));

        for invalid in ["a=%ff", "%ff", "%C3=%BC", "a=%C3&%BC"] {
            assert!(!is_utf8(invalid, b"") && !is_utf8("", invalid.as_bytes()), "{invalid}");
        }
        assert!(!is_utf8("", b"a=\xff"));
    }

    #[test]
    fn raw_parameters_are_not_decoded_or_skipped() {
        let raw_pairs: Vec<_> = raw_parameters("a%20=b+=c&&acl").collect();
        assert_eq!(raw_pairs, [("a%20", "a%20=b+=c"), ("", ""), ("acl", "acl")]);
    }
}
