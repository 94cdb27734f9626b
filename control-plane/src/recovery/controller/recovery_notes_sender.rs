//! Sends the fleet id and the current [recovery notes](crate::recovery::plan::recovery_notes) to every cell. The notes
//! are a copy of the fleet's configuration, from which a lost directory can be recovered. A cell that has the fleet id
//! rejects requests from other fleets.

use crate::{
    cell_client::{CellAdminClient, CellError},
    context::{
        Context,
        per_cell_controller::{CellSteps, PerCellController},
    },
    directory::{DirectoryError, read},
    limits::{IDLE_CELLS_CHECKED_PER_ROUND, RECONCILE_INTERVAL},
    recovery::plan::recovery_notes::RecoveryNotes,
};
use bulkhead_api::CellState;
use bulkhead_model::{
    CellId, FleetId, Timestamp,
    api::cell::{JOIN_FLEET, JoinFleet, PUT_RECOVERY_NOTES, STORED_CONFIGURATION},
};
use futures::FutureExt as _;
use http::StatusCode;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// A set of cells to which this process has delivered the fleet id or the recovery notes. Each is identified by its
/// name and the time of its creation or last recovery.
type NotifiedCells = Arc<Mutex<BTreeSet<(CellId, Timestamp)>>>;

/// The controller that keeps the fleet id and the recovery notes in every cell.
#[derive(Clone)]
pub struct RecoveryNotesSender {
    cx: Context,
    cells_with_fleet_id: NotifiedCells,
    recovery_notes: Arc<RecoveryNotes>,
    /// The cells that have confirmed the current notes. The set is replaced together with the notes, so that a late
    /// confirmation of earlier notes does not count.
    up_to_date_cells: NotifiedCells,
    is_on_hold: bool,
}

impl RecoveryNotesSender {
    pub fn new(cx: Context) -> Self {
        Self {
            cx,
            cells_with_fleet_id: NotifiedCells::default(),
            recovery_notes: Arc::default(),
            up_to_date_cells: NotifiedCells::default(),
            is_on_hold: false,
        }
    }

    async fn send(
        self: Arc<Self>,
        cell_and_recovery_time: (CellId, Timestamp),
        fleet: FleetId,
        now: Timestamp,
        retry_delay: Duration,
    ) {
        let fleet = (!self.cells_with_fleet_id.lock().contains(&cell_and_recovery_time)).then_some(fleet);
        let (has_fleet_id, response) = if self.is_on_hold {
            (false, self.send_restrictions(&cell_and_recovery_time.0).await)
        } else {
            send_fleet_id_and_notes(
                &self.cx.cell_admin,
                &cell_and_recovery_time.0,
                fleet,
                &self.recovery_notes.to_json(now),
            )
            .await
        };

        self.cells_with_fleet_id.lock().extend(has_fleet_id.then(|| cell_and_recovery_time.clone()));
        match response {
            Ok(()) => {}
            Err(error @ CellError::Rejected { status: StatusCode::CONFLICT, .. }) => {
                tracing::error!(cell = %cell_and_recovery_time.0, %error, "skipping this cell");
            }
            // A cell that is down is retried later.
            Err(error) => {
                tracing::debug!(cell = %cell_and_recovery_time.0, %error, "could not send the fleet id or recovery \
                    notes to the cell");
                return self.cx.env.clock.sleep_coarse(retry_delay).await;
            }
        }

        self.up_to_date_cells.lock().insert(cell_and_recovery_time);
    }

    async fn send_restrictions(&self, cell: &CellId) -> Result<(), CellError> {
        let stored_notes = self.cx.cell_admin.get(cell, STORED_CONFIGURATION).await?.recovery_notes_text;
        match self.recovery_notes.add_restrictions_to(stored_notes.as_deref()) {
            Ok(text) if stored_notes.as_ref() != Some(&text) => {
                self.cx.cell_admin.call(cell, PUT_RECOVERY_NOTES, &text).await?
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%cell, %error, "cannot parse the cell's recovery notes"),
        }
        Ok(())
    }
}

impl PerCellController for RecoveryNotesSender {
    const NAME: &'static str = "recovery notes";
    const RUNS_ON_HOLD: bool = true;

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let cells = self.cx.directory.local_cells()?;
        let view = self.cx.directory.local_view();
        let Some(fleet) = read::fleet(&view)?.map(|fleet| fleet.id) else { return Ok(CellSteps::new()) };
        self.is_on_hold = read::is_on_hold(&view)?;

        let recovery_notes = if self.is_on_hold {
            RecoveryNotes::restrictions_only(&view)?
        } else {
            RecoveryNotes::from_directory(&view, &cells, &self.recovery_notes)?
        };

        if recovery_notes != *self.recovery_notes {
            self.recovery_notes = Arc::new(recovery_notes);
            self.up_to_date_cells = NotifiedCells::default();
        }

        // Skip cells that have not been compared with the directory yet, because their recovery notes may be newer than
        // the directory.
        let pending_cells = cells.iter().filter(|(id, cell)| {
            has_running_raft_group(&cell.state) && !self.cx.directory_verification.is_awaiting_comparison(id)
        });

        // Identify each cell together with the time of its last recovery, so that the notes are sent again after a
        // recovery. A cell that was recovered from an older copy of its index may have lost them.
        let recovered_at = |id| Some(self.cx.cell_monitor.recent_report(id)?.latest_recovery()?.at);
        let pending_cells = pending_cells.map(|(id, cell)| (id.clone(), recovered_at(id).unwrap_or(cell.created)));
        let pending_cells: Vec<_> = pending_cells.filter(|cell| !self.up_to_date_cells.lock().contains(cell)).collect();
        let retry_delay = RECONCILE_INTERVAL * (pending_cells.len() / IDLE_CELLS_CHECKED_PER_ROUND) as u32;
        let sender = Arc::new(self.clone());
        let now = self.cx.env.clock.wall_time();
        let send = |cell| Arc::clone(&sender).send(cell, fleet, now, retry_delay).map(Ok).boxed();
        Ok(pending_cells.into_iter().map(|cell| (cell.0.clone(), send(cell))).collect())
    }

    /// Resends the notes to every cell, because another leader may have sent different ones.
    fn start_term(&mut self) {
        self.up_to_date_cells = NotifiedCells::default();
    }
}

/// Sends the fleet id, if given, and then the recovery notes. Returns whether the cell has the fleet id, and the
/// result. The caller omits the fleet id from retries, because sending it causes a write in the cell.
async fn send_fleet_id_and_notes(
    cell_admin: &CellAdminClient,
    cell: &CellId,
    fleet: Option<FleetId>,
    recovery_notes: &str,
) -> (bool, Result<(), CellError>) {
    if let Some(fleet) = fleet
        && let Err(error) = cell_admin.call_concurrently(cell, JOIN_FLEET, &JoinFleet { fleet }).await
    {
        return (false, Err(error));
    }
    (true, cell_admin.call(cell, PUT_RECOVERY_NOTES, &recovery_notes.to_owned()).await)
}

fn has_running_raft_group(state: &CellState) -> bool {
    match state {
        CellState::Certifying | CellState::Active | CellState::Closed { .. } | CellState::Draining => true,
        CellState::Requested
        | CellState::Provisioning
        | CellState::Forming
        | CellState::Failed { .. }
        | CellState::Dismantling { .. }
        | CellState::Retired
        | CellState::Lost => false,
    }
}
