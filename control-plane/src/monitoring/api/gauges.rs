//! Gauges of the fleet that are read at each scrape, so that a removed cell has none.

use super::slo;
use crate::{
    context::Context,
    directory::{read, rules::cell},
    limits::OPERATIONS_CHECKED,
};
use bulkhead_api::OperationState;
use bulkhead_replica::StoreError;
use bulkhead_service::telemetry::Metrics;
use metrics::gauge;

pub fn with_gauges(metrics: Metrics, cx: Context) -> Metrics {
    metrics.sampling(move || {
        if let Err(error) = sample(&cx) {
            tracing::error!(%error, "cannot read the fleet's gauges");
        }
    })
}

fn sample(cx: &Context) -> Result<(), StoreError> {
    let view = cx.directory.local_view();
    let now = cx.env.clock.wall();
    let mut cells = read::cells(&view)?;
    cells.retain(|(_, record)| cell::is_routed(&record.state));
    for (probed, (id, record)) in slo::of_cells(&view, &cells, now)?.into_iter().zip(cells) {
        let name = ("cell", id.to_string());
        let is_down = cx.watch.outage(&id).is_some();
        let ready = cx.watch.of(&id).filter(|_| !is_down).map_or(0, |seen| seen.ready);
        let labels = [name.clone()];
        gauge!("bulkhead_cell_nodes", &labels).set(record.nodes.len() as f64);
        gauge!("bulkhead_cell_nodes_ready", &labels).set(ready as f64);
        gauge!("bulkhead_cell_down", &labels).set(u8::from(is_down));
        for (outcome, budget) in [("failed", probed.availability), ("slow", probed.latency)] {
            let labels = [name.clone(), ("outcome", outcome.to_owned())];
            gauge!("bulkhead_slo_allowed_ratio", &labels).set(budget.allowed);
            budget.left.into_iter().for_each(|left| gauge!("bulkhead_slo_budget_left_ratio", &labels).set(left));
        }
    }
    let operations = read::operations(&view, OPERATIONS_CHECKED)?;
    let failed = operations.iter().filter(|(_, one)| matches!(one.state, OperationState::Failed { .. }));
    gauge!("bulkhead_control_plane_failed_operations").set(failed.count() as f64);
    Ok(())
}
