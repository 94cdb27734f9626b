//! The permit that admitted work holds while it runs.

use super::Shared;
use crate::{concurrency_limit::StageKind, cost::Cost};
use bulkhead_model::AccountId;
use std::sync::Weak;
use tokio::time::Instant;

/// The units of the concurrency limit that a request or stage holds. They are released on drop.
#[derive(Debug)]
pub struct AdmissionPermit {
    pub(super) shared: Weak<Shared>,
    pub(super) account: AccountId,
    pub(super) units: u64,
    /// The kind of stage under which the duration is sampled, and the time at which the work started.
    pub(super) timing: Option<(StageKind, Instant)>,
}

impl AdmissionPermit {
    /// Whether the permit holds enough units for work of this cost.
    pub fn covers(&self, cost: Cost) -> bool {
        self.units >= cost.held_units()
    }

    /// Disables latency sampling, for work whose duration is not comparable with that of reading or writing a chunk of
    /// the same cost.
    #[must_use]
    pub fn without_latency_sample(mut self) -> Self {
        self.timing = None;
        self
    }

    /// Samples the stage's latency now and keeps the units, for a stage whose remaining time depends on its client.
    pub fn finish_latency_sample(&mut self) {
        if let (Some((kind, started_at)), Some(shared)) = (self.timing.take(), self.shared.upgrade()) {
            let now = shared.clock.now();
            shared.state.lock().record_sample(now, kind, now - started_at);
        }
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let now = shared.clock.now();
        let mut state = shared.state.lock();
        if let Some((kind, started_at)) = self.timing {
            state.record_sample(now, kind, now - started_at);
        }

        state.codel.record_completion(now);
        state.release_units(self.account, self.units);
        Shared::dispatch(&shared, state, now);
    }
}
