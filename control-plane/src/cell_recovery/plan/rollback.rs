//! Detects that a cell was started from older snapshots of its disks, and begins its recovery.
//!
//! A committed entry is in the logs of a majority of the voters. If a majority starts without an entry that a node had
//! applied before, their disks have gone back in time.

use crate::{
    cell_client::{CellError, summary::CellReport},
    context::Context,
    directory::record::Cell,
};
use bulkhead_api::CellNode;
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{IndexCopy, Rollback},
};
use futures::future::join_all;
use http::StatusCode;
use std::time::Duration;
use tokio::time::Instant;

/// The state of a cell's log when the cell last served requests.
#[derive(Clone, Copy)]
pub struct LogPosition {
    /// The index of the last applied entry. A node reports the number of entries, which is one more.
    applied: u64,
    term: u64,
    /// Positions are comparable only within one cell, and up to its next recovery.
    created: Timestamp,
    recovered_at: Option<Timestamp>,
    /// The position was reported between these two times.
    asked_at: Instant,
    received_at: Instant,
    has_been_down: bool,
}

/// Compares a report with the `previous` position, and returns the position to remember.
pub async fn check(
    cx: &Context,
    id: &CellId,
    cell: &Cell,
    report: &CellReport,
    previous: Option<LogPosition>,
) -> Result<Option<LogPosition>, CellError> {
    if previous.is_some_and(|previous| previous.asked_at == report.asked) {
        return Ok(previous);
    }

    let nodes = cx.cells.without_expelled(id, cell.nodes.clone())?;
    let serving = nodes.iter().filter_map(|node| report.status_of(node.node)).filter(|one| one.serves == Some(true));
    let Some(newest) = serving.max_by_key(|status| status.applied) else {
        return Ok(previous.map(|previous| LogPosition { has_been_down: true, ..previous }));
    };
    let current = LogPosition {
        applied: newest.applied.saturating_sub(1),
        term: newest.term,
        created: cell.created,
        recovered_at: report.recovery().map(|recovery| recovery.at),
        asked_at: report.asked,
        received_at: cx.env.clock.now(),
        has_been_down: false,
    };

    if let Some(previous) = previous.filter(|previous| may_have_restarted(previous, &current)) {
        match find_rollback(cx, id, &nodes, &previous).await {
            Finding::Intact => {}
            Finding::Unknown => return Ok(Some(LogPosition { has_been_down: true, ..previous })),
            Finding::RolledBack { last_change } => {
                tracing::error!(cell = %id, "the cell has started from older disks; recovering it");
                let rollback = Rollback { at: cx.env.clock.wall(), last_change, after: previous.recovered_at };
                cx.cells.recover_from_rollback(id, &rollback).await?;
            }
        }
    }
    Ok(Some(current))
}

fn may_have_restarted(previous: &LogPosition, current: &LogPosition) -> bool {
    let is_comparable = previous.created == current.created && previous.recovered_at >= current.recovered_at;
    is_comparable && (previous.has_been_down || previous.term != current.term || previous.applied > current.applied)
}

enum Finding {
    Intact,
    /// Too few voters have answered.
    Unknown,
    RolledBack {
        last_change: Timestamp,
    },
}

async fn find_rollback(cx: &Context, id: &CellId, nodes: &[CellNode], previous: &LogPosition) -> Finding {
    let elapsed = cx.env.clock.now() - previous.received_at;
    let answers = join_all(Vec::from_iter(nodes.iter().map(|node| cx.cells.index_copy(id, node.admin)))).await;

    // A cell with an older build cannot be recovered.
    if answers.iter().any(|answer| matches!(answer, Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }))) {
        return Finding::Intact;
    }
    let newest = answers.iter().flatten().max_by_key(|copy| copy.log_end);
    let Some([voters]) = newest.map(|copy| copy.voters.as_slice()) else { return Finding::Unknown };

    let of_voters = nodes.iter().zip(&answers).filter(|(node, _)| voters.contains(&node.node));
    let copies: Vec<&IndexCopy> = of_voters.flat_map(|(_, answer)| answer).collect();
    let restarts = copies.iter().filter(|copy| Duration::from_millis(copy.uptime_ms) < elapsed);
    let outdated: Vec<_> =
        restarts.filter_map(|copy| copy.at_start).filter(|start| start.log_end < previous.applied).collect();

    match outdated.iter().map(|start| start.last_change).max() {
        Some(last_change) if 2 * outdated.len() > voters.len() => Finding::RolledBack { last_change },
        _ if 2 * copies.len() > voters.len() => Finding::Intact,
        _ => Finding::Unknown,
    }
}
