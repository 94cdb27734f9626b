//! Fleet gauges that are computed at each scrape, so that the gauges of a removed cell disappear.

use super::slo;
use crate::{
    context::Context, directory::read, limits::OPERATIONS_PER_HEALTH_CHECK, monitoring::read::cells_with_objectives,
};
use bulkhead_api::OperationState;
use bulkhead_raft_store::StoreError;
use bulkhead_service::telemetry::Metrics;
use metrics::gauge;

pub fn with_fleet_gauges(metrics: Metrics, cx: Context) -> Metrics {
    metrics.with_scrape_callback(move || {
        if let Err(error) = update_gauges(&cx) {
            tracing::error!(%error, "cannot read the fleet's gauges");
        }
    })
}

fn update_gauges(cx: &Context) -> Result<(), StoreError> {
    let view = cx.directory.local_view();
    let now = cx.env.clock.wall_time();
    let cells = cells_with_objectives(&view)?;
    for (cell_slo, (id, record)) in slo::cell_slos(&view, &cells, now)?.into_iter().zip(cells) {
        let cell_label = ("cell", id.to_string());
        let is_down = cx.cell_monitor.outage(&id).is_some();
        let ready_nodes = cx
            .cell_monitor
            .recent_observation(&id)
            .filter(|_| !is_down)
            .map_or(0, |observation| observation.ready_node_count);
        let labels = [cell_label.clone()];
        gauge!("bulkhead_cell_nodes", &labels).set(record.nodes.len() as f64);
        gauge!("bulkhead_cell_nodes_ready", &labels).set(ready_nodes as f64);
        gauge!("bulkhead_cell_down", &labels).set(u8::from(is_down));
        gauge!("bulkhead_cell_standalone", &labels).set(u8::from(record.is_standalone()));

        for (outcome, budget) in [("failed", cell_slo.availability), ("slow", cell_slo.latency)] {
            let labels = [cell_label.clone(), ("outcome", outcome.to_owned())];
            gauge!("bulkhead_slo_allowed_ratio", &labels).set(budget.allowed_fraction);
            budget
                .remaining_fraction
                .into_iter()
                .for_each(|remaining| gauge!("bulkhead_slo_budget_left_ratio", &labels).set(remaining));
        }
    }

    let operations = read::recent_operations(&view, OPERATIONS_PER_HEALTH_CHECK)?;
    let failed_operations =
        operations.iter().filter(|(_, operation)| matches!(operation.state, OperationState::Failed { .. }));
    gauge!("bulkhead_control_plane_failed_operations").set(failed_operations.count() as f64);
    Ok(())
}
