//! Asks the nodes of a cell whether they have all their chunks.

use super::rules::disks::Copies;
use crate::cell_client::{CellError, Cells};
use bulkhead_api::CellNode;
use bulkhead_model::{CellId, erasure::Scheme};
use futures::future::join_all;

/// One report for each node, including those that do not answer.
///
/// # Errors
/// When the cell cannot be asked.
pub async fn copies(cells: &Cells, cell: &CellId, nodes: &[CellNode]) -> Result<Vec<Copies>, CellError> {
    // In this order, because a chunk that is found to have no source no longer counts as missing.
    let statuses = join_all(nodes.iter().map(|node| cells.status(cell, node.admin))).await;
    let answers = cells.storage(cell, nodes).await?;
    let reports = nodes.iter().zip(statuses).zip(answers).map(|((node, status), answer)| {
        let storage = answer.storage.ok();
        // A disk may have failed between the two calls.
        let is_repairing = storage.as_ref().is_none_or(|storage| storage.redundancy.is_some());
        let status = status.ok().filter(|status| status.ready);
        let shard_disks = storage.as_ref().filter(|_| status.is_some()).and_then(|storage| storage.shard_disks);
        let coding = storage.as_ref().and_then(|storage| storage.coding.as_ref());
        let scheme = coding.and_then(|coding| Scheme::ALL.into_iter().find(|scheme| scheme.name() == coding.scheme));
        Copies {
            node: node.node,
            az: node.az.clone(),
            missing: status.and_then(|status| status.missing_copies).filter(|missing| *missing > 0 || !is_repairing),
            without_source: storage.as_ref().map_or(0, |storage| storage.without_source),
            disks: storage.map(|storage| storage.disks),
            is_settled: shard_disks.is_some_and(|disks| disks.settled),
            disks_short: shard_disks.map_or(0, |disks| disks.needed.saturating_sub(disks.writable) as usize),
            scheme,
        }
    });
    Ok(reports.collect())
}
