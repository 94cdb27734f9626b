//! Creates the objects that a benchmark needs before it starts.

use crate::{
    client::{PayloadHash, Session, Target},
    driver::join_tasks,
    workload::Content,
};
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::task::JoinSet;

/// Writes version 1 of an object for each number, over up to `connections` connections. `object` returns the key and
/// length for a number. Failed writes are retried.
///
/// # Errors
/// When an object cannot be written.
pub async fn populate(
    target: &Arc<Target>,
    bucket: &str,
    numbers: Range<u64>,
    connections: u64,
    object: impl Fn(u64) -> (String, u64) + Clone + Send + 'static,
) -> anyhow::Result<()> {
    let Range { start, end } = numbers;
    let next = Arc::new(AtomicU64::new(start));

    let mut writers = JoinSet::new();
    for _ in 0..connections.min(end.saturating_sub(start)) {
        let mut session = Session::new(target.clone(), PayloadHash::Unsigned);
        let bucket = bucket.to_owned();
        let next = next.clone();
        let object = object.clone();

        writers.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= end {
                    return anyhow::Ok(());
                }

                let (key, length) = object(number);
                let content = Content::of(&key, 1, length);
                session.prepare(&bucket, &key, 1, content).await.required(&format!("filling {key}"))?;
            }
        });
    }
    join_tasks(writers).await.map(drop)
}
