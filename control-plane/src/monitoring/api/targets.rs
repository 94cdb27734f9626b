//! `/v1/targets`: the metrics endpoints of all processes, for Prometheus HTTP service discovery.

use crate::{
    context::Context,
    directory::{read, rules::cell},
    http::error::ApiResult,
};
use axum::{Json, extract::State};
use bulkhead_api::MetricsTarget;
use bulkhead_model::api::control_plane::FleetProcess;

pub async fn list(State(cx): State<Context>) -> ApiResult<Vec<MetricsTarget>> {
    let target = |address: std::net::SocketAddr, labels: &[(&str, String)]| MetricsTarget {
        targets: vec![address.to_string()],
        labels: labels.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
    };

    let role = |role: &str| ("role", role.to_owned());
    let mut targets: Vec<_> =
        cx.api_addresses.iter().map(|address| target(*address, &[role("control-plane")])).collect();
    for (process, _) in cx.process_reports.last_report_times() {
        if let FleetProcess::Router { admin_address } = process {
            targets.push(target(admin_address, &[role("router")]));
        }
    }

    for (id, record) in read::cells(&cx.directory.linearizable_view().await?)? {
        for node in record.nodes.iter().filter(|_| cell::should_run(&record.state)) {
            let labels =
                [role("cell"), ("cell", id.to_string()), ("node", node.node.to_string()), ("az", node.az.to_string())];
            targets.push(target(node.admin, &labels));
        }
    }

    for (_, worker) in read::workers::all(&cx.directory.local_view())? {
        targets.push(target(worker.admin_address, &[role("worker")]));
    }
    Ok(Json(targets))
}
