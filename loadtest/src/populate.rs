//! Creates the objects that a benchmark needs before it starts.

use crate::{
    client::{PayloadSigning, S3Target, Session},
    driver::join_tasks,
    workload::ObjectContent,
};
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::task::JoinSet;

/// Writes version 1 of an object for each number, over up to `connections` connections. `key_and_length` returns the
/// object's key and length for a number. Failed writes are retried.
///
/// # Errors
/// Fails if an object cannot be written.
pub async fn populate(
    target: &Arc<S3Target>,
    bucket: &str,
    numbers: Range<u64>,
    connections: u64,
    key_and_length: impl Fn(u64) -> (String, u64) + Clone + Send + 'static,
) -> anyhow::Result<()> {
    let Range { start, end } = numbers;
    let next_number = Arc::new(AtomicU64::new(start));

    let mut writers = JoinSet::new();
    for _ in 0..connections.min(end.saturating_sub(start)) {
        let mut session = Session::new(target.clone(), PayloadSigning::Unsigned);
        let bucket = bucket.to_owned();
        let next_number = next_number.clone();
        let key_and_length = key_and_length.clone();

        writers.spawn(async move {
            loop {
                let number = next_number.fetch_add(1, Ordering::Relaxed);
                if number >= end {
                    return anyhow::Ok(());
                }

                let (key, length) = key_and_length(number);
                let content = ObjectContent::new(&key, 1, length);
                session.ensure_object(&bucket, &key, 1, content).await.require_ok(&format!("filling {key}"))?;
            }
        });
    }

    join_tasks(writers).await.map(drop)
}
