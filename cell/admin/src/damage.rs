//! `GET /admin/v1/lost-chunks`: the chunks that this node knows to be damaged on all nodes, with their objects. A shared chunk is listed once for
//! each object.

use super::{
    Admin,
    error::AdminError,
    moves::damage::{
        holders::{Holder, Search},
        names::{self, Owner},
    },
};
use axum::{Json, extract::State};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{keys, view::IndexView};
use bulkhead_cell_limits::moves::LOST_CHUNKS_LISTED;
use bulkhead_model::api::control_plane::DamagedObject;
use bulkhead_moves::damage::LostChunk;
use std::sync::Arc;

pub(super) async fn list(State(admin): State<Admin>) -> Result<Json<Vec<LostChunk>>, AdminError> {
    with_objects(&admin, admin.chunks.repairs().lost(), Arc::clone(&admin.moves.holders)).await
}

/// `GET /admin/v1/unavailable-chunks`: the same for chunks that cannot be read until a disk or node returns.
pub(super) async fn list_unavailable(State(admin): State<Admin>) -> Result<Json<Vec<LostChunk>>, AdminError> {
    let repairs = admin.chunks.repairs();
    // The node's scan follows one set of chunks at a time, and lost chunks take precedence.
    let search = if repairs.lost().is_empty() { Arc::clone(&admin.moves.holders) } else { Arc::default() };
    let chunks = repairs.unavailable().into_iter().map(|chunk| (chunk, false)).collect();
    with_objects(&admin, chunks, search).await
}

async fn with_objects(
    admin: &Admin,
    lost: Vec<(ChunkId, bool)>,
    search: Arc<Search>,
) -> Result<Json<Vec<LostChunk>>, AdminError> {
    if lost.is_empty() {
        return Ok(Json(Vec::new()));
    }
    let cell = admin.identity.cell.clone();
    let describe = move |view: &IndexView| {
        let mut sorted = Vec::new();
        for (chunk, is_unrecoverable) in lost {
            let shares = keys::undo::shares(chunk.blob.into()).get(view.reader())?;
            sorted.push((is_unrecoverable, shares.is_some_and(|shares| shares.rows == 0), chunk));
        }
        // Chunks that have not been searched for come first, so that each gets its turn. Deleted objects come last.
        sorted.sort_unstable();

        let mut owned = Vec::new();
        for (is_unrecoverable, is_deleted, chunk) in sorted {
            owned.extend(names::of(view.reader(), chunk)?.map(|owner| (chunk, is_unrecoverable, is_deleted, owner)));
            if owned.len() == LOST_CHUNKS_LISTED {
                break;
            }
        }
        let mut holders = search.advance(view.reader(), &owned.iter().map(|(chunk, ..)| *chunk).collect())?;
        let mut listed = Vec::new();
        for (chunk, is_unrecoverable, is_deleted, Owner { account, bucket, key, version_id, name }) in owned {
            let place = |Holder { bucket, key, version_id, .. }| (Some(bucket), key, version_id);
            let places = holders.remove(&chunk).map(|holders| holders.into_iter().map(place).collect());
            for (bucket, key, version_id) in places.unwrap_or_else(|| vec![(bucket, key, version_id)]) {
                let cell = cell.clone();
                let object =
                    DamagedObject { account_id: account, bucket, key, version_id, cell, is_unrecoverable, is_deleted };
                listed.push(LostChunk { id: (chunk.blob, chunk.index), object, name: name.clone() });
            }
        }
        Ok(listed)
    };
    Ok(Json(admin.query(describe).await?))
}
