//! Checks a process's `/readyz` endpoint.

use crate::limits::{AGENT_REQUEST_TIMEOUT, READINESS_RESPONSE_BYTES_MAX};
use bulkhead_service::client::{Client, full_body};
use http::Method;
use std::net::SocketAddr;

pub async fn is_ready(client: &Client, admin: SocketAddr) -> bool {
    let Ok(request) = client.build_request(Method::GET, admin, "/readyz", full_body("")) else { return false };
    client
        .call(request, AGENT_REQUEST_TIMEOUT, READINESS_RESPONSE_BYTES_MAX)
        .await
        .is_ok_and(|response| response.status().is_success())
}
