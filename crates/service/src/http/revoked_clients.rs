//! Serves a client whose key is revoked, on a listener that still offers it one path.

use super::{RequestBody, erased_handler::ErasedHandler};
use axum::{Json, response::IntoResponse as _};
use bulkhead_model::api::error::{ApiError, REVOKED_CODE};
use futures::future::ready;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;

/// Returns a handler that passes requests for `path` to `handler`, and rejects all others.
pub(super) fn restrict_to_path(handler: ErasedHandler, path: &'static str) -> ErasedHandler {
    ErasedHandler::new(tower::service_fn(move |request: Request<RequestBody>| {
        if request.uri().path() == path {
            return handler.call(request);
        }

        let error = ApiError::new(REVOKED_CODE, "the TLS certificate of this machine is revoked");
        let response = (StatusCode::FORBIDDEN, Json(error)).into_response();
        Box::pin(ready(Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()))))
    }))
}
