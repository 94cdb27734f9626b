//! Recreates an earlier state of this node in a temporary store, from its checkpoint and its log.

use super::holder::HolderError;
use crate::{
    apply::apply_batch,
    limits::{APPLY_BATCH_ENTRIES_MAX, MERGE_FREE_BYTES_MIN},
    network::PeerServer,
    store::{View, WriteStallPolicy, files::DeletableDir},
};
use openraft::storage::RaftLogReader as _;
use std::sync::Arc;

/// Returns a view of the state after `position` entries, and the directory of its files. This node must have applied
/// these entries, so that they are known to be committed.
pub(super) async fn earlier_view(server: &PeerServer, position: u64) -> Result<(View, DeletableDir), HolderError> {
    let tasks = &server.leader_ops.env.tasks;
    let format_gate = &server.leader_ops.format_gate;
    let checkpoint = server.checkpoints.current();
    let mut next_position = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.position());
    if next_position > position {
        return Err(HolderError::HistoryMissing);
    }

    let dir = DeletableDir::new(server.checkpoints.new_temporary_path());
    dir.mark_for_deletion();
    let live_store = Arc::clone(&format_gate.store);
    let open = move || {
        let database_dir = checkpoint.as_ref().map(|checkpoint| checkpoint.database_dir());
        live_store.open_temporary_store(dir.path.clone(), database_dir.as_deref()).map(|store| (store, dir))
    };
    let mut replayed = tasks.run_blocking_work(open).await??;

    let mut log = server.log.clone();
    while next_position < position {
        let end = position.min(next_position + APPLY_BATCH_ENTRIES_MAX as u64);
        let entries = log.limited_get_log_entries(next_position, end).await?;
        if entries.first().map(|entry| entry.log_id.index) != Some(next_position) {
            return Err(HolderError::HistoryMissing);
        }
        next_position += entries.len() as u64;

        let machine = Arc::clone(&format_gate.machine);
        let checkpoints = Arc::clone(&server.checkpoints);
        let apply = move || {
            checkpoints.check_free_space(MERGE_FREE_BYTES_MIN)?;
            apply_batch(&replayed.0, &*machine, &entries, WriteStallPolicy::Wait)?;
            Ok::<_, HolderError>(replayed)
        };
        replayed = tasks.run_blocking_work(apply).await??;
    }

    let (store, dir) = replayed;
    Ok((store.view(), dir))
}
