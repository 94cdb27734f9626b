//! Checks the health of every process every few seconds, and tracks when each problem started. Each control plane node
//! keeps its own results in memory.

pub mod probes;
mod rotation;
#[cfg(test)]
mod tests;

use super::{
    plan::{cells, check_health, with_start_times},
    rules,
};
use crate::{
    context::{Context, workers::Workers},
    directory::DirectoryError,
    limits::{HEALTH_INTERVAL, POLL_PAUSE, RECONCILE_INTERVAL, STAGGER_DELAY_MAX, USAGE_INTERVAL},
};
use bulkhead_api::health::{Health, ProblemKind, Severity};
use bulkhead_model::CellId;
use bulkhead_service::jobs::Job;
use std::time::Duration;

/// Checks the health of the fleet. Runs on every node.
pub struct HealthCheckJob(pub Context);

impl Job for HealthCheckJob {
    const NAME: &'static str = "health";
    const RETRY_MAX: Duration = HEALTH_INTERVAL;
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let health = check_health(&self.0).await.inspect_err(|error| {
            // Publish the failure as a problem, so that the metrics do not keep showing the last good result.
            let now = self.0.env.clock.wall();
            let problem = rules::health_unknown("control plane", error.to_string());
            publish_metrics(&Health {
                at: now,
                checked: String::new(),
                problems: with_start_times(vec![problem], None, now),
                backups: String::new(),
            });
        })?;

        publish_metrics(&health);
        Ok(HEALTH_INTERVAL)
    }
}

/// Observes each cell independently of the others. Runs on every node, because each of them places accounts.
pub struct CellObserverJob {
    cx: Context,
    observers: Workers<CellId>,
}

impl CellObserverJob {
    pub fn new(cx: Context) -> Self {
        Self { cx, observers: Workers::default() }
    }
}

impl Job for CellObserverJob {
    const NAME: &'static str = "usage of cells";
    /// No backoff after a failure, because a pause would suspend all observers.
    const RETRY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self { cx, observers } = self;
        let start_result = cx.directory.local_cells().map(|all_cells| {
            cx.watch.retain(|id| all_cells.get(id).is_some_and(cells::is_observed));
            for (position, (id, _)) in
                all_cells.iter().enumerate().filter(|(_, (_, record))| cells::is_observed(record))
            {
                let delay = stagger_delay(position, all_cells.len(), USAGE_INTERVAL);
                observers.start(id.clone(), |id| keep_observing(cx.clone(), id, delay));
            }
        });

        observers.run(&cx.env.clock, &cx.wake, RECONCILE_INTERVAL).await?;
        start_result.map(|()| Duration::ZERO).map_err(|error| error.to_string())
    }
}

async fn keep_observing(cx: Context, id: CellId, delay: Duration) -> Result<(), DirectoryError> {
    cx.env.clock.pause(delay).await;
    for round in 0.. {
        let Some(record) = cx.directory.local_cells()?.get(&id).cloned().filter(cells::is_observed) else { break };
        let next_round_at = cx.env.clock.now() + USAGE_INTERVAL;
        cells::observe(&cx, &id, &record, round).await;
        cx.env.clock.pause(next_round_at.saturating_duration_since(cx.env.clock.now()).max(POLL_PAUSE)).await;
    }
    Ok(())
}

/// Returns the delay before a cell's first round. The delays spread the cells of a large fleet evenly over the
/// interval.
fn stagger_delay(position: usize, cell_count: usize, interval: Duration) -> Duration {
    interval.div_f64(cell_count.max(1) as f64).min(STAGGER_DELAY_MAX).mul_f64(position as f64)
}

/// Publishes the number of problems of each kind and severity as metrics.
fn publish_metrics(health: &Health) {
    for (kind, name) in ProblemKind::ALL {
        for severity in [Severity::Warning, Severity::Outage] {
            let count =
                health.problems.iter().filter(|problem| (problem.kind, problem.severity) == (kind, severity)).count();
            let labels = [("kind", name), ("severity", severity.name())];
            metrics::gauge!("bulkhead_health_problems", &labels).set(count as f64);
        }
    }
}
