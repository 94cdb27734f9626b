//! One of the two S3 services in a performance comparison.

use crate::{
    client::{Outcome, PayloadSigning, S3Target, Session},
    limits::COMPARE_FILL_CONNECTIONS,
    populate::populate,
};
use std::{path::PathBuf, sync::Arc};

/// An S3 service, with the bucket to use and the server processes whose resource usage is measured.
#[derive(Debug, Clone)]
pub struct ComparedService {
    pub name: String,
    pub target: Arc<S3Target>,
    pub bucket: String,
    /// The ids of the service's server processes on this machine.
    pub server_pids: Vec<u32>,
    /// The service's data directory. The flushes of the block device that holds it are counted.
    pub data_dir: Option<PathBuf>,
}

impl ComparedService {
    /// Whether an object exists.
    pub async fn has_object(&self, key: &str) -> bool {
        let mut session = Session::new(self.target.clone(), PayloadSigning::Unsigned);
        matches!(session.head(&self.bucket, key).await, Outcome::Ok(_))
    }

    /// Writes objects over several connections, retrying until each exists.
    ///
    /// # Errors
    /// Fails if an object cannot be written.
    pub async fn fill(
        &self,
        key_count: u64,
        key_for_number: impl Fn(u64) -> String + Clone + Send + 'static,
        bytes: u64,
    ) -> anyhow::Result<()> {
        populate(&self.target, &self.bucket, 0..key_count, COMPARE_FILL_CONNECTIONS, move |number| {
            (key_for_number(number), bytes)
        })
        .await
    }
}
