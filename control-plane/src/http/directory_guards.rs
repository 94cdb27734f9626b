//! Rejects requests while the directory may lack changes that the cells have, for example after it was restored from
//! older data.

use super::error::HttpError;
use crate::context::Context;

impl Context {
    /// Fails until the directory has been compared with the cells, and while it is on hold because its recovery is
    /// waiting for cells. Use it for calls that assign, move or delete something.
    pub async fn require_directory_not_on_hold(&self) -> Result<(), HttpError> {
        self.require_directory_verified().await?;
        self.directory_verification
            .hold_reason(&self.directory)?
            .map_or(Ok(()), |reason| Err(HttpError::unavailable(reason)))
    }

    /// Fails until the directory has been compared with the cells, but succeeds while it is on hold. Use it for calls
    /// that must work while the directory's recovery waits for a lost cell.
    pub async fn require_directory_verified(&self) -> Result<(), HttpError> {
        match self.directory_verification.routing_blocker_after_comparison(&self.directory, &self.env.clock).await? {
            None => Ok(()),
            Some(reason) => Err(HttpError::unavailable(reason)),
        }
    }
}
