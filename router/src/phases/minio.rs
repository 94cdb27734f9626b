//! Answers MinIO's health checks, and explains that its other unsigned APIs are missing.
//!
//! If the fleet has a bucket named `minio`, a health check is first forwarded like any anonymous read, so that a public
//! object at that path stays readable. It is answered here only if the cell has no such object for the client.

use super::identify::{ClaimedKey, RequestIdentity};
use crate::{Router, error::RouterError, upstream::attempt::NodeResponse};
use bulkhead_s3::{
    Call,
    minio::{HealthCheck, MinioPath, RESERVED_BUCKET},
};
use http::StatusCode;

/// Ends the phases of a health check, unless the request may be for an object.
///
/// # Errors
/// Returns [`RouterError::UnknownBucket`], which [`health_check_to_answer`] keeps from reaching the client.
pub(super) fn run(router: &Router, identity: &RequestIdentity) -> Result<(), RouterError> {
    if health_check(identity).is_none() {
        return Ok(());
    }

    let owner = match &router.local_cell {
        None => router.routing_table.snapshot().buckets.get(RESERVED_BUCKET),
        Some(local_cell) => local_cell.local_accounts.bucket_owner(RESERVED_BUCKET),
    };
    owner.map(drop).ok_or(RouterError::UnknownBucket)
}

fn health_check(identity: &RequestIdentity) -> Option<HealthCheck> {
    let Some(MinioPath::Health(check)) = identity.minio_path else { return None };
    let is_read = matches!(identity.operation, Some(Call::GetObject | Call::HeadObject));
    (is_read && identity.access_key == ClaimedKey::Anonymous).then_some(check)
}

/// Returns the health check whose answer replaces the outcome of the phases.
pub(super) fn health_check_to_answer(
    identity: &RequestIdentity,
    outcome: &Result<NodeResponse, RouterError>,
) -> Option<HealthCheck> {
    health_check(identity).filter(|_| match outcome {
        Ok(response) => [StatusCode::FORBIDDEN, StatusCode::NOT_FOUND].contains(&response.response.status()),
        Err(error) => *error == RouterError::UnknownBucket,
    })
}

/// Answers a health check. A router without a routing table knows no node, and so is not ready.
pub(super) async fn health_status(router: &Router, check: HealthCheck) -> StatusCode {
    match check {
        HealthCheck::Live => StatusCode::OK,
        HealthCheck::Ready if router.upstreams.has_serving_node().await => StatusCode::OK,
        HealthCheck::Ready => StatusCode::SERVICE_UNAVAILABLE,
        // Only the control plane knows whether a process may stop.
        HealthCheck::Maintenance => StatusCode::PRECONDITION_FAILED,
    }
}

/// Replaces the error for a request to one of MinIO's APIs that has no access key by which it could be routed. Metrics
/// are requested anonymously or with a bearer token.
pub(super) fn explain_error(identity: &RequestIdentity, error: RouterError) -> RouterError {
    let is_unroutable = error == RouterError::UnknownBucket
        || (error == RouterError::UnknownAccessKey && identity.access_key == ClaimedKey::Invalid);
    if is_unroutable && identity.minio_path == Some(MinioPath::Api) { RouterError::MinioApi } else { error }
}
