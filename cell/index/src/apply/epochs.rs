//! Opens and closes upload epochs. A closed epoch stays closed. Closing is always safe: a blob written under a closed epoch is refused when
//! it is to be referenced.

use super::{Decision, draft::Draft};
use crate::{
    command::Done,
    format,
    keys::{self, within},
    record::{OpenEpoch, UploadEpoch},
};
use bulkhead_cell_limits::EPOCHS_PER_NODE_MAX;
use bulkhead_model::NodeId;
use bulkhead_replica::StoreError;

/// Opens a process's first epoch and closes all others of its node: they belong to earlier processes.
pub(super) fn open(draft: &mut Draft<'_>, node: NodeId) -> Decision {
    close_all(draft, &of_node(draft, node)?);
    Ok(open_next(draft, node))
}

/// Opens another epoch for a node. Closes its epochs up to `to` that are not in `keep`, and the oldest beyond [`EPOCHS_PER_NODE_MAX`], so
/// that the table is bounded. The proposer did not know of epochs after `to`, so they stay open.
pub(super) fn rotate(draft: &mut Draft<'_>, node: NodeId, to: UploadEpoch, keep: &[UploadEpoch]) -> Decision {
    let (staying, mut closing): (Vec<_>, Vec<_>) =
        of_node(draft, node)?.into_iter().partition(|epoch| *epoch > to || keep.contains(epoch));
    let excess = (staying.len() + 1).saturating_sub(EPOCHS_PER_NODE_MAX);
    closing.extend(&staying[..excess]);
    close_all(draft, &closing);
    Ok(open_next(draft, node))
}

/// Closes epochs of any node, because the node is gone or they have been open for too long.
pub(super) fn close(draft: &mut Draft<'_>, epochs: &[UploadEpoch]) -> Done {
    close_all(draft, epochs);
    Done::Ok
}

fn open_next(draft: &mut Draft<'_>, node: NodeId) -> Done {
    draft.cell.last_epoch += 1;
    let epoch = UploadEpoch(draft.cell.last_epoch);
    draft.put(keys::meta::epoch(epoch), &OpenEpoch { node, opened: draft.time() });
    Done::EpochOpened { epoch }
}

fn close_all(draft: &mut Draft<'_>, epochs: &[UploadEpoch]) {
    for epoch in epochs {
        draft.delete(keys::meta::epoch(*epoch));
    }
}

/// The open epochs of a node, oldest first.
fn of_node(draft: &Draft<'_>, node: NodeId) -> Result<Vec<UploadEpoch>, StoreError> {
    let mut cursor = draft.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::EPOCHS)?;
    let mut epochs = Vec::new();
    while let Some((rest, value)) = within(&*cursor, &keys::meta::EPOCHS) {
        if format::decode::<OpenEpoch>(value)?.node == node {
            epochs.push(UploadEpoch(keys::meta::number(rest)?));
        }
        cursor.advance()?;
    }
    Ok(epochs)
}
