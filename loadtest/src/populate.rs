//! Creates the objects that a benchmark needs before it starts.

use crate::{
    client::{PayloadSigning, S3Target, Session},
    closed_loop::{join_tasks, spawn_for_each},
    workload::ObjectContent,
};
use std::{ops::Range, sync::Arc};

/// Writes one object for each number, using at most `connections` connections. `key_and_length` returns the object's
/// key and length for a number. The content is generated from the key and content version 1. Failed writes are retried.
///
/// # Errors
/// Fails if an object cannot be written.
pub async fn populate(
    target: &Arc<S3Target>,
    bucket: &str,
    object_numbers: Range<u64>,
    connections: u64,
    key_and_length: impl Fn(u64) -> (String, u64) + Send + 'static,
) -> anyhow::Result<()> {
    let writers: Vec<(Session, String)> = (0..connections.min(object_numbers.end.saturating_sub(object_numbers.start)))
        .map(|_| (Session::new(target.clone(), PayloadSigning::Unsigned), bucket.to_owned()))
        .collect();

    let tasks = spawn_for_each(
        writers,
        object_numbers.map(key_and_length),
        |(session, bucket), (key, length): (String, u64)| {
            Box::pin(async move {
                let content = ObjectContent::new(&key, 1, length);
                session.ensure_object(bucket, &key, 1, content).await.require_ok(&format!("filling {key}"))
            })
        },
    );

    join_tasks(tasks).await.map(drop)
}
