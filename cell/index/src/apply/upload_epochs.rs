//! Opens and closes upload epochs, the periods in which one node writes blobs. Unreferenced blobs are freed only after
//! their epoch has closed. A closed epoch stays closed. Closing is always safe, because a command that references a new
//! blob of a closed epoch is rejected.

use super::{ApplyResult, transaction::Transaction};
use crate::{
    command::CommandResponse,
    format,
    keys::{self, entry_with_prefix},
    record::{OpenUploadEpoch, UploadEpoch},
};
use bulkhead_cell_limits::UPLOAD_EPOCHS_PER_NODE_MAX;
use bulkhead_model::NodeId;
use bulkhead_raft_store::StoreError;

/// Opens the first upload epoch of a newly started process. Closes all other epochs of its node, because they belong to
/// earlier processes.
pub(super) fn open(transaction: &mut Transaction<'_>, node: NodeId) -> ApplyResult {
    close_all(transaction, &open_epochs_of_node(transaction, node)?);
    Ok(open_next(transaction, node))
}

/// Opens another epoch for a node, and closes its epochs up to `last_known_epoch` that are not in `epochs_to_keep`.
/// Later epochs stay open, because the node did not know of them when it proposed the command. If more than
/// [`UPLOAD_EPOCHS_PER_NODE_MAX`] would remain, the oldest are closed too, so that the number of open epochs stays
/// bounded.
pub(super) fn rotate(
    transaction: &mut Transaction<'_>,
    node: NodeId,
    last_known_epoch: UploadEpoch,
    epochs_to_keep: &[UploadEpoch],
) -> ApplyResult {
    let (to_keep, mut to_close): (Vec<_>, Vec<_>) = open_epochs_of_node(transaction, node)?
        .into_iter()
        .partition(|epoch| *epoch > last_known_epoch || epochs_to_keep.contains(epoch));
    let excess_count = (to_keep.len() + 1).saturating_sub(UPLOAD_EPOCHS_PER_NODE_MAX);
    to_close.extend(&to_keep[..excess_count]);
    close_all(transaction, &to_close);
    Ok(open_next(transaction, node))
}

/// Closes epochs of any node, because the node was removed or the epochs have been open for too long.
pub(super) fn close(transaction: &mut Transaction<'_>, epochs: &[UploadEpoch]) -> CommandResponse {
    close_all(transaction, epochs);
    CommandResponse::Ok
}

fn open_next(transaction: &mut Transaction<'_>, node: NodeId) -> CommandResponse {
    transaction.cell_state.last_upload_epoch += 1;
    let epoch = UploadEpoch(transaction.cell_state.last_upload_epoch);
    transaction.put(keys::meta::open_upload_epoch(epoch), &OpenUploadEpoch { node, opened_at: transaction.time() });
    CommandResponse::UploadEpochOpened { epoch }
}

fn close_all(transaction: &mut Transaction<'_>, epochs: &[UploadEpoch]) {
    for epoch in epochs {
        transaction.delete(keys::meta::open_upload_epoch(*epoch));
    }
}

/// The open epochs of a node, oldest first.
fn open_epochs_of_node(transaction: &Transaction<'_>, node: NodeId) -> Result<Vec<UploadEpoch>, StoreError> {
    let mut cursor = transaction.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::OPEN_UPLOAD_EPOCH_PREFIX)?;
    let mut epochs = Vec::new();
    while let Some((key_suffix, value)) = entry_with_prefix(&*cursor, &keys::meta::OPEN_UPLOAD_EPOCH_PREFIX) {
        if format::decode::<OpenUploadEpoch>(value)?.node == node {
            epochs.push(UploadEpoch(keys::meta::parse_number(key_suffix)?));
        }
        cursor.advance()?;
    }

    Ok(epochs)
}
