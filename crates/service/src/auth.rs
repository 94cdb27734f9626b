//! Bearer tokens that authenticate calls between Bulkhead's processes. They are compared in constant time and never
//! printed.

use crate::{access::MachineCaller, config::ConfigError, limits, reload::Watched, secret_file::SecretFile};
use axum::{extract::State, middleware::Next, response::IntoResponse};
use bulkhead_model::{api::error::ApiError, headers::MACHINE_CALL};
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use std::{fmt, path::Path, sync::Arc};

const SCHEME: &str = "Bearer ";

/// A shared secret. While it is being replaced it has several values, of which the first is presented and all are
/// accepted. Cheap to clone.
#[derive(Clone)]
pub struct Token {
    /// Each value is in the form of an `Authorization` header. Only the machine token can have none.
    values: Watched<Vec<HeaderValue>>,
    is_machine_token: bool,
}

/// The error for a string that is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a token must be at least {} visible ASCII characters", limits::TOKEN_CHARACTERS_MIN)]
pub struct InvalidToken;

impl Token {
    /// # Errors
    /// Fails if the text is too short to be a secret or cannot be sent in a header.
    pub fn new(text: &str) -> Result<Self, InvalidToken> {
        Ok(Self { values: Watched::fixed(vec![to_header(text)?]), is_machine_token: false })
    }

    /// Parses the text of a [`SecretFile`].
    ///
    /// # Errors
    /// Fails unless the text has at least one token, and only valid ones.
    pub fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { values: Watched::fixed(parse_required(text)?), is_machine_token: false })
    }

    /// Reads a token's file, and follows its later changes.
    ///
    /// # Errors
    /// Fails like [`Token::parse`], or if the file cannot be read. The same applies to the next two functions.
    pub fn watch(file: &Path) -> Result<Self, ConfigError> {
        Self::watch_derived(file, |text| Ok(text.to_owned()))
    }

    /// Like [`Token::watch`], for a token whose text is derived from the file's.
    pub fn watch_derived(
        file: &Path,
        derive: impl Fn(&str) -> Result<String, String> + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        let values = Watched::open(file, move |text, _| parse_required(&derive(text)?))?;
        Ok(Self { values, is_machine_token: false })
    }

    /// Like [`Token::watch`], for the token that processes without an identity share. It may be retired.
    pub fn watch_machine_token(file: &Path) -> Result<Self, ConfigError> {
        Ok(Self { values: Watched::open(file, |text, _| parse_values(text))?, is_machine_token: true })
    }

    /// The machine token of a process that never had it.
    pub fn retired_machine_token() -> Self {
        Self { values: Watched::fixed(Vec::new()), is_machine_token: true }
    }

    /// Whether the token has no value left.
    pub fn is_retired(&self) -> bool {
        self.values.get().is_empty()
    }

    /// Returns the accepted values, for deriving keys from them. The current one comes first.
    pub fn values(&self) -> Vec<Vec<u8>> {
        self.values.get().iter().map(|header| header.as_bytes()[SCHEME.len()..].to_vec()).collect()
    }

    /// Returns the current value, which is empty if the token is retired.
    pub fn current_value(&self) -> Vec<u8> {
        self.values().into_iter().next().unwrap_or_default()
    }

    /// Adds the headers with which a call presents this token. `name` is normally `Authorization`.
    pub fn present_in(&self, headers: &mut HeaderMap, name: HeaderName) {
        if let Some(value) = self.values.get().first() {
            headers.insert(name, value.clone());
        }
        if self.is_machine_token {
            headers.insert(MACHINE_CALL, HeaderValue::from_static("1"));
        }
    }

    /// Whether these headers present this token.
    pub fn is_presented_in(&self, headers: &HeaderMap) -> bool {
        headers.get(header::AUTHORIZATION).is_some_and(|presented| self.matches(presented))
    }

    /// Whether a header presents this token. Compares in constant time.
    pub fn matches(&self, presented: &HeaderValue) -> bool {
        let values = self.values.get();
        values
            .iter()
            .fold(false, |has_match, value| has_match | constant_time_eq(presented.as_bytes(), value.as_bytes()))
    }

    /// Whether a call comes from a process of the fleet, which either has an identity that permits the call or presents
    /// this machine token.
    pub fn admits_machine(&self, headers: &HeaderMap, extensions: &Extensions) -> bool {
        extensions.get::<MachineCaller>().is_some() || self.is_presented_in(headers)
    }
}

fn to_header(text: &str) -> Result<HeaderValue, InvalidToken> {
    if text.len() < limits::TOKEN_CHARACTERS_MIN || !text.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(InvalidToken);
    }

    let mut value = HeaderValue::try_from(format!("{SCHEME}{text}")).map_err(|_| InvalidToken)?;
    value.set_sensitive(true);
    Ok(value)
}

fn parse_values(text: &str) -> Result<Vec<HeaderValue>, String> {
    let file = SecretFile::parse(text).map_err(|_| InvalidToken.to_string())?;
    file.accepted.iter().map(|value| to_header(value).map_err(|error| error.to_string())).collect()
}

fn parse_required(text: &str) -> Result<Vec<HeaderValue>, String> {
    Some(parse_values(text)?).filter(|values| !values.is_empty()).ok_or_else(|| InvalidToken.to_string())
}

impl PartialEq for Token {
    fn eq(&self, other: &Self) -> bool {
        **self.values.get() == **other.values.get()
    }
}

impl Eq for Token {}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(<redacted>)")
    }
}

/// Compares two secrets in a time that depends only on their lengths.
pub fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    let difference = a.iter().zip(b).fold(0, |difference, (x, y)| difference | (x ^ y));
    a.len() == b.len() && std::hint::black_box(difference) == 0
}

/// Middleware that responds with `401` unless the request presents one of the tokens.
///
/// Use as `router.route_layer(axum::middleware::from_fn_with_state(tokens, auth::require_token))`.
pub async fn require_token(
    State(tokens): State<Arc<[Token]>>,
    request: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    // Compares every token, so that the timing does not reveal which one nearly matched.
    let is_authorized =
        tokens.iter().fold(false, |has_match, token| has_match | token.is_presented_in(request.headers()));
    if is_authorized { next.run(request).await } else { unauthorized() }
}

/// The response to a request without a valid token.
pub fn unauthorized() -> axum::response::Response {
    let error = ApiError::new("unauthorized", "send a valid token as Authorization: Bearer <token>");
    (StatusCode::UNAUTHORIZED, axum::Json(error)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tower::ServiceExt as _;

    fn token(letter: &str) -> Token {
        Token::new(&letter.repeat(32)).expect("long enough")
    }

    async fn response_status(authorization: Option<&str>) -> StatusCode {
        let tokens: Arc<[Token]> = Arc::new([token("a"), token("b")]);
        let router = axum::Router::new()
            .route("/", axum::routing::get(|| async {}))
            .route_layer(axum::middleware::from_fn_with_state(tokens, require_token));
        let mut request = http::Request::new(axum::body::Body::empty());
        if let Some(value) = authorization {
            request.headers_mut().insert(header::AUTHORIZATION, value.parse().expect("a header value"));
        }
        router.oneshot(request).await.expect("infallible").status()
    }

    #[tokio::test]
    async fn only_an_exact_token_is_accepted() {
        let valid = format!("Bearer {}", "b".repeat(32));
        assert_eq!(response_status(Some(&valid)).await, StatusCode::OK);
        let short = format!("Bearer {}", "b".repeat(31));
        let long = format!("Bearer {}", "b".repeat(33));
        let basic = format!("Basic {}", "b".repeat(32));
        for invalid in [None, Some(short.as_str()), Some(long.as_str()), Some(basic.as_str()), Some("Bearer ")] {
            assert_eq!(response_status(invalid).await, StatusCode::UNAUTHORIZED, "{invalid:?}");
        }
    }

    #[test]
    fn token_is_never_printed() {
        let mut headers = HeaderMap::new();
        token("a").present_in(&mut headers, header::AUTHORIZATION);
        assert!(!format!("{:?} {headers:?}", token("a")).contains("aaa"));
    }

    #[test]
    fn watched_token_presents_its_first_line_and_accepts_all_but_retired_ones() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let [a, b, c] = ["a", "b", "c"].map(|letter| letter.repeat(32));
        let headers_of = |token: &Token| {
            let mut headers = HeaderMap::new();
            token.present_in(&mut headers, header::AUTHORIZATION);
            headers
        };
        std::fs::write(file.path(), &a).expect("writable");
        let watched = Token::watch(file.path()).expect("a token");

        // The second text is invalid, and so changes nothing.
        for text in [format!("{b}\n{c}\nretired {a}\n"), "retired".to_owned()] {
            std::fs::write(file.path(), text).expect("writable");
            drop(crate::reload::reload_all());

            assert_eq!(headers_of(&watched), headers_of(&token("b")));
            let is_accepted = ["a", "b", "c"].map(|letter| watched.is_presented_in(&headers_of(&token(letter))));
            assert_eq!(is_accepted, [false, true, true]);
        }
    }
}
