//! The router's admin listener: health checks, metrics, and the router's request statistics for each node of a cell
//! (`/tallies/CELL`), which are used to compare the nodes with each other.

use crate::{routing::SharedRoutingTable, upstream::Upstreams};
use axum::{Json, extract::Path, routing::get};
use bulkhead_model::{CellId, NodeId, request_stats::RequestStats};
use bulkhead_service::{
    health::{self, ReadinessCheck},
    listed,
    telemetry::Metrics,
};
use std::{collections::BTreeMap, sync::Arc};

/// Returns the routes `/livez`, `/readyz`, `/metrics` and `/tallies/CELL`. The router is ready once it has a routing
/// table, however old that table is.
pub fn routes(metrics: Metrics, readiness_check: ReadinessCheck, upstreams: Arc<Upstreams>) -> axum::Router {
    health::routes(metrics, readiness_check).merge(node_stats_route(upstreams))
}

pub(crate) fn node_stats_route(upstreams: Arc<Upstreams>) -> axum::Router {
    let handler = async move |Path(cell): Path<CellId>| Json(node_stats(&upstreams, &cell));
    axum::Router::new().route(listed!("/tallies/{cell}"), get(handler))
}

fn node_stats(upstreams: &Upstreams, cell: &CellId) -> BTreeMap<NodeId, RequestStats> {
    let cell = upstreams.cell(cell);
    cell.iter()
        .flat_map(|cell| &cell.nodes)
        .map(|node| (node.route.node, node.comparison_stats.lock().clone()))
        .collect()
}

/// Returns the readiness check. It lists what the router still needs before it can serve requests.
pub fn readiness_check(table: Arc<SharedRoutingTable>) -> ReadinessCheck {
    Arc::new(move || {
        let has_no_table = table.snapshot().version == 0;
        if has_no_table { vec!["a routing table".to_owned()] } else { Vec::new() }
    })
}
