//! Periodically writes a [`RollbackCheckpoint`], which is a timestamp, both to each cell and to the control plane's
//! database. If a cell is later started from older snapshots of its disks, it lacks the latest checkpoint, which
//! reveals the rollback.

use crate::{
    cell_client::{CellError, summary::CellReport},
    cell_recovery::{command::RecordCheckpoint, plan::expelled},
    context::{
        Context,
        rounds::{CellSteps, PerCellController},
    },
    directory::{DirectoryError, format::V13, read, rules::cell},
    limits::CHECKPOINT_SPACING,
};
use bulkhead_model::{CellId, Timestamp, api::cell::RollbackCheckpoint};
use futures::{FutureExt as _, TryFutureExt as _};
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

pub struct CheckpointWriter {
    cx: Context,
    attempts: BTreeMap<CellId, Attempt>,
}

/// The last attempt to write a cell's checkpoint, with the cell's Raft state and recorded checkpoint just before it.
struct Attempt {
    started_at: Instant,
    term: u64,
    applied_index: u64,
    recorded_checkpoint: Timestamp,
}

impl CheckpointWriter {
    pub fn new(cx: Context) -> Self {
        Self { cx, attempts: BTreeMap::new() }
    }
}

impl PerCellController for CheckpointWriter {
    const NAME: &'static str = "checkpoints";
    const RUNS_ON_HOLD: bool = true;

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let mut round = CellSteps::new();
        let view = self.cx.directory.local_view();
        let cells = self.cx.directory.local_cells()?;
        self.attempts.retain(|id, _| cells.contains_key(id));
        self.cx.health.failed_checkpoints.lock().retain(|id, _| cells.contains_key(id));
        let interval = CHECKPOINT_SPACING.saturating_mul(u32::try_from(cells.len()).unwrap_or(u32::MAX));

        for (id, _) in cells.iter().filter(|(_, record)| cell::is_routed(&record.state)) {
            let Some(report) = self.cx.cell_monitor.recent_report(id) else { continue };
            let serving_nodes =
                report.nodes.iter().flat_map(|node| &node.status).filter(|node| node.is_serving == Some(true));
            let Some(most_advanced_node) = serving_nodes.max_by_key(|node| node.applied_index) else {
                self.attempts.remove(id);
                continue;
            };

            let recorded_checkpoint = read::last_checkpoint_at(&view, id)?;
            let is_due = self.attempts.get(id).is_none_or(|last_attempt| {
                let may_have_restarted = most_advanced_node.term != last_attempt.term
                    || most_advanced_node.applied_index < last_attempt.applied_index;
                let is_idle_since_checkpoint = recorded_checkpoint > last_attempt.recorded_checkpoint
                    && most_advanced_node.applied_index == last_attempt.applied_index + 1;
                may_have_restarted
                    || !is_idle_since_checkpoint && report.polled_at >= last_attempt.started_at + interval
            });

            if is_due {
                let attempt = Attempt {
                    started_at: self.cx.env.clock.now(),
                    term: most_advanced_node.term,
                    applied_index: most_advanced_node.applied_index,
                    recorded_checkpoint,
                };
                self.attempts.insert(id.clone(), attempt);
                round.push((id.clone(), write_and_track_failures(self.cx.clone(), id.clone(), report).boxed()));
            }
        }

        Ok(round)
    }

    fn start_term(&mut self) {
        self.cx.health.failed_checkpoints.lock().clear();
    }
}

async fn write_and_track_failures(cx: Context, cell: CellId, report: Arc<CellReport>) -> Result<(), DirectoryError> {
    // Record any nodes that a recovery has expelled first, so that the checkpoint is sent to the surviving nodes and
    // not to them.
    let result = expelled::record_expelled(&cx, &cell, &report).and_then(|()| write_checkpoint(&cx, &cell)).await;

    let mut failed_checkpoints = cx.health.failed_checkpoints.lock();
    if let Err(error) = result {
        tracing::warn!(%cell, %error, "cannot write a checkpoint; will retry");
        let failures = failed_checkpoints.entry(cell).or_default();
        failures.count = failures.count.saturating_add(1);
        failures.last_error = error.to_string();
    } else {
        failed_checkpoints.remove(&cell);
    }

    Ok(())
}

pub(super) async fn write_checkpoint(cx: &Context, cell: &CellId) -> Result<(), CellError> {
    let cells = cx.directory.local_cells().map_err(DirectoryError::from)?;
    let Some(created) = cells.get(cell).map(|record| record.created) else { return Ok(()) };
    let previous = read::last_checkpoint_at(&cx.directory.local_view(), cell).map_err(DirectoryError::from)?;
    let at = cx.env.clock.wall_time().max(Timestamp(previous.0 + 1));

    if cx.directory.raft_replica().format_version() >= V13
        && cx.cell_admin.write_checkpoint(cell, &RollbackCheckpoint { previous, at }).await?
    {
        cx.directory.propose(RecordCheckpoint { cell: cell.clone(), created, at }).await?;
    }
    Ok(())
}
