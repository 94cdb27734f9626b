//! Keeps the nodes that a recovery has expelled out of service, and saves the revocations that only they have.

use crate::{
    accounts::{command::MergeRestrictions, plan::restrictions},
    cell_client::{CellError, summary::CellReport},
    context::Context,
    directory::{DirectoryError, format::V13, read},
};
use bulkhead_api::CellNode;
use bulkhead_model::{
    CellId,
    restrictions::{Restrictions, Subject},
};

/// The expelled nodes may be a majority, and may start again while all survivors are down.
pub async fn record(cx: &Context, cell: &CellId, report: &CellReport) -> Result<(), CellError> {
    let Some(recovery) = report.recovery().filter(|_| cx.directory.replica().version() >= V13) else { return Ok(()) };
    let known = fleet_restrictions(cx)?;
    let mut restrictions = known.clone();
    for &node in recovery.expelled.iter().filter(|node| !known.is_expelled(cell, **node)) {
        restrictions.impose(Subject::ExpelledNode { cell: cell.clone(), node }, cx.env.clock.wall());
    }

    if restrictions != known {
        let restrictions = restrictions.newer_than(&known);
        cx.directory.propose(MergeRestrictions { account: None, restrictions, needs_delivery: false }).await?;
    }
    Ok(())
}

/// An expelled node normally learns that from a survivor, but may reach none of them.
pub async fn inform(cx: &Context, cell: &CellId, nodes: &[CellNode], report: &CellReport) -> Result<(), CellError> {
    let restrictions = fleet_restrictions(cx)?;
    for node in nodes {
        let is_expelled = restrictions.is_expelled(cell, node.node)
            || report.recovery().is_some_and(|recovery| recovery.expelled.contains(&node.node));
        if is_expelled && report.status_of(node.node).is_some_and(|status| !status.wiped) {
            cx.cells.expel(cell, node.admin, &[node.node]).await?;
        }
    }
    Ok(())
}

/// Adds the revocations in an expelled node's index to the directory, which delivers them to the accounts' cells.
pub async fn import_restrictions(cx: &Context, cell: &CellId, node: &CellNode) -> Result<(), CellError> {
    let mut after = None;
    loop {
        let page = cx.cells.local_restrictions(cell, node.admin, after).await?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.account);

        for held in page {
            // The changes that lifted restrictions are lost, so those restrictions still apply.
            let imposed = held.restrictions.filter(|_, entry| !entry.is_lifted);
            restrictions::import(&cx.directory, held.account, None, &imposed).await?;
        }
    }
}

fn fleet_restrictions(cx: &Context) -> Result<Restrictions, DirectoryError> {
    Ok(read::restrictions(&cx.directory.local_view(), None)?)
}
