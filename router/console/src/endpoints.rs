//! `/api/endpoints`: tells a tenant the URLs of its account's cell endpoint.
//!
//! The request is a signed STS `GetCallerIdentity` call. The cell authenticates it and returns the account id, for
//! which the URLs are then looked up.

use crate::{client_address, concurrency::ConcurrencyLimiter, error::ConsoleError, limits, read_body, s3};
use axum::{
    Json,
    body::to_bytes,
    response::{IntoResponse as _, Response},
};
use bulkhead_router::console::{EndpointLookup, S3Handler};
use bulkhead_s3_client::responses;
use bulkhead_service::{env::Clock, http::RequestBody, limits::STALL_TIMEOUT};
use http::request::Parts;
use http_body_util::Full;
use serde::Deserialize;

const GET_CALLER_IDENTITY_BODY: &str = "Action=GetCallerIdentity&Version=2011-06-15";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct IdentityResponse {
    get_caller_identity_result: Identity,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Identity {
    account: String,
}

pub struct EndpointsHandler {
    lookup: EndpointLookup,
    limiter: ConcurrencyLimiter,
    clock: Clock,
}

impl EndpointsHandler {
    pub fn new(lookup: EndpointLookup, clock: Clock) -> Self {
        let limiter =
            ConcurrencyLimiter::new("lookups", limits::ENDPOINT_LOOKUPS_MAX, limits::ENDPOINT_LOOKUPS_PER_SOURCE_MAX);
        Self { lookup, limiter, clock }
    }

    pub async fn list_urls(&self, s3: &S3Handler, head: Parts, body: RequestBody) -> Result<Response, ConsoleError> {
        let client_address = client_address(&head);
        let body = read_body(body, limits::SMALL_REQUEST_BYTES_MAX).await?;
        // Accept only this exact call. A tenant can control the response to other calls, such as GetObject, and could
        // use that to pose as another account.
        if body != GET_CALLER_IDENTITY_BODY || s3::request_target(&head.headers)? != "/" {
            return Err(ConsoleError::invalid("the request must be a signed GetCallerIdentity call"));
        }

        let body = RequestBody::from_http_body(Full::new(body), STALL_TIMEOUT, self.clock.clone());
        let response = s3::forward(s3, head, body).await?;
        if !response.status().is_success() {
            return Ok(response);
        }

        let document =
            to_bytes(response.into_body(), limits::S3_XML_RESPONSE_BYTES_MAX).await.map_err(ConsoleError::internal)?;
        let account = responses::parse_xml::<IdentityResponse>(&document)
            .and_then(|identity| identity.get_caller_identity_result.account.parse().ok())
            .ok_or_else(|| ConsoleError::internal("the response to GetCallerIdentity is malformed"))?;
        let _permit = self.limiter.acquire(client_address)?;
        let urls = (self.lookup)(account, limits::ENDPOINT_LOOKUP_TIMEOUT).await.map_err(|error| {
            tracing::debug!(%account, %error, "cannot look up the account's endpoint");
            ConsoleError::unavailable("the account's endpoint cannot be looked up now; use the router endpoint")
        })?;
        Ok(Json(urls).into_response())
    }
}
