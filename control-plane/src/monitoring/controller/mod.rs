//! Asks every process of the fleet how it is, every few seconds, and remembers since when each problem lasts. In memory only: each node of the control plane does
//! this for itself.

pub mod probes;

use super::{
    plan::{lasting, look},
    rules,
};
use crate::{context::Context, limits::HEALTH_INTERVAL};
use bulkhead_model::api::health::{Health, Kind, Severity};

/// Asks until the process stops.
pub async fn run(api: Context) {
    let stopping = api.env.tasks.stopping();
    let ask = async {
        loop {
            match look(&api).await {
                Ok(health) => tell(&health),
                Err(error) => {
                    tracing::warn!(%error, "the health of the fleet cannot be determined");
                    // The metrics must not keep the last good result.
                    let (at, found) = (api.env.clock.wall(), rules::unknown("control plane", error.to_string()));
                    tell(&Health {
                        at,
                        asked: String::new(),
                        problems: lasting(vec![found], None, at),
                        backups: String::new(),
                    });
                }
            }
            api.env.clock.pause(HEALTH_INTERVAL).await;
        }
    };
    stopping.run_until_cancelled(ask).await;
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
