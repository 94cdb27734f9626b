//! Tracks a request from admission until its response. The request holds units of the node's concurrency limit, except
//! while it waits for its client. Later steps of the request, called stages, are admitted separately.

use super::admission::{AdmissionError, AdmissionGate, AdmissionPermit, AdmissionRequest};
use super::cost::Cost;
use super::queue::Priority;
use bulkhead_cell_limits::{
    COST_COMMIT, EARLY_STAGE_PERIOD, EARLY_STAGE_UNITS_MAX, RELEASE_UNITS_AFTER, STAGE_WAIT_MAX, STEPS_PER_UNIT,
};
use parking_lot::Mutex;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::time::{Instant, timeout};

/// A request that has been admitted, and the units that it currently holds.
pub struct AdmittedRequest {
    gate: AdmissionGate,
    request: AdmissionRequest,
    admitted_at: Instant,
    /// The total units of all stages so far.
    total_stage_units: AtomicU64,
    /// The total of [`Self::charge_steps`].
    steps: AtomicU64,
    state: Mutex<ExecutionState>,
}

struct ExecutionState {
    permit: Option<AdmissionPermit>,
    /// The start of the current latency sample, and the cost of the work done since then. `None` if some of the time
    /// was spent waiting for the client.
    timing: Option<(Instant, Cost)>,
}

impl AdmittedRequest {
    /// Waits until the request is admitted.
    ///
    /// # Errors
    /// Returns an [`AdmissionError`] if the request is rejected. No part of it was executed.
    pub async fn admit(gate: &AdmissionGate, request: AdmissionRequest) -> Result<Arc<Self>, AdmissionError> {
        let permit = gate.admit(request).await?;
        let state = Mutex::new(ExecutionState { permit: Some(permit), timing: Some((gate.now(), request.cost)) });
        Ok(Arc::new(Self {
            gate: gate.clone(),
            request,
            admitted_at: gate.now(),
            total_stage_units: AtomicU64::new(0),
            steps: AtomicU64::new(0),
            state,
        }))
    }

    /// Charges the account for work that the request has done, in steps of about a nanosecond. Only whole units are
    /// charged, so an ordinary request pays nothing more.
    pub fn charge_steps(&self, steps: u64) {
        let previous_steps = self.steps.fetch_add(steps, Ordering::Relaxed);
        self.gate.charge(self.request.account, (previous_steps % STEPS_PER_UNIT + steps) / STEPS_PER_UNIT);
    }

    /// The units that [`Self::charge_steps`] has charged so far.
    pub fn units_for_steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed) / STEPS_PER_UNIT
    }

    /// Waits for a request body (such as an XML document) that must be read before any of the request's work can start.
    /// If the client is slow, releases the held units and then waits for admission again.
    ///
    /// # Errors
    /// Returns the error of `input`, or an [`AdmissionError`].
    pub async fn await_body_before_work<T, E: From<AdmissionError>>(
        &self,
        input: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.await_input(self.request.cost, input).await
    }

    /// Waits for a client's bytes or a response from another service, after which only a commit remains. If that takes
    /// over 20 ms, or less for a large request, releases the held units. The commit is then admitted separately.
    ///
    /// # Errors
    /// Returns the error of `input`, or an [`AdmissionError`].
    pub async fn await_input_before_commit<T, E: From<AdmissionError>>(
        &self,
        input: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.await_input(Cost::for_commit(), input).await
    }

    async fn await_input<T, E: From<AdmissionError>>(
        &self,
        remaining_cost: Cost,
        input: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut input = pin!(input);
        let hold_time =
            RELEASE_UNITS_AFTER.mul_f64(COST_COMMIT as f64 / self.request.cost.held_units().max(COST_COMMIT) as f64);
        let value = if let Ok(value) = timeout(hold_time, &mut input).await {
            value?
        } else {
            self.release_permit();
            input.await?
        };

        if !self.restart_timing_and_check_permit() {
            let permit = self.gate.admit_stage(self.next_stage_request(remaining_cost)).await?;
            *self.state.lock() =
                ExecutionState { permit: Some(permit), timing: Some((self.gate.now(), remaining_cost)) };
        }

        Ok(value)
    }

    /// Restarts the latency sample, so that it excludes the preceding wait for the client. Returns whether the request
    /// still holds units.
    fn restart_timing_and_check_permit(&self) -> bool {
        let mut state = self.state.lock();
        state.timing = state.timing.map(|(_, cost)| (self.gate.now(), cost));
        state.permit.is_some()
    }

    /// Releases the held units. Call this before a step that may wait for the client, for another service, or for
    /// buffer memory that slow clients are using.
    pub fn release_permit(&self) {
        drop(self.take_permit());
    }

    /// Takes the permit from the request and stops the timing.
    fn take_permit(&self) -> Option<AdmissionPermit> {
        let mut state = self.state.lock();
        state.timing = None;
        state.permit.take()
    }

    /// Waits until one stage of the request's work is admitted. The stage holds units for `cost` until it ends, and the
    /// request itself holds no units meanwhile. If the request's body arrives promptly, the first stage reuses the
    /// units that the request already holds.
    ///
    /// # Errors
    /// Returns an [`AdmissionError`] if the stage is rejected. The stage was not executed.
    pub async fn admit_stage(&self, cost: Cost) -> Result<AdmissionPermit, AdmissionError> {
        let permit = self.take_permit();
        let request = self.next_stage_request(cost);
        match permit.filter(|permit| request.priority == Priority::PrepaidStage && permit.covers(cost)) {
            Some(permit) => Ok(self.gate.start_stage(permit, request.class, cost)),
            None => self.gate.admit_stage(request).await,
        }
    }

    /// Builds the admission request for the next stage. The account is not charged again for the first stage, unless
    /// that stage costs more than was charged at admission.
    fn next_stage_request(&self, cost: Cost) -> AdmissionRequest {
        let previous_units = self.total_stage_units.fetch_add(cost.units(), Ordering::Relaxed);
        let priority = match previous_units {
            0 if cost <= self.request.cost => Priority::PrepaidStage,
            0..EARLY_STAGE_UNITS_MAX if self.gate.now() < self.admitted_at + EARLY_STAGE_PERIOD => Priority::EarlyStage,
            _ => Priority::LaterStage,
        };
        AdmissionRequest { cost, priority, deadline: self.gate.now() + STAGE_WAIT_MAX, ..self.request }
    }

    /// Releases the units when the response is ready. The latency is sampled only on success, because a failed request
    /// may return immediately, and would distort the lowest latency from which the concurrency limit is derived.
    pub fn finish(&self, succeeded: bool) {
        let mut state = self.state.lock();
        let permit = state.permit.take();
        let timing = state.timing.take();
        drop(state);
        drop(permit);
        if let (Some((started_at, cost)), true) = (timing, succeeded) {
            self.gate.record_latency(self.request.class, cost, self.gate.now() - started_at);
        }
    }
}

impl std::fmt::Debug for AdmittedRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdmittedRequest").field("request", &self.request).finish_non_exhaustive()
    }
}
