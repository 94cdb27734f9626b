//! Regularly reads this node's whole copy of the replicated state, so that damage is found while other nodes still have
//! intact copies.

use crate::{
    limits::{FIRST_SCRUB_DELAY, SCRUB_INTERVAL},
    network::PeerServer,
    snapshot::run_blocking,
    store::{
        Database,
        verify::{UnreadRows, VerifyError, VerifyPurpose, verify_part},
    },
};
use std::{io, path::PathBuf, sync::Arc};
use tokio::time::timeout;

/// Scrubs the state periodically and on request, until the task is cancelled.
pub(crate) async fn run(server: Arc<PeerServer>) {
    let mut pause = FIRST_SCRUB_DELAY;
    loop {
        let is_requested = timeout(pause, server.log_pins.scrub_requested.notified()).await.is_ok();
        pause = match scrub(&server, is_requested).await {
            Ok(()) => SCRUB_INTERVAL,
            Err(error) => {
                tracing::error!(%error, "cannot scrub the index");
                FIRST_SCRUB_DELAY
            }
        };
    }
}

async fn scrub(server: &PeerServer, verify_current_checkpoint: bool) -> io::Result<()> {
    let store = &server.leader_ops.format_gate.store;
    let database = store.database();
    // Verify the current checkpoint too. It is sent to followers, and may contain files that compaction has since
    // removed from the live state.
    if verify_current_checkpoint && let Some(checkpoint) = server.checkpoints.current() {
        verify_checkpoint(server, checkpoint.database_dir(), &database, None, || false).await?;
    }
    if store.damage_reason().is_some() {
        return Ok(());
    }

    // A checkpoint keeps obsolete files on the disk, so continue in a new one whenever space has been reclaimed.
    let mut unread = None;
    loop {
        let reclaim_count = store.reclaim_count();
        let checkpoints = Arc::clone(&server.checkpoints);
        let task_database = Arc::clone(&database);
        let families = store.families();
        let take_checkpoint = move || checkpoints.create_temporary(&task_database, families).map_err(io::Error::other);
        let checkpoint = run_blocking(&server.leader_ops.env.tasks, take_checkpoint).await?;

        let is_outdated = || store.reclaim_count() != reclaim_count;
        unread = verify_checkpoint(server, checkpoint.database_dir(), &database, unread, is_outdated).await?;
        if unread.is_none() {
            break;
        }
    }

    metrics::counter!("bulkhead_replica_scrubs_total").increment(1);
    Ok(())
}

/// Calls [`verify_part`], and records any damage in the checkpoint as damage of `database`.
async fn verify_checkpoint(
    server: &PeerServer,
    checkpoint_dir: PathBuf,
    database: &Database,
    unread: Option<UnreadRows>,
    should_stop: impl Fn() -> bool,
) -> io::Result<Option<UnreadRows>> {
    let Some(damage_marker) = database.damage_marker() else { return Ok(None) };
    match verify_part(checkpoint_dir, VerifyPurpose::Scrub, unread, should_stop, &server.leader_ops.env).await {
        Err(VerifyError::Damaged(reason)) => {
            damage_marker.mark_damaged(&reason);
            Ok(None)
        }
        result => result.map_err(io::Error::other),
    }
}
