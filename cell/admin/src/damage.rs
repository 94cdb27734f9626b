//! `GET /admin/v1/lost-chunks`: the chunks that this node knows to be damaged on all nodes, with their objects.

use super::{
    Admin,
    error::AdminError,
    moves::damage::names::{self, Owner},
};
use axum::{Json, extract::State};
use bulkhead_cell_index::view::IndexView;
use bulkhead_cell_limits::moves::LOST_CHUNKS_LISTED;
use bulkhead_model::api::control_plane::DamagedObject;
use bulkhead_moves::damage::LostChunk;

pub(super) async fn list(State(admin): State<Admin>) -> Result<Json<Vec<LostChunk>>, AdminError> {
    let (mut lost, cell) = (admin.chunks.repairs().lost(), admin.identity.cell.clone());
    if lost.is_empty() {
        return Ok(Json(Vec::new()));
    }
    // Chunks that have not been searched for come first, so that each gets its turn.
    lost.sort_by_key(|(_, is_unrecoverable)| *is_unrecoverable);
    let describe = move |view: &IndexView| {
        let mut listed = Vec::new();
        for (chunk, is_unrecoverable) in lost {
            let Some(Owner { account, bucket, key, version_id, name }) = names::of(view.reader(), chunk)? else {
                continue;
            };
            let cell = cell.clone();
            let object = DamagedObject { account_id: account, bucket, key, version_id, cell, is_unrecoverable };
            listed.push(LostChunk { id: (chunk.blob, chunk.index), object, name });
            if listed.len() == LOST_CHUNKS_LISTED {
                break;
            }
        }
        Ok(listed)
    };
    Ok(Json(admin.query(describe).await?))
}
