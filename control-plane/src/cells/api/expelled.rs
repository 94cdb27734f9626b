//! Prevents the removal of an expelled node that may have the only copy of some writes, or of their chunks.
//!
//! A node is expelled if its cell was recovered without it. It may hold acknowledged writes that the recovered cell
//! lacks, and these are "unsaved" until they have been copied off the node.

use crate::{context::Context, directory::read, http::error::HttpError};
use bulkhead_model::{CellId, NodeId};

/// Fails if replacing `node` could lose unsaved writes. `is_lost` means that the operator accepts losing the data of
/// unreachable nodes.
pub async fn check_node_writes_saved(cx: &Context, id: &CellId, node: NodeId, is_lost: bool) -> Result<(), HttpError> {
    let view = cx.directory.linearizable_view().await?;
    if read::expelled_write_recovery(&view, id, node)?.is_none() {
        return Ok(());
    }
    let unsaved_nodes = read::nodes_with_unsaved_writes(&view, id)?;
    drop(view);

    let Some(advice) = advice_for_saving(cx, id, node, is_lost).await? else { return Ok(()) };
    if unsaved_nodes.contains(&node) {
        return Err(unsaved_writes_error(id, node, advice));
    }

    for other in unsaved_nodes {
        if advice_for_saving(cx, id, other, is_lost).await?.is_some() {
            return Err(HttpError::conflict(format!(
                "node {id}-{node} may have chunks of the unsaved writes of the expelled node {id}-{other}. Save or \
                 give up those writes first; see `bulkhead health`"
            )));
        }
    }

    Ok(())
}

/// Checks that removing the whole cell deletes no unsaved writes.
pub async fn check_all_writes_saved(cx: &Context, id: &CellId) -> Result<(), HttpError> {
    let unsaved_nodes = read::nodes_with_unsaved_writes(&cx.directory.linearizable_view().await?, id)?;
    for node in unsaved_nodes {
        if let Some(advice) = advice_for_saving(cx, id, node, false).await? {
            return Err(unsaved_writes_error(id, node, advice));
        }
    }
    Ok(())
}

fn unsaved_writes_error(id: &CellId, node: NodeId, advice: &str) -> HttpError {
    HttpError::conflict(format!(
        "node {id}-{node} was expelled by a recovery, and may have writes that have not been saved. {advice}. To give \
         them up, replace the node with --lost while it is stopped"
    ))
}

/// Returns advice on saving the writes of an expelled node, or `None` if the operator has declared the node lost and
/// its index cannot be read.
async fn advice_for_saving(
    cx: &Context,
    id: &CellId,
    node: NodeId,
    is_lost: bool,
) -> Result<Option<&'static str>, HttpError> {
    Ok(match cx.cell_admin.node_status(id, cx.cell_admin.admin_address_of(id, node)?).await {
        Ok(status) if status.applied_index > 0 => Some("Wait until `bulkhead health` reports that they are saved"),
        _ if is_lost => None,
        Ok(_) => Some("It has started without its index; if that disk still exists, mount it and restart the node"),
        Err(_) => Some("Start the node to save them"),
    })
}
