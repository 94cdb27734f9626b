//! Extraction of bodies and ids from requests, with errors in this API's format, and a tracing span for each request.

use super::error::HttpError;
use axum::{
    extract::{FromRequest, FromRequestParts, MatchedPath, Path, Query, Request},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_model::AccountId;
use bulkhead_service::telemetry::trace_context;
use bytes::Bytes;
use http::request::Parts;
use serde::{Deserialize, de::DeserializeOwned};
use std::{fmt::Display, str::FromStr};
use tracing::Instrument as _;

/// A JSON body.
pub struct JsonBody<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for JsonBody<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, state: &S) -> Result<Self, HttpError> {
        let body = Bytes::from_request(request, state).await.map_err(HttpError::bad_request)?;
        serde_json::from_slice(&body)
            .map(Self)
            .map_err(|error| HttpError::bad_request(format!("invalid request body: {error}")))
    }
}

/// The query parameters.
pub struct QueryParams<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for QueryParams<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, HttpError> {
        Query::from_request_parts(parts, state).await.map(|Query(query)| Self(query)).map_err(HttpError::bad_request)
    }
}

/// The id in a path that has one parameter.
pub struct PathId<T>(pub T);

impl<S: Send + Sync, T: FromStr<Err: Display>> FromRequestParts<S> for PathId<T> {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Response> {
        let text = Path::<String>::from_request_parts(parts, state).await.map_err(|error| error.into_response())?;
        parse_id(&text).map(Self).map_err(HttpError::into_response)
    }
}

/// Parses an id from a path or query.
pub fn parse_id<T: FromStr<Err: Display>>(text: &str) -> Result<T, HttpError> {
    text.parse().map_err(|error: T::Err| HttpError::bad_request(error))
}

/// Gives each request a span that continues the caller's trace, and counts the response.
pub async fn trace_request(request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map_or("none", MatchedPath::as_str).to_owned();
    let method = request.method().to_string();
    let span = tracing::info_span!("api", %method, route);
    trace_context::set_parent(&span, request.headers());

    let response = next.run(request).instrument(span.clone()).await;
    let status = response.status().as_u16();
    span.in_scope(|| tracing::debug!(%method, route, status, "request"));
    metrics::counter!("bulkhead_control_plane_requests_total", "method" => method, "route" => route, "status" => status.to_string())
        .increment(1);
    response
}

/// The query parameters of a paged list of accounts. The page starts after the given account.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PageQuery {
    pub after: Option<AccountId>,
}
