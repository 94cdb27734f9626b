//! Parses queries and URL-encoded forms.

use percent_encoding::percent_decode;
use std::borrow::Cow;

/// The decoded parameters of a URL's query, followed by those of the form in the body. Invalid UTF-8 is replaced.
pub fn parameters<'r>(query: &'r str, body: &'r [u8]) -> impl Iterator<Item = (Cow<'r, str>, Cow<'r, str>)> {
    form_urlencoded::parse(query.as_bytes()).chain(form_urlencoded::parse(body))
}

/// Whether [`parameters`] decodes every name and value without replacing anything.
pub fn is_utf8(query: &str, body: &[u8]) -> bool {
    [query.as_bytes(), body].into_iter().all(|form| percent_decode(form).decode_utf8().is_ok())
}

/// The name and the whole text of each parameter as the client sent them, including empty ones.
pub fn raw_parameters(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').map(|pair| (pair.split_once('=').map_or(pair, |(name, _)| name), pair))
}

/// The parameters in their order.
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

    /// The value of a parameter. When it is repeated, the first one counts, as in S3.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|(found, _)| *found == name).map(|(_, value)| value)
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
    fn the_first_of_a_repeated_parameter_counts() {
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
        let found: Vec<_> = raw_parameters("a%20=b+=c&&acl").collect();
        assert_eq!(found, [("a%20", "a%20=b+=c"), ("", ""), ("acl", "acl")]);
    }
}
