//! Claims, releases and looks up bucket names, which are unique in the fleet, at the control plane.
//!
//! All calls are idempotent. Must not know what a bucket holds.

use bulkhead_model::{
    AccountId, ClaimId,
    api::control_plane::{CheckDestination, ClaimBucket, Claimed, DestinationChecked},
};
use bulkhead_service::{
    client::{ClientError, Endpoints},
    env::Clock,
};
use http::{Method, StatusCode};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Why a name was not claimed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    #[error("the name belongs to another account")]
    Taken,
    #[error("the control plane rejected the claim: {0}")]
    Invalid(String),
    /// The name may have been claimed. Claiming it again is harmless, and a claim that is left behind gets settled.
    #[error("the control plane did not answer: {0}")]
    Unavailable(String),
}

/// Why a name may not have been released. Releasing it again is harmless.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the control plane did not confirm the release: {0}")]
pub struct ReleaseError(pub String);

/// A client of the control plane's bucket names. Cheap to clone.
#[derive(Clone)]
pub struct Names {
    control_plane: Endpoints,
    clock: Clock,
}

impl Names {
    /// A client of the control plane at these endpoints.
    pub fn new(control_plane: Endpoints, clock: Clock) -> Self {
        Self { control_plane, clock }
    }

    /// Claims `bucket` for `account`. Repeating it returns the same claim, until the name is released.
    ///
    /// When the cell then refuses the claim with [`bulkhead_cell_index::command::Refusal::ClaimFenced`], [`Names::release`] it and claim again: the
    /// bucket was deleted a moment ago, and its old claim is about to be released.
    ///
    /// # Errors
    /// [`ClaimError`].
    pub async fn claim(&self, bucket: &str, account: AccountId, deadline: Instant) -> Result<ClaimId, ClaimError> {
        let patience = deadline.saturating_duration_since(self.clock.now());
        let question = ClaimBucket { bucket: bucket.to_owned(), account };
        let answer = self.control_plane.repeatable(Method::POST, "/v1/buckets", Some(&question), patience).await;
        answer.map(|Claimed { claim }| claim).map_err(|error| match error.status() {
            Some(StatusCode::CONFLICT) => ClaimError::Taken,
            Some(StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY) => {
                ClaimError::Invalid(reason(error))
            }
            Some(_) | None => ClaimError::Unavailable(reason(error)),
        })
    }

    /// Whether a replication destination in any cell is known to lack Object Lock.
    ///
    /// # Errors
    /// Why the control plane gave no answer.
    pub async fn lacks_object_lock(&self, question: &CheckDestination, deadline: Instant) -> Result<bool, String> {
        let patience = deadline.saturating_duration_since(self.clock.now());
        match self.control_plane.repeatable(Method::POST, "/v1/destinations/check", Some(question), patience).await {
            Ok(DestinationChecked { lacks_object_lock }) => Ok(lacks_object_lock),
            // The bucket does not exist yet, or an older build lacks this call. Each version is checked again when it is copied.
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(false),
            Err(error) => Err(reason(error)),
        }
    }

    /// The unique ids of those users and roles of another cell's account that exist. `None` if the fleet has no such
    /// account, or runs an older build.
    ///
    /// # Errors
    /// Why the control plane gave no answer.
    pub async fn principal_ids(
        &self,
        account: AccountId,
        arns: &[String],
        deadline: Instant,
    ) -> Result<Option<BTreeMap<String, String>>, String> {
        let timeout = deadline.saturating_duration_since(self.clock.now());
        let path = format!("/v1/accounts/{account}/principals");
        match self.control_plane.repeatable(Method::POST, &path, Some(&arns), timeout).await {
            Ok(ids) => Ok(Some(ids)),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
            Err(error) => Err(reason(error)),
        }
    }

    /// Releases a claim. Others may claim the name then, unless a later claim holds it.
    ///
    /// # Errors
    /// [`ReleaseError`], when the control plane did not confirm it.
    pub async fn release(&self, bucket: &str, claim: ClaimId, deadline: Instant) -> Result<(), ReleaseError> {
        let patience = deadline.saturating_duration_since(self.clock.now());
        let path = format!("/v1/buckets/{bucket}?claim={claim}");
        match self.control_plane.repeatable::<(), ()>(Method::DELETE, &path, None, patience).await {
            Ok(()) => Ok(()),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(()),
            Err(error) => Err(ReleaseError(reason(error))),
        }
    }
}

/// The control plane's error message without code and status, or the error of the call itself.
fn reason(error: ClientError) -> String {
    match error {
        ClientError::Refused { error, .. } => error.message,
        ClientError::Unusable(_)
        | ClientError::Unreachable(_)
        | ClientError::Untrusted(_)
        | ClientError::Lost(_)
        | ClientError::TimedOut(_)
        | ClientError::Malformed(_) => error.to_string(),
    }
}

#[cfg(test)]
mod tests;
