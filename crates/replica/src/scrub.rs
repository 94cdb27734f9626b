//! Reads the whole state regularly, so that damage is found while other nodes still have intact copies.

use crate::{
    limits::{SCRUB_DELAY, SCRUB_INTERVAL},
    network::Served,
    snapshot::on_disk,
    store::{
        Database,
        verify::{Purpose, VerifyError, verify},
    },
};
use std::{io, path::PathBuf, sync::Arc};
use tokio::time::timeout;

/// Runs until it is cancelled.
pub(crate) async fn run(node: Arc<Served>) {
    let mut pause = SCRUB_DELAY;
    loop {
        let is_requested = timeout(pause, node.transfers.scrub_wanted.notified()).await.is_ok();
        pause = match scrub(&node, is_requested).await {
            Ok(()) => SCRUB_INTERVAL,
            Err(error) => {
                tracing::error!(%error, "cannot scrub the index");
                SCRUB_DELAY
            }
        };
    }
}

async fn scrub(node: &Served, includes_checkpoint: bool) -> io::Result<()> {
    let store = &node.leading.gate.store;
    let database = store.database();
    // The checkpoint that followers receive can have files that compaction has removed from the state.
    if includes_checkpoint && let Some(saved) = node.checkpoints.current() {
        check(node, saved.database(), &database).await?;
    }
    if store.damage().is_some() {
        return Ok(());
    }

    let checkpoints = Arc::clone(&node.checkpoints);
    let source = Arc::clone(&database);
    let families = store.families();
    let take = move || checkpoints.take_temporary(&source, families).map_err(io::Error::other);
    let saved = on_disk(&node.leading.env.tasks, take).await?;
    check(node, saved.database(), &database).await?;
    metrics::counter!("bulkhead_replica_scrubs_total").increment(1);
    Ok(())
}

/// Records any damage in `checkpoint` as damage of `database`.
async fn check(node: &Served, checkpoint: PathBuf, database: &Database) -> io::Result<()> {
    let Some(record) = database.damage() else { return Ok(()) };
    match verify(checkpoint, Purpose::Scrub, &node.leading.env).await {
        Err(VerifyError::Damaged(reason)) => record.set(&reason),
        result => result.map_err(io::Error::other)?,
    }
    Ok(())
}
