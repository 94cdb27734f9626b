//! Periodically writes a [`FreshnessMarker`], which is a timestamp, both to each cell and to the control plane's
//! database. If a cell is later started from older snapshots of its disks, it lacks the latest marker, which reveals
//! the rollback.

use crate::{
    cell_client::{CellError, summary::CellReport},
    cell_recovery::{command::RecordFreshnessMarker, plan::expelled},
    context::{
        Context,
        per_cell_controller::{CellSteps, PerCellController},
    },
    directory::{DirectoryError, read, rules::cell},
    limits::FRESHNESS_MARKER_INTERVAL_PER_CELL,
};
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{FreshnessMarker, WRITE_FRESHNESS_MARKER},
};
use futures::{FutureExt as _, TryFutureExt as _};
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

pub struct FreshnessMarkerWriter {
    cx: Context,
    last_attempts: BTreeMap<CellId, WriteAttempt>,
}

/// The last attempt to write a cell's freshness marker. The fields record the state just before the attempt: the cell's
/// Raft term and applied index, and the time of the latest marker in the directory.
struct WriteAttempt {
    started_at: Instant,
    term: u64,
    applied_index: u64,
    recorded_marker_at: Timestamp,
}

impl FreshnessMarkerWriter {
    pub fn new(cx: Context) -> Self {
        Self { cx, last_attempts: BTreeMap::new() }
    }
}

impl PerCellController for FreshnessMarkerWriter {
    const NAME: &'static str = "checkpoints";
    const RUNS_ON_HOLD: bool = true;

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let mut steps = CellSteps::new();
        let view = self.cx.directory.local_view();
        let cells = self.cx.directory.local_cells()?;
        self.last_attempts.retain(|id, _| cells.contains_key(id));
        self.cx.health.freshness_marker_failures.lock().retain(|id, _| cells.contains_key(id));
        let interval =
            FRESHNESS_MARKER_INTERVAL_PER_CELL.saturating_mul(u32::try_from(cells.len()).unwrap_or(u32::MAX));

        for (id, _) in cells.iter().filter(|(_, record)| cell::is_routed(&record.state)) {
            let Some(report) = self.cx.cell_monitor.recent_report(id) else { continue };
            let serving_nodes = report.nodes.iter().flat_map(|node| &node.status).filter(|node| node.is_serving);
            let Some(most_advanced_node) = serving_nodes.max_by_key(|node| node.applied_index) else {
                self.last_attempts.remove(id);
                continue;
            };

            let recorded_marker_at = read::last_freshness_marker_at(&view, id)?;
            let is_due = self.last_attempts.get(id).is_none_or(|last_attempt| {
                let may_have_restarted = most_advanced_node.term != last_attempt.term
                    || most_advanced_node.applied_index < last_attempt.applied_index;
                let is_idle_since_marker = recorded_marker_at > last_attempt.recorded_marker_at
                    && most_advanced_node.applied_index == last_attempt.applied_index + 1;
                may_have_restarted || !is_idle_since_marker && report.polled_at >= last_attempt.started_at + interval
            });

            if is_due {
                let attempt = WriteAttempt {
                    started_at: self.cx.env.clock.now(),
                    term: most_advanced_node.term,
                    applied_index: most_advanced_node.applied_index,
                    recorded_marker_at,
                };
                self.last_attempts.insert(id.clone(), attempt);
                steps.push((id.clone(), write_and_track_failures(self.cx.clone(), id.clone(), report).boxed()));
            }
        }

        Ok(steps)
    }

    fn start_term(&mut self) {
        self.cx.health.freshness_marker_failures.lock().clear();
    }
}

async fn write_and_track_failures(cx: Context, cell: CellId, report: Arc<CellReport>) -> Result<(), DirectoryError> {
    // First record any nodes that a recovery has expelled, so that the marker is sent only to the surviving nodes.
    let result =
        expelled::record_expelled_nodes(&cx, &cell, &report).and_then(|()| write_freshness_marker(&cx, &cell)).await;

    let mut marker_failures = cx.health.freshness_marker_failures.lock();
    if let Err(error) = result {
        tracing::warn!(%cell, %error, "cannot write a freshness marker; will retry");
        let failures = marker_failures.entry(cell).or_default();
        failures.count = failures.count.saturating_add(1);
        failures.last_error = error.to_string();
    } else {
        marker_failures.remove(&cell);
    }

    Ok(())
}

pub(super) async fn write_freshness_marker(cx: &Context, cell: &CellId) -> Result<(), CellError> {
    let cells = cx.directory.local_cells().map_err(DirectoryError::from)?;
    let Some(created) = cells.get(cell).map(|record| record.created) else { return Ok(()) };
    let previous_marker_at =
        read::last_freshness_marker_at(&cx.directory.local_view(), cell).map_err(DirectoryError::from)?;
    let at = cx.env.clock.wall_time().max(Timestamp(previous_marker_at.0 + 1));

    cx.cell_admin.call(cell, WRITE_FRESHNESS_MARKER, &FreshnessMarker { previous: previous_marker_at, at }).await?;
    cx.directory.propose(RecordFreshnessMarker { cell: cell.clone(), created, at }).await?;
    Ok(())
}
