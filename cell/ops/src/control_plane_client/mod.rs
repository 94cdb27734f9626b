//! The cell's client for the control plane. It claims (reserves) and releases bucket names, which are unique across all
//! cells, claims the ids of custom keys, and looks up buckets and principals in other cells.
//!
//! All calls are idempotent. This module must not depend on the contents of buckets.

use bulkhead_model::{
    AccountId, ClaimId,
    api::{
        control_plane::{CheckReplicationDestination, ClaimBucket, ClaimResponse, DestinationCheckResult},
        custom_keys::ClaimKeyId,
    },
};
use bulkhead_service::{
    client::{ClientError, FailoverClient},
    env::Clock,
};
use http::{Method, StatusCode};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Why a name was not claimed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    #[error("the name belongs to another account")]
    NameTaken,
    #[error("the control plane rejected the claim: {0}")]
    Invalid(String),
    /// The name may have been claimed. Claiming it again is harmless, and the control plane eventually releases a claim
    /// that has no bucket.
    #[error("the control plane did not answer: {0}")]
    Unavailable(String),
}

/// Why a name may not have been released. Releasing it again is harmless.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the control plane did not confirm the release: {0}")]
pub struct ReleaseError(pub String);

/// A client for the control plane's bucket name and lookup API. Cheap to clone.
#[derive(Clone)]
pub struct ControlPlaneClient {
    http_client: FailoverClient,
    clock: Clock,
}

impl ControlPlaneClient {
    /// Creates a client that sends its requests through `http_client`, which tries the control plane's nodes in turn.
    pub fn new(http_client: FailoverClient, clock: Clock) -> Self {
        Self { http_client, clock }
    }

    /// Claims `bucket` for `account`. A retry returns the same claim until the name is released.
    ///
    /// If the cell then rejects the claim with
    /// [`bulkhead_cell_index::command::Rejection::ClaimFenced`], call [`ControlPlaneClient::release_bucket_name`] and
    /// claim again. In that case the bucket was just deleted, and its old claim is about to be released.
    ///
    /// # Errors
    /// Fails with a [`ClaimError`].
    pub async fn claim_bucket_name(
        &self,
        bucket: &str,
        account: AccountId,
        deadline: Instant,
    ) -> Result<ClaimId, ClaimError> {
        let timeout = deadline.saturating_duration_since(self.clock.now());
        let request = ClaimBucket { bucket: bucket.to_owned(), account };
        let response =
            self.http_client.call_json_idempotent(Method::POST, "/v1/buckets", Some(&request), timeout).await;
        response.map(|ClaimResponse { claim }| claim).map_err(claim_error)
    }

    /// Claims the id of a custom key. The control plane releases the claim when it finds that the key does not exist.
    ///
    /// # Errors
    /// Fails with a [`ClaimError`].
    pub async fn claim_key_id(&self, request: &ClaimKeyId, deadline: Instant) -> Result<(), ClaimError> {
        let timeout = deadline.saturating_duration_since(self.clock.now());
        let response =
            self.http_client.call_json_idempotent(Method::POST, "/v1/key-claims", Some(request), timeout).await;
        response.map_err(claim_error)
    }

    /// Returns whether a replication destination bucket, which may be in any cell, is known to have Object Lock
    /// disabled.
    ///
    /// # Errors
    /// Fails if the request to the control plane fails.
    pub async fn destination_lacks_object_lock(
        &self,
        request: &CheckReplicationDestination,
        deadline: Instant,
    ) -> Result<bool, String> {
        let timeout = deadline.saturating_duration_since(self.clock.now());
        match self
            .http_client
            .call_json_idempotent(Method::POST, "/v1/destinations/check", Some(request), timeout)
            .await
        {
            Ok(DestinationCheckResult { lacks_object_lock: destination_lacks_object_lock }) => {
                Ok(destination_lacks_object_lock)
            }
            // A 404 means that the bucket does not exist yet. Accepting the destination is safe, because each object
            // version is checked again when it is replicated.
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(false),
            Err(error) => Err(error_message(error)),
        }
    }

    /// Returns the unique ids of the given users and roles that exist in an account of another cell. Returns `None` if
    /// the fleet has no such account.
    ///
    /// # Errors
    /// Fails if the request to the control plane fails.
    pub async fn principal_ids(
        &self,
        account: AccountId,
        arns: &[String],
        deadline: Instant,
    ) -> Result<Option<BTreeMap<String, String>>, String> {
        let timeout = deadline.saturating_duration_since(self.clock.now());
        let path = format!("/v1/accounts/{account}/principals");
        match self.http_client.call_json_idempotent(Method::POST, &path, Some(&arns), timeout).await {
            Ok(ids) => Ok(Some(ids)),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            Err(error) => Err(error_message(error)),
        }
    }

    /// Releases a claim. Other accounts may then claim the name, unless a later claim holds it.
    ///
    /// # Errors
    /// Fails with [`ReleaseError`] if the control plane did not confirm the release.
    pub async fn release_bucket_name(
        &self,
        bucket: &str,
        claim: ClaimId,
        deadline: Instant,
    ) -> Result<(), ReleaseError> {
        let timeout = deadline.saturating_duration_since(self.clock.now());
        let path = format!("/v1/buckets/{bucket}?claim={claim}");
        match self.http_client.call_json_idempotent::<(), ()>(Method::DELETE, &path, None, timeout).await {
            Ok(()) => Ok(()),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(()),
            Err(error) => Err(ReleaseError(error_message(error))),
        }
    }
}

fn claim_error(error: ClientError) -> ClaimError {
    match error.status() {
        Some(StatusCode::CONFLICT) => ClaimError::NameTaken,
        Some(StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY) => {
            ClaimError::Invalid(error_message(error))
        }
        Some(_) | None => ClaimError::Unavailable(error_message(error)),
    }
}

/// Returns the control plane's error message without its code and status, or a description of the transport error.
fn error_message(error: ClientError) -> String {
    match error {
        ClientError::Rejected { error, .. } => error.message,
        ClientError::InvalidRequest(_)
        | ClientError::Unreachable(_)
        | ClientError::CertificateRejected(_)
        | ClientError::ConnectionLost(_)
        | ClientError::TimedOut(_)
        | ClientError::MalformedResponse(_) => error.to_string(),
    }
}

#[cfg(test)]
mod tests;
