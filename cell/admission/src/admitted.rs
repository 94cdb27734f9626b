//! An admitted request: it holds units of the limit from its turn to its answer, but not while it waits for its client.

use super::admission::{Admission, AdmissionError, AdmissionRequest, HeldUnits};
use super::cost::Cost;
use super::queue::Priority;
use bulkhead_cell_limits::{PARK_AFTER, STAGE_AGE_MAX, STAGED_EARLY_MAX};
use parking_lot::Mutex;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::time::{Instant, timeout};

/// An admitted request.
pub struct AdmittedRequest {
    gate: Admission,
    ask: AdmissionRequest,
    /// Units of all stages so far.
    staged: AtomicU64,
    state: Mutex<Executing>,
}

struct Executing {
    held: Option<HeldUnits>,
    /// Since when all time was the cell's own, and the cost of the work done since; `None` if some time was the client's.
    since: Option<(Instant, Cost)>,
}

impl AdmittedRequest {
    /// Waits for the request's turn.
    ///
    /// # Errors
    /// [`AdmissionError`]: nothing of it was executed.
    pub async fn enter(gate: &Admission, ask: AdmissionRequest) -> Result<Arc<Self>, AdmissionError> {
        let held = gate.enter(ask).await?;
        let state = Mutex::new(Executing { held: Some(held), since: Some((gate.now(), ask.cost)) });
        Ok(Arc::new(Self { gate: gate.clone(), ask, staged: AtomicU64::new(0), state }))
    }

    /// Reads a request document, which comes before all of the request's work. If the client is slow, releases the held units
    /// and waits for the request's turn again.
    ///
    /// # Errors
    /// The error of `taking`, or [`AdmissionError`].
    pub async fn intake<T, E: From<AdmissionError>>(&self, taking: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        self.take_in(self.ask.cost, taking).await
    }

    /// Waits for a client's bytes or an answer from elsewhere, after which only a commit is left. If that takes over 20 ms,
    /// releases the held units. Without units, the commit waits for a turn of its own.
    ///
    /// # Errors
    /// The error of `taking`, or [`AdmissionError`].
    pub async fn before_commit<T, E: From<AdmissionError>>(
        &self,
        taking: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.take_in(Cost::of_commit(), taking).await
    }

    async fn take_in<T, E: From<AdmissionError>>(
        &self,
        left: Cost,
        taking: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut taking = pin!(taking);
        let taken = if let Ok(taken) = timeout(PARK_AFTER, &mut taking).await {
            taken?
        } else {
            self.park();
            taking.await?
        };
        if !self.is_held() {
            let held = self.gate.stage(self.next_piece(left)).await?;
            *self.state.lock() = Executing { held: Some(held), since: Some((self.gate.now(), left)) };
        }
        Ok(taken)
    }

    /// Whether the request still holds units. Restarts the timing: from now on all time is the cell's own.
    fn is_held(&self) -> bool {
        let mut state = self.state.lock();
        state.since = state.since.map(|(_, cost)| (self.gate.now(), cost));
        state.held.is_some()
    }

    /// Releases the held units, because the next step may wait for the client, another service, or memory that slow readers
    /// hold.
    pub fn park(&self) {
        drop(self.give());
    }

    /// Takes the held units from the request and stops the timing.
    fn give(&self) -> Option<HeldUnits> {
        let mut state = self.state.lock();
        state.since = None;
        state.held.take()
    }

    /// Waits for the turn of one stage of the request's work, which holds `cost` until it ends. The request itself holds
    /// nothing meanwhile. The first stage of a body that arrives at once uses the units that the request already holds.
    ///
    /// # Errors
    /// [`AdmissionError`]: the stage was not executed.
    pub async fn stage(&self, cost: Cost) -> Result<HeldUnits, AdmissionError> {
        let held = self.give();
        let ask = self.next_piece(cost);
        match held.filter(|held| ask.priority == Priority::Prepaid && held.is_enough(cost)) {
            Some(held) => Ok(self.gate.hand_over(held, ask.class, cost)),
            None => self.gate.stage(ask).await,
        }
    }

    /// The admission request of the next stage. The first stage was paid for at admission, unless it costs more.
    fn next_piece(&self, cost: Cost) -> AdmissionRequest {
        let before = self.staged.fetch_add(cost.units(), Ordering::Relaxed);
        let priority = match before {
            0 if cost <= self.ask.cost => Priority::Prepaid,
            0..STAGED_EARLY_MAX => Priority::Early,
            _ => Priority::Later,
        };
        AdmissionRequest { cost, priority, deadline: self.gate.now() + STAGE_AGE_MAX, ..self.ask }
    }

    /// Releases the units when the answer is ready. Only successes are timed: an error may come at once.
    pub fn end(&self, succeeded: bool) {
        let mut state = self.state.lock();
        let held = state.held.take();
        let since = state.since.take();
        drop(state);
        drop(held);
        if let (Some((since, cost)), true) = (since, succeeded) {
            self.gate.sample(self.ask.class, cost, self.gate.now() - since);
        }
    }
}

impl std::fmt::Debug for AdmittedRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pass").field("ask", &self.ask).finish_non_exhaustive()
    }
}
