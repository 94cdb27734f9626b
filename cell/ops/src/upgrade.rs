//! Rejects requests for a feature until all nodes of the cell have been upgraded to read the data format that the
//! feature needs.

use super::{Caller, NodeContext, OpError};
use bulkhead_cell_index::storage_class::StorageClass;

pub(super) async fn require_data_format(
    node: &NodeContext,
    caller: &Caller,
    required_format: u8,
    feature: &'static str,
) -> Result<(), OpError> {
    let is_upgraded = || node.index.replica().format_version() >= required_format;
    if !is_upgraded() {
        // This node's replica may be behind. Taking a linearizable view makes it catch up before the version is checked
        // again.
        node.linearizable_view(caller).await?;
    }
    if is_upgraded() { Ok(()) } else { Err(OpError::UpgradeRequired(feature)) }
}

pub(super) async fn require_storage_class_support(
    node: &NodeContext,
    caller: &Caller,
    class: StorageClass,
) -> Result<(), OpError> {
    if class == StorageClass::Standard {
        return Ok(());
    }
    require_data_format(node, caller, class.min_format(), "A storage class other than STANDARD").await
}
