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
    context::{Context, task_pool::RunningTasks},
    directory::DirectoryError,
    limits::{CELL_OBSERVATION_INTERVAL, HEALTH_CHECK_INTERVAL, POLL_INTERVAL, RECONCILE_INTERVAL, STAGGER_DELAY_MAX},
};
use bulkhead_api::health::{HealthReport, ProblemKind, Severity};
use bulkhead_model::CellId;
use bulkhead_service::jobs::Job;
use std::time::Duration;

/// Checks the health of the fleet. Runs on every node.
pub struct HealthCheckJob(pub Context);

impl Job for HealthCheckJob {
    const NAME: &'static str = "health";
    const RETRY_DELAY_MAX: Duration = HEALTH_CHECK_INTERVAL;
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let health = check_health(&self.0).await.inspect_err(|error| {
            // Publish the failure as a problem, so that the metrics do not keep showing the last good result.
            let now = self.0.env.clock.wall_time();
            let problem = rules::health_unknown_problem("control plane", error.to_string());
            publish_metrics(&HealthReport {
                at: now,
                checked_summary: String::new(),
                problems: with_start_times(vec![problem], None, now),
                backup_summary: String::new(),
                forecasts: Vec::new(),
                notices: Vec::new(),
            });
        })?;

        publish_metrics(&health);
        Ok(HEALTH_CHECK_INTERVAL)
    }
}

/// Polls the status of each cell, independently of the other cells. Runs on every control plane node, because any node
/// can assign a new account to a cell and needs the cells' usage to do so.
pub struct CellObserverJob {
    cx: Context,
    polling_tasks: RunningTasks<CellId>,
}

impl CellObserverJob {
    pub fn new(cx: Context) -> Self {
        Self { cx, polling_tasks: RunningTasks::default() }
    }
}

impl Job for CellObserverJob {
    const NAME: &'static str = "usage of cells";
    /// There is no backoff after a failure, because the polling tasks of all cells make progress only while `step`
    /// runs.
    const RETRY_DELAY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self { cx, polling_tasks } = self;
        let start_result = cx.directory.local_cells().map(|all_cells| {
            cx.cell_monitor.retain(|id| all_cells.get(id).is_some_and(cells::should_observe));
            for (cell_index, (id, _)) in
                all_cells.iter().enumerate().filter(|(_, (_, record))| cells::should_observe(record))
            {
                let delay = stagger_delay(cell_index, all_cells.len(), CELL_OBSERVATION_INTERVAL);
                polling_tasks.start(id.clone(), |id| observe_periodically(cx.clone(), id, delay));
            }
        });

        polling_tasks.run(&cx.env.clock, &cx.controller_wakeup, RECONCILE_INTERVAL).await?;
        start_result.map(|()| Duration::ZERO).map_err(|error| error.to_string())
    }
}

async fn observe_periodically(cx: Context, id: CellId, delay: Duration) -> Result<(), DirectoryError> {
    cx.env.clock.sleep_coarse(delay).await;
    for round in 0.. {
        let Some(record) = cx.directory.local_cells()?.get(&id).cloned().filter(cells::should_observe) else { break };
        let next_round_at = cx.env.clock.now() + CELL_OBSERVATION_INTERVAL;
        cells::observe(&cx, &id, &record, round).await;
        cx.env.clock.sleep_coarse(next_round_at.saturating_duration_since(cx.env.clock.now()).max(POLL_INTERVAL)).await;
    }
    Ok(())
}

/// Returns the delay before a cell is first observed or probed. The delays spread the cells of a large fleet evenly
/// over the interval.
fn stagger_delay(cell_index: usize, cell_count: usize, interval: Duration) -> Duration {
    interval.div_f64(cell_count.max(1) as f64).min(STAGGER_DELAY_MAX).mul_f64(cell_index as f64)
}

/// Publishes the number of problems of each kind and severity as metrics.
fn publish_metrics(health: &HealthReport) {
    for (kind, name) in ProblemKind::ALL {
        for severity in [Severity::Warning, Severity::Outage] {
            let count =
                health.problems.iter().filter(|problem| (problem.kind, problem.severity) == (kind, severity)).count();
            let labels = [("kind", name), ("severity", severity.name())];
            metrics::gauge!("bulkhead_health_problems", &labels).set(count as f64);
        }
    }
}
