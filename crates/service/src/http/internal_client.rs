//! Checks each request on a connection with mutual TLS, because trust in the client can end while it is connected.

use super::erased_handler::ResponseBody;
use crate::{access::Gate, tls::VerifiedClient};
use axum::{Json, response::IntoResponse as _};
use bulkhead_model::{api::error::ApiError, headers};
use http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;

pub(super) struct InternalClient {
    pub certificate: VerifiedClient,
    pub gate: Gate,
}

impl InternalClient {
    /// Returns the response to a request that must not reach the handler.
    pub fn refusal<B>(&self, request: &mut Request<B>) -> Option<Response<ResponseBody>> {
        let reason = if self.certificate.is_trusted() {
            self.gate.check(self.certificate.identity.as_ref(), request).err()?
        } else {
            "the CA that issued this certificate has been replaced".to_owned()
        };

        let headers = [(header::CONNECTION.as_str(), "close"), (headers::NOT_EXECUTED, "1")];
        let response = (StatusCode::FORBIDDEN, headers, Json(ApiError::new("wrong_identity", reason))).into_response();
        Some(response.map(|body| body.map_err(Into::into).boxed_unsync()))
    }
}
