//! `/v1/status`: the control plane as this node sees it.

use crate::{
    context::Context,
    directory::{DirectoryError, read, rules::cell},
    http::error::Failure,
};
use axum::{Json, extract::State};
use bulkhead_model::api::control_plane::{Process, Status};
use bulkhead_service::build;

pub async fn show(State(api): State<Context>) -> Result<Json<Status>, Failure> {
    let view = api.directory.local_view();
    let meta = read::meta(&view).map_err(DirectoryError::from)?;
    let replica = api.directory.replica();
    let group = replica.status();
    // A node without data or without a majority would count 0, or too few.
    let unknown = if group.wiped {
        Some(format!("node {} has lost its data: `bulkhead control-plane replace-node {}`", api.node, api.node))
    } else if group.members.is_empty() {
        Some("this node has no directory yet".to_owned())
    } else {
        replica.waits_for_majority().map(|waits| format!("this node waits for {waits}"))
    };
    let known = |count: u64| unknown.is_none().then_some(count);
    let cells = read::cells(&view).map_err(DirectoryError::from)?;
    let running = cells.iter().filter(|(_, cell)| cell::runs(&cell.state) && !cell::is_being_stamped(&cell.state));
    let nodes = running.flat_map(|(id, cell)| cell.nodes.iter().map(|node| (id.clone(), node.node)));
    let nodes = nodes.map(|(cell, node)| Process::Node { cell, node });
    let control_plane = group.members.iter().map(|member| Process::ControlPlane { node: member.node });
    Ok(Json(Status {
        build: build::own().into(),
        node: api.node,
        leader: group.leader,
        nodes: group.members.iter().map(|member| member.node).collect(),
        accounts: known(meta.accounts),
        buckets: known(meta.buckets),
        cells: known(meta.cells),
        routing_version: known(meta.routing_version),
        uncertified: api.certifier.waives_any(),
        unknown,
        tls: api.expiries.status(&nodes.chain(control_plane).collect()),
        restore_days: api.restore_days,
    }))
}
