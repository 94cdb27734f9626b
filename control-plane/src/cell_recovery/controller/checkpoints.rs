//! Writes [checkpoints](Checkpoint), which reveal that a cell was started from older snapshots of its disks.

use crate::{
    cell_client::{CellError, summary::CellReport},
    cell_recovery::{command::RecordCheckpoint, plan::expelled},
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{DirectoryError, format::V13, read, rules::cell},
    limits::CHECKPOINT_SPACING,
};
use bulkhead_model::{CellId, Timestamp, api::cell::Checkpoint};
use futures::{FutureExt as _, TryFutureExt as _};
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

pub struct WriteCheckpoints {
    cx: Context,
    attempts: BTreeMap<CellId, Attempt>,
}

/// The state of a cell's log and its recorded checkpoint before the last attempt.
struct Attempt {
    at: Instant,
    term: u64,
    applied: u64,
    recorded: Timestamp,
}

impl WriteCheckpoints {
    pub fn new(cx: Context) -> Self {
        Self { cx, attempts: BTreeMap::new() }
    }
}

impl PerCell for WriteCheckpoints {
    const NAME: &'static str = "checkpoints";
    const RUNS_ON_HOLD: bool = true;

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let mut round = Round::new();
        let view = self.cx.directory.local_view();
        let cells = self.cx.directory.local_cells()?;
        self.attempts.retain(|id, _| cells.contains_key(id));
        self.cx.health.failed_checkpoints.lock().retain(|id, _| cells.contains_key(id));
        let interval = CHECKPOINT_SPACING.saturating_mul(u32::try_from(cells.len()).unwrap_or(u32::MAX));

        for (id, _) in cells.iter().filter(|(_, record)| cell::is_routed(&record.state)) {
            let Some(report) = self.cx.watch.report(id) else { continue };
            let serving = report.nodes.iter().flat_map(|node| &node.status).filter(|node| node.serves == Some(true));
            let Some(newest) = serving.max_by_key(|node| node.applied) else {
                self.attempts.remove(id);
                continue;
            };

            let recorded = read::checkpoint(&view, id)?;
            let is_due = self.attempts.get(id).is_none_or(|last| {
                let may_have_restarted = newest.term != last.term || newest.applied < last.applied;
                let has_only_checkpoint = recorded > last.recorded && newest.applied == last.applied + 1;
                may_have_restarted || !has_only_checkpoint && report.asked >= last.at + interval
            });
            if is_due {
                let attempt =
                    Attempt { at: self.cx.env.clock.now(), term: newest.term, applied: newest.applied, recorded };
                self.attempts.insert(id.clone(), attempt);
                round.push((id.clone(), step(self.cx.clone(), id.clone(), report).boxed()));
            }
        }
        Ok(round)
    }

    fn begin_term(&mut self) {
        self.cx.health.failed_checkpoints.lock().clear();
    }
}

async fn step(cx: Context, cell: CellId, report: Arc<CellReport>) -> Result<(), DirectoryError> {
    // Expelled nodes must not receive the checkpoint in place of the survivors.
    let written = expelled::record(&cx, &cell, &report).and_then(|()| write(&cx, &cell)).await;

    let mut failed = cx.health.failed_checkpoints.lock();
    if let Err(error) = written {
        tracing::warn!(%cell, %error, "cannot write a checkpoint; will retry");
        let failures = failed.entry(cell).or_default();
        failures.count = failures.count.saturating_add(1);
        failures.last_error = error.to_string();
    } else {
        failed.remove(&cell);
    }
    Ok(())
}

pub(super) async fn write(cx: &Context, cell: &CellId) -> Result<(), CellError> {
    let cells = cx.directory.local_cells().map_err(DirectoryError::from)?;
    let Some(created) = cells.get(cell).map(|record| record.created) else { return Ok(()) };
    let previous = read::checkpoint(&cx.directory.local_view(), cell).map_err(DirectoryError::from)?;
    let at = cx.env.clock.wall().max(Timestamp(previous.0 + 1));

    if cx.directory.replica().version() >= V13 && cx.cells.write_checkpoint(cell, &Checkpoint { previous, at }).await? {
        cx.directory.propose(RecordCheckpoint { cell: cell.clone(), created, at }).await?;
    }
    Ok(())
}
