//! Checks the health of every process every few seconds, and tracks when each problem started. Each control plane node keeps its own results in
//! memory.

pub mod probes;
mod rotation;

use super::{
    plan::{lasting, look},
    rules,
};
use crate::{
    context::Context,
    directory::DirectoryError,
    limits::{HEALTH_INTERVAL, USAGE_INTERVAL},
};
use bulkhead_model::api::health::{Health, Kind, Severity};
use bulkhead_replica::StoreError;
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
            let (at, found) = (self.0.env.clock.wall(), rules::unknown("control plane", error.to_string()));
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

/// Observes the usage of every cell. Runs on every node, because each of them places accounts.
pub struct ObserveCells(pub Context);

impl Job for ObserveCells {
    const NAME: &'static str = "usage of cells";
    type Error = StoreError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        self.0.watch.observe(&self.0.directory, &self.0.cells).await.map(|()| USAGE_INTERVAL)
    }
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
