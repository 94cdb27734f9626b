//! Bearer tokens that authenticate calls between Bulkhead's processes. They are compared in constant time and never
//! printed.

use crate::limits;
use axum::{extract::State, middleware::Next, response::IntoResponse};
use bulkhead_model::api::error::ApiError;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use std::{fmt, sync::Arc};

/// A shared secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(Arc<str>);

/// The error for a string that is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a token must be at least {} visible ASCII characters", limits::TOKEN_CHARACTERS_MIN)]
pub struct InvalidToken;

impl Token {
    /// # Errors
    /// Fails if the text is too short to be a secret or cannot be sent in a header.
    pub fn new(text: &str) -> Result<Self, InvalidToken> {
        if text.len() < limits::TOKEN_CHARACTERS_MIN || !text.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(InvalidToken);
        }
        Ok(Self(text.into()))
    }

    /// The value of the `Authorization` header that presents this token, marked as sensitive.
    pub fn authorization_header(&self) -> HeaderValue {
        let mut value = HeaderValue::try_from(format!("Bearer {}", self.0)).expect("a token is visible ASCII");
        value.set_sensitive(true);
        value
    }

    /// Returns the raw secret, for deriving keys from it.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Whether these headers present this token. Compares in constant time.
    pub fn is_presented_in(&self, headers: &HeaderMap) -> bool {
        let presented = headers.get(header::AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        presented.is_some_and(|presented| constant_time_eq(presented, self.0.as_bytes()))
    }
}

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
        assert!(!format!("{:?} {:?}", token("a"), token("a").authorization_header()).contains("aaa"));
    }
}
