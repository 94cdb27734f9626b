//! The router's admin listener: health, metrics, and the tallies of nodes that are compared.

use crate::{routing::Table, upstream::Upstreams};
use axum::{Json, extract::Path, routing::get};
use bulkhead_model::{CellId, NodeId, comparison::Tally};
use bulkhead_service::{
    health::{self, Waits},
    telemetry::Metrics,
};
use std::{collections::BTreeMap, sync::Arc};

/// `/livez`, `/readyz`, `/metrics` and `/tallies/CELL`. Ready means that there is a routing table, of any age.
pub fn routes(metrics: Metrics, waits: Waits, upstreams: Arc<Upstreams>) -> axum::Router {
    health::routes(metrics, waits).merge(tally_route(upstreams))
}

pub(crate) fn tally_route(upstreams: Arc<Upstreams>) -> axum::Router {
    let of_cell = async move |Path(cell): Path<CellId>| Json(tallies(&upstreams, &cell));
    axum::Router::new().route("/tallies/{cell}", get(of_cell))
}

fn tallies(upstreams: &Upstreams, cell: &CellId) -> BTreeMap<NodeId, Tally> {
    let cell = upstreams.cell(cell);
    cell.iter().flat_map(|cell| &cell.nodes).map(|node| (node.route.node, node.tally.lock().clone())).collect()
}

/// What the router needs before it can serve.
pub fn waits(table: Arc<Table>) -> Waits {
    Arc::new(move || {
        let empty = table.load().version == 0;
        if empty { vec!["a routing table".to_owned()] } else { Vec::new() }
    })
}
