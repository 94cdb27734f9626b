//! One of the two compared services.

use crate::{
    client::{Outcome, PayloadHash, Session, Target},
    driver::join_tasks,
    limits::COMPARE_FILLERS,
    workload::Content,
};
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::task::JoinSet;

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
        let next = Arc::new(AtomicU64::new(0));
        let mut writers = JoinSet::new();
        for _ in 0..COMPARE_FILLERS.min(keys) {
            let (next, key, bucket) = (next.clone(), key.clone(), self.bucket.clone());
            let mut session = Session::new(self.target.clone(), PayloadHash::Unsigned);
            writers.spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= keys {
                        return anyhow::Ok(());
                    }
                    write(&mut session, &bucket, &key(number), bytes).await?;
                }
            });
        }
        join_tasks(writers).await.map(drop)
    }
}

async fn write(session: &mut Session, bucket: &str, key: &str, bytes: u64) -> anyhow::Result<()> {
    session.prepare(bucket, key, 1, Content::of(key, 1, bytes)).await.required(&format!("filling {key}"))
}
