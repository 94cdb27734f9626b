//! Refuses requests while the directory may be behind the cells.

use super::error::Failure;
use crate::context::Context;

impl Context {
    /// Refuses what would give something away, move it or delete it, while the directory may lack what cells hold.
    pub async fn relies_on_directory(&self) -> Result<(), Failure> {
        self.relies_on_routing().await?;
        self.trust.why_on_hold(&self.directory)?.map_or(Ok(()), |why| Err(Failure::unavailable(why)))
    }

    /// Refuses until routers may rely on the directory. For calls that must work while a recovery waits for a lost cell.
    pub async fn relies_on_routing(&self) -> Result<(), Failure> {
        match self.trust.settled_doubt(&self.directory, &self.env.clock).await? {
            None => Ok(()),
            Some(why) => Err(Failure::unavailable(why)),
        }
    }
}
