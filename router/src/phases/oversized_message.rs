//! Rejects an SQS or SNS request whose body is too large, in a way that lets the client read the error.
//!
//! Most of these clients send the whole body before they read the response. If the connection were closed earlier, they
//! would see only a reset, and retry.

use super::identify::RequestIdentity;
use crate::{
    error::RouterError,
    limits::{OVERSIZED_MESSAGE_DISCARD_BYTES_MAX, OVERSIZED_MESSAGE_DISCARD_TIMEOUT},
};
use bulkhead_s3::messaging::BODY_BYTES_MAX;
use bulkhead_service::http::RequestBody;
use http::{HeaderMap, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tokio::time::timeout;

/// Leaves the bodies of all other requests unread.
///
/// # Errors
/// Returns [`RouterError::MessageTooLarge`], after discarding the body if the client is already sending it.
pub async fn run(identity: &RequestIdentity, headers: &HeaderMap, body: &mut RequestBody) -> Result<(), RouterError> {
    let len = body.size_hint().lower();
    if !identity.is_messaging() || len <= BODY_BYTES_MAX as u64 {
        return Ok(());
    }

    if len <= OVERSIZED_MESSAGE_DISCARD_BYTES_MAX && !headers.contains_key(header::EXPECT) {
        let read_to_end = async { while let Some(Ok(_)) = body.frame().await {} };
        // The response is the same if the body is incomplete or late.
        let _ = Box::pin(timeout(OVERSIZED_MESSAGE_DISCARD_TIMEOUT, read_to_end)).await;
    }
    Err(RouterError::MessageTooLarge)
}
