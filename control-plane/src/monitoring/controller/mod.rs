//! Checks the health of every process every few seconds, and tracks when each problem started. Each control plane node keeps its own results in
//! memory.

pub mod probes;
mod rotation;
#[cfg(test)]
mod tests;

use super::{
    plan::{cells, lasting, look},
    rules,
};
use crate::{
    context::{Context, workers::Workers},
    directory::DirectoryError,
    limits::{HEALTH_INTERVAL, POLL_PAUSE, RECONCILE_INTERVAL, STAGGER_MAX, USAGE_INTERVAL},
};
use bulkhead_api::health::{Health, Kind, Severity};
use bulkhead_model::CellId;
use bulkhead_service::jobs::Job;
use std::time::Duration;

/// Checks the health of the fleet. Runs on every node.
pub struct CheckHealth(pub Context);

impl Job for CheckHealth {
    const NAME: &'static str = "health";
    const RETRY_MAX: Duration = HEALTH_INTERVAL;
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let health = look(&self.0).await.inspect_err(|error| {
            // The metrics must not keep the last good result.
            let at = self.0.env.clock.wall();
            let found = rules::unknown("control plane", error.to_string());
            tell(&Health {
                at,
                asked: String::new(),
                problems: lasting(vec![found], None, at),
                backups: String::new(),
            });
        })?;
        tell(&health);
        Ok(HEALTH_INTERVAL)
    }
}

/// Observes each cell independently of the others. Runs on every node, because each of them places accounts.
pub struct ObserveCells {
    cx: Context,
    observers: Workers<CellId>,
}

impl ObserveCells {
    pub fn new(cx: Context) -> Self {
        Self { cx, observers: Workers::default() }
    }
}

impl Job for ObserveCells {
    const NAME: &'static str = "usage of cells";
    /// A pause would stop all observers.
    const RETRY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self { cx, observers } = self;
        let started = cx.directory.local_cells().map(|all| {
            cx.watch.retain(|id| all.get(id).is_some_and(cells::is_observed));
            for (position, (id, _)) in all.iter().enumerate().filter(|(_, (_, record))| cells::is_observed(record)) {
                let delay = stagger(position, all.len(), USAGE_INTERVAL);
                observers.start(id.clone(), |id| keep_observing(cx.clone(), id, delay));
            }
        });
        observers.run(&cx.env.clock, &cx.wake, RECONCILE_INTERVAL).await?;
        started.map(|()| Duration::ZERO).map_err(|error| error.to_string())
    }
}

async fn keep_observing(cx: Context, id: CellId, delay: Duration) -> Result<(), DirectoryError> {
    cx.env.clock.pause(delay).await;
    for turn in 0.. {
        let Some(record) = cx.directory.local_cells()?.get(&id).cloned().filter(cells::is_observed) else { break };
        let next = cx.env.clock.now() + USAGE_INTERVAL;
        cells::observe(&cx, &id, &record, turn).await;
        cx.env.clock.pause(next.saturating_duration_since(cx.env.clock.now()).max(POLL_PAUSE)).await;
    }
    Ok(())
}

/// The delay before a cell's first round, which spreads a large fleet over the interval.
fn stagger(position: usize, cells: usize, interval: Duration) -> Duration {
    interval.div_f64(cells.max(1) as f64).min(STAGGER_MAX).mul_f64(position as f64)
}

/// The number of problems as metrics.
fn tell(health: &Health) {
    for (kind, name) in Kind::ALL {
        for severity in [Severity::Warning, Severity::Outage] {
            let count = health.problems.iter().filter(|one| (one.kind, one.severity) == (kind, severity)).count();
            let labels = [("kind", name), ("severity", severity.name())];
            metrics::gauge!("bulkhead_health_problems", &labels).set(count as f64);
        }
    }
}
