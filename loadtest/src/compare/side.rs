//! One of the two compared services.

use crate::{
    client::{Outcome, PayloadHash, Session, Target},
    limits::COMPARE_FILLERS,
    populate::populate,
};
use std::{path::PathBuf, sync::Arc};

/// A service with a bucket and the processes to measure.
#[derive(Debug)]
pub struct Side {
    pub name: String,
    pub target: Arc<Target>,
    pub bucket: String,
    /// Its servers on this machine.
    pub pids: Vec<u32>,
    /// Its data directory; flushes of the device are counted.
    pub data: Option<PathBuf>,
}

impl Side {
    /// Whether an object exists.
    pub async fn has(&self, key: &str) -> bool {
        let mut session = Session::new(self.target.clone(), PayloadHash::Unsigned);
        matches!(session.head(&self.bucket, key).await, Outcome::Ok(_))
    }

    /// Writes objects over several connections, retrying until each exists.
    ///
    /// # Errors
    /// When an object cannot be written.
    pub async fn fill(
        &self,
        keys: u64,
        key: impl Fn(u64) -> String + Clone + Send + 'static,
        bytes: u64,
    ) -> anyhow::Result<()> {
        populate(&self.target, &self.bucket, 0..keys, COMPARE_FILLERS, move |number| (key(number), bytes)).await
    }
}
