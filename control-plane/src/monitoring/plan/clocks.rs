//! Compares the control plane's clock with those of the cells, and finds the clocks that have jumped.

use crate::{cell_client::summary::CellReport, context::Context, directory::record::Cell};
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::COMPARE_CLOCK,
    clock::{ClockJump, ClockReport},
};
use futures::future::join_all;

/// Lets the clocks of this node and of a cell's nodes confirm each other, and updates `report` with the result.
pub async fn compare_with_cell(cx: &Context, id: &CellId, record: &Cell, report: &mut CellReport) {
    for clock in node_clocks(report) {
        cx.env.clock.compare_with(clock);
    }
    let Some(own_clock) = cx.env.clock.report() else { return };

    let mut calls = Vec::new();
    for (node, observation) in record.nodes.iter().zip(&mut report.nodes) {
        if let Some(storage) = &mut observation.storage
            && storage.clock.is_some_and(|clock| clock.corrected_by(own_clock).is_some())
        {
            calls.push(async move {
                match cx.cell_admin.call_node(id, node.admin, COMPARE_CLOCK, &own_clock).await {
                    Ok(clock) => storage.clock = clock,
                    Err(error) => tracing::warn!(cell = %id, node = %node.node, %error, "cannot compare the clocks"),
                }
            });
        }
    }
    join_all(calls).await;
}

fn node_clocks(report: &CellReport) -> impl Iterator<Item = ClockReport> {
    report.nodes.iter().filter_map(|node| node.storage.as_ref()?.clock)
}

/// Returns whether a cell may have a node whose clock has jumped.
pub fn may_have_jump(cx: &Context, id: &CellId) -> bool {
    cx.cell_monitor.recent_report(id).is_none_or(|report| {
        node_clocks(&report).count() < report.nodes.len() || node_clocks(&report).any(|clock| clock.jump().is_some())
    })
}

/// Returns the name and the jump of each node whose clock is known to have jumped.
pub fn jumps<'a>(cx: &Context, cells: impl Iterator<Item = &'a CellId>) -> Vec<(String, ClockJump)> {
    let own_clock = cx.env.clock.report().map(|clock| (cx.node_id, clock));
    // A peer's report can be a second old. Leave out a peer that this node's clock is about to confirm.
    let peer_jump = |clock: ClockReport| own_clock.and_then(|(_, own)| clock.corrected_by(own)).unwrap_or(clock).jump();
    let control_plane_clocks = own_clock.into_iter().chain(cx.directory.raft_replica().peer_clock_reports());
    let mut jumps: Vec<_> = control_plane_clocks
        .filter_map(|(node, clock)| Some((format!("control plane node {node}"), peer_jump(clock)?)))
        .collect();

    for id in cells {
        let Some(report) = cx.cell_monitor.recent_report(id) else { continue };
        jumps.extend(report.nodes.iter().filter_map(|node| {
            let jump = node.storage.as_ref()?.clock?.jump()?;
            Some((format!("node {id}-{}", node.node), jump))
        }));
    }
    jumps
}

/// Returns the latest time of the directory and the indexes, among those whose format does not allow setting it back.
pub fn uncorrectable_time<'a>(
    cx: &Context,
    directory_time: Timestamp,
    cells: impl Iterator<Item = &'a CellId>,
) -> Option<Timestamp> {
    let can_correct = crate::upgrade::TIME_CORRECTION.is_open_at(cx.directory.raft_replica().format_version());
    let index_times = cells
        .filter_map(|id| cx.cell_monitor.recent_report(id))
        .filter_map(|report| report.nodes.iter().filter_map(|node| node.storage.as_ref()?.stored_time).max());
    index_times.chain((!can_correct).then_some(directory_time)).max()
}
