//! `GET /admin/v1/lost-chunks`: lists the chunks that this node knows to be damaged on all nodes, together with the
//! objects that use them. A chunk that several objects share is listed once for each object.

use super::{AdminState, error::AdminError};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{keys, view::IndexView};
use bulkhead_cell_limits::moves::LISTED_LOST_CHUNKS_MAX;
use bulkhead_cell_transfer::damage::{
    chunk_names::{self, ChunkOwner},
    referencing_objects::{ChunkUse, ReferencingObject, ReferencingObjectSearch},
};
use bulkhead_model::api::control_plane::DamagedObject;
use bulkhead_transfer::damage::LostChunk;
use std::sync::Arc;

pub(super) async fn list_lost_chunks(admin: AdminState) -> Result<Vec<LostChunk>, AdminError> {
    list_chunks_with_objects(
        &admin,
        admin.chunk_store.repair_queue().lost_chunks(),
        Arc::clone(&admin.transfer_service.referencing_object_search),
    )
    .await
}

/// Lists, in the same form, the chunks that cannot be read until a disk or node returns.
pub(super) async fn list_unavailable_chunks(admin: AdminState) -> Result<Vec<LostChunk>, AdminError> {
    let repair_queue = admin.chunk_store.repair_queue();
    // The node's incremental search for the objects that reference damaged chunks can track only one set of chunks at a
    // time. If it is in use for lost chunks, start a separate, temporary search.
    let search = if repair_queue.lost_chunks().is_empty() {
        Arc::clone(&admin.transfer_service.referencing_object_search)
    } else {
        Arc::default()
    };
    let chunks = repair_queue.unavailable_chunks().into_iter().map(|chunk| (chunk, false)).collect();
    list_chunks_with_objects(&admin, chunks, search).await
}

async fn list_chunks_with_objects(
    admin: &AdminState,
    unreadable_chunks: Vec<(ChunkId, bool)>,
    search: Arc<ReferencingObjectSearch>,
) -> Result<Vec<LostChunk>, AdminError> {
    if unreadable_chunks.is_empty() {
        return Ok(Vec::new());
    }

    let cell = admin.properties.cell.clone();
    let describe_chunks = move |view: &IndexView| {
        let mut uses = search.advance(view.reader(), &unreadable_chunks.iter().map(|(chunk, _)| *chunk).collect())?;
        let mut sorted_chunks = Vec::new();
        for (chunk, is_unrecoverable) in unreadable_chunks {
            let ref_counts = keys::undo::ref_counts(chunk.blob.into()).get(view.reader())?;
            let is_unneeded = uses.get(&chunk) == Some(&ChunkUse::Unneeded);
            let is_deleted = is_unneeded || ref_counts.is_some_and(|ref_counts| ref_counts.live_refs == 0);
            // The undo log is not scanned, so any of its references to the blob may need the chunk.
            let is_unused = is_unneeded && ref_counts.is_none_or(|ref_counts| ref_counts.undo_refs == 0);
            sorted_chunks.push((is_unrecoverable, is_deleted, is_unused, chunk));
        }

        // Sort so that chunks not yet declared unrecoverable come first. The list is truncated, and every chunk must
        // eventually be reported so that it can be looked for in other cells and backups. Within each group, chunks of
        // deleted objects come last.
        sorted_chunks.sort_unstable();

        let mut entries = Vec::new();
        let mut listed_chunks = 0;
        for (is_unrecoverable, is_deleted, is_unused, chunk) in sorted_chunks {
            let Some(owner) = chunk_names::find_owner(view.reader(), chunk)? else { continue };
            let ChunkOwner { account, bucket, key, version_id, chunk_name: portable_name } = owner;
            let to_location = |ReferencingObject { bucket, key, version_id, .. }| (Some(bucket), key, version_id);
            let locations = match uses.remove(&chunk) {
                Some(ChunkUse::Objects(objects)) => objects.into_iter().map(to_location).collect(),
                Some(ChunkUse::Unneeded) => vec![(bucket, key, None)],
                None => vec![(bucket, key, version_id)],
            };

            for (bucket, key, version_id) in locations {
                let cell = cell.clone();
                let object =
                    DamagedObject { account_id: account, bucket, key, version_id, cell, is_unrecoverable, is_deleted };
                let portable_name = portable_name.clone();
                entries.push(LostChunk { id: (chunk.blob, chunk.index), object, portable_name, is_unused });
            }

            listed_chunks += 1;
            if listed_chunks == LISTED_LOST_CHUNKS_MAX {
                break;
            }
        }

        Ok(entries)
    };

    admin.run_linearizable_read(describe_chunks).await
}
