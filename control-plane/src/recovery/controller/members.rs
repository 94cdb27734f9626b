//! Sends the fleet id and the current [recovery notes](crate::recovery::plan::notes) to every cell. Cells reject requests from other fleets.

use crate::{
    cell_client::{CellError, Cells},
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{DirectoryError, read},
    limits::{RECONCILE_INTERVAL, STEADY_CELLS_PER_ROUND},
    recovery::plan::notes::Notes,
};
use bulkhead_api::CellState;
use bulkhead_model::{CellId, FleetId, Timestamp};
use futures::FutureExt as _;
use http::StatusCode;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// The cells that have received a message from this process, by name and the time of their creation or last recovery.
type Told = Arc<Mutex<BTreeSet<(CellId, Timestamp)>>>;

/// The controller that keeps the fleet's identity and notes in every cell.
#[derive(Clone)]
pub struct TellCells {
    cx: Context,
    have_joined: Told,
    notes: Arc<Notes>,
    /// Replaced together with the notes, so that a late confirmation of earlier notes does not count.
    have_notes: Told,
    is_on_hold: bool,
}

impl TellCells {
    pub fn new(cx: Context) -> Self {
        Self { cx, have_joined: Told::default(), notes: Arc::default(), have_notes: Told::default(), is_on_hold: false }
    }

    async fn send(self: Arc<Self>, cell: (CellId, Timestamp), fleet: FleetId, now: Timestamp, retry_pause: Duration) {
        let fleet = (!self.have_joined.lock().contains(&cell)).then_some(fleet);
        let (has_joined, answer) = if self.is_on_hold {
            (false, self.send_restrictions(&cell.0).await)
        } else {
            tell(&self.cx.cells, &cell.0, fleet, &self.notes.text(now)).await
        };
        self.have_joined.lock().extend(has_joined.then(|| cell.clone()));
        match answer {
            Ok(()) => {}
            Err(error @ CellError::Refused { status: StatusCode::CONFLICT, .. }) => {
                tracing::error!(cell = %cell.0, %error, "skipping this cell");
            }
            // A cell that is down, or of an older build, is told later.
            Err(error) => {
                tracing::debug!(cell = %cell.0, %error, "could not send the fleet id or recovery notes to the cell");
                return self.cx.env.clock.pause(retry_pause).await;
            }
        }
        self.have_notes.lock().insert(cell);
    }

    async fn send_restrictions(&self, cell: &CellId) -> Result<(), CellError> {
        let stored = self.cx.cells.held_configuration(cell).await?.notes;
        match self.notes.add_restrictions_to(stored.as_deref()) {
            Ok(text) if stored.as_ref() != Some(&text) => self.cx.cells.put_notes(cell, &text).await?,
            Ok(_) => {}
            Err(error) => tracing::warn!(%cell, %error, "cannot parse the cell's recovery notes"),
        }
        Ok(())
    }
}

impl PerCell for TellCells {
    const NAME: &'static str = "recovery notes";
    const RUNS_ON_HOLD: bool = true;

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let cells = self.cx.directory.local_cells()?;
        let view = self.cx.directory.local_view();
        let Some(fleet) = read::fleet(&view)?.map(|fleet| fleet.id) else { return Ok(Round::new()) };
        self.is_on_hold = read::is_on_hold(&view)?;
        let notes =
            if self.is_on_hold { Notes::of_restrictions(&view)? } else { Notes::of(&view, &cells, &self.notes)? };
        if notes != *self.notes {
            self.notes = Arc::new(notes);
            self.have_notes = Told::default();
        }
        // A cell that has not been compared may have notes that are newer than the directory.
        let due = cells.iter().filter(|(id, cell)| is_formed(&cell.state) && !self.cx.trust.is_silent(id));
        // A cell that was recovered from an older index may have lost its notes.
        let recovered_at = |id| Some(self.cx.watch.report(id)?.recovery()?.at);
        let due = due.map(|(id, cell)| (id.clone(), recovered_at(id).unwrap_or(cell.created)));
        let due: Vec<_> = due.filter(|cell| !self.have_notes.lock().contains(cell)).collect();
        let retry_pause = RECONCILE_INTERVAL * (due.len() / STEADY_CELLS_PER_ROUND) as u32;
        let sender = Arc::new(self.clone());
        let now = self.cx.env.clock.wall();
        let send = |cell| Arc::clone(&sender).send(cell, fleet, now, retry_pause).map(Ok).boxed();
        Ok(due.into_iter().map(|cell| (cell.0.clone(), send(cell))).collect())
    }

    /// Another leader may have sent other notes.
    fn begin_term(&mut self) {
        self.have_notes = Told::default();
    }
}

/// An older build rejects the notes until it is upgraded. Retries skip the fleet id, because sending it causes a write.
async fn tell(cells: &Cells, cell: &CellId, fleet: Option<FleetId>, notes: &str) -> (bool, Result<(), CellError>) {
    if let Some(fleet) = fleet
        && let Err(error) = cells.join_fleet(cell, fleet).await
    {
        return (false, Err(error));
    }
    (true, cells.put_notes(cell, notes).await)
}

fn is_formed(state: &CellState) -> bool {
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
