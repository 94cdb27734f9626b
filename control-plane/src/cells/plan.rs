//! Asks the nodes of a cell whether they have all their chunks.

use super::rules::disks::ChunkReport;
use crate::cell_client::{CellAdminClient, CellError};
use bulkhead_api::CellNode;
use bulkhead_model::{CellId, erasure::ErasureScheme};
use futures::future::join_all;

/// Returns one report for each node, including nodes that do not respond.
///
/// # Errors
/// Fails if the cell cannot be queried.
pub async fn fetch_chunk_reports(
    cell_admin: &CellAdminClient,
    cell: &CellId,
    nodes: &[CellNode],
) -> Result<Vec<ChunkReport>, CellError> {
    // Query the nodes' status, which counts missing chunk copies, before their storage reports, which count chunks that
    // have no intact copy to repair from. When repair finds no intact copy, the chunk moves from the first count to the
    // second, so the opposite order could overlook it.
    let statuses = join_all(nodes.iter().map(|node| cell_admin.node_status(cell, node.admin))).await;
    let responses = cell_admin.storage_reports(cell, nodes).await?;
    let reports = nodes.iter().zip(statuses).zip(responses).map(|((node, status), response)| {
        let storage = response.storage.ok();
        // A disk may have failed after the status call. If the storage report shows a repair in progress, a count of
        // zero missing copies is stale and is discarded.
        let is_repairing = storage.as_ref().is_none_or(|storage| storage.repair_progress.is_some());
        let status = status.ok().filter(|status| status.ready);
        let shard_disks = storage.as_ref().filter(|_| status.is_some()).and_then(|storage| storage.shard_disks);
        let erasure_coding = storage.as_ref().and_then(|storage| storage.erasure_coding.as_ref());
        let scheme = erasure_coding.and_then(|erasure_coding| {
            ErasureScheme::ALL.into_iter().find(|scheme| scheme.name() == erasure_coding.scheme)
        });

        ChunkReport {
            node: node.node,
            az: node.az.clone(),
            missing_copies: status
                .and_then(|status| status.missing_copies)
                .filter(|missing| *missing > 0 || !is_repairing),
            chunks_without_intact_copy: storage.as_ref().map_or(0, |storage| storage.chunks_without_intact_copy),
            disks: storage.map(|storage| storage.disks),
            is_all_possible_repair_done: shard_disks.is_some_and(|disks| disks.is_all_possible_repair_done),
            missing_disks: shard_disks.map_or(0, |disks| disks.needed.saturating_sub(disks.writable) as usize),
            erasure_scheme: scheme,
        }
    });

    Ok(reports.collect())
}
