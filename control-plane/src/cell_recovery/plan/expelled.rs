//! Handles the nodes that were expelled when a cell was recovered from the loss of its Raft majority.
//!
//! An expelled node may start again with its old index. It must be kept out of service, and any restrictions (such as
//! revoked keys) that exist only in that index must be copied to the directory.

use crate::{
    accounts::{command::MergeRestrictions, plan::restrictions},
    cell_client::{CellError, summary::CellReport},
    context::Context,
    directory::{DirectoryError, read},
};
use bulkhead_api::CellNode;
use bulkhead_model::{
    CellId,
    api::cell::{EXPEL_NODES, LOCAL_RESTRICTIONS},
    restrictions::{Restriction, Restrictions},
};

/// Records the expelled nodes in the directory. They may form a majority of the old Raft group, so if they restart
/// while all surviving nodes are down, only this record keeps them out of service.
pub async fn record_expelled_nodes(cx: &Context, cell: &CellId, report: &CellReport) -> Result<(), CellError> {
    let Some(recovery) = report.latest_recovery() else {
        return Ok(());
    };
    let stored = fleet_wide_restrictions(cx)?;
    let mut restrictions = stored.clone();
    for &node in recovery.expelled.iter().filter(|node| !stored.is_expelled(cell, **node)) {
        restrictions.impose(Restriction::ExpelledNode { cell: cell.clone(), node }, cx.env.clock.wall_time());
    }

    if restrictions != stored {
        let restrictions = restrictions.newer_than(&stored);
        cx.directory.propose(MergeRestrictions { account: None, restrictions, must_send_to_cell: false }).await?;
    }
    Ok(())
}

/// Notifies running nodes that they are expelled. A node normally learns this from a node of the recovered cell, but
/// may be unable to reach any.
pub async fn notify_expelled_nodes(
    cx: &Context,
    cell: &CellId,
    nodes: &[CellNode],
    report: &CellReport,
) -> Result<(), CellError> {
    let restrictions = fleet_wide_restrictions(cx)?;
    for node in nodes {
        let is_expelled = restrictions.is_expelled(cell, node.node)
            || report.latest_recovery().is_some_and(|recovery| recovery.expelled.contains(&node.node));
        if is_expelled && report.status_of(node.node).is_some_and(|status| !status.must_be_replaced) {
            cx.cell_admin.call_node(cell, node.admin, EXPEL_NODES, &vec![node.node]).await?;
        }
    }

    Ok(())
}

/// Copies the restrictions from an expelled node's index to the directory, which delivers them to the accounts' cells.
pub async fn import_restrictions(cx: &Context, cell: &CellId, node: &CellNode) -> Result<(), CellError> {
    let mut after = None;
    loop {
        let page = cx
            .cell_admin
            .get_from_node(cell, node.admin, LOCAL_RESTRICTIONS.without_ids().with_query("after", after))
            .await?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.account);

        for entry in page {
            // Import only restrictions that are in force. If only this node recorded that a restriction was lifted,
            // that change was lost in the recovery, and the restriction still applies.
            let active_restrictions = entry.restrictions.filter(|_, entry| !entry.is_lifted);
            restrictions::merge_into_directory(&cx.directory, entry.account, None, &active_restrictions).await?;
        }
    }
}

fn fleet_wide_restrictions(cx: &Context) -> Result<Restrictions, DirectoryError> {
    Ok(read::restrictions(&cx.directory.local_view(), None)?)
}
