//! API handlers for the status and the jobs of this control plane node, and for the replacement of a control plane
//! node.

use crate::{
    context::Context,
    directory::{read, rules::cell},
    http::{
        error::{ApiResult, HttpError},
        extract,
        routes::Routes,
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::{ControlPlaneStatus, endpoints::membership as endpoints};
use bulkhead_model::{
    NodeId,
    api::{
        cell::{Member, NodeJobs},
        control_plane::FleetProcess,
    },
};
use bulkhead_service::build;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::REPLACE_NODE, replace_node).add(endpoints::STATUS, get_status).add(endpoints::JOBS, list_jobs)
}

pub async fn get_status(State(cx): State<Context>) -> ApiResult<ControlPlaneStatus> {
    let view = cx.directory.local_view();
    let meta = read::meta(&view)?;
    let replica = cx.directory.raft_replica();
    let raft_status = replica.status();

    // Omit the counts of accounts, buckets and cells if this node has no data or cannot reach a majority, because they
    // could be zero or too low.
    let unavailable_reason = if raft_status.must_be_replaced && cx.provisioner.host_provisioner().is_some() {
        Some(format!(
            "node {} has lost its data; run `bulkhead host remove-role HOST control-plane` and then `add-role` for its \
             host, or `bulkhead host replace HOST`",
            cx.node_id
        ))
    } else if raft_status.must_be_replaced {
        Some(format!("node {} has lost its data; run `bulkhead control-plane replace-node {}`", cx.node_id, cx.node_id))
    } else if raft_status.members.is_empty() {
        Some("this node has no directory yet".to_owned())
    } else {
        replica.describe_quorum_wait().map(|condition| format!("this node is waiting for {condition}"))
    };

    let if_known = |count: u64| unavailable_reason.is_none().then_some(count);
    let cells = read::cells(&view)?;
    let running_cells =
        cells.iter().filter(|(_, cell)| cell::should_run(&cell.state) && !cell::is_being_stamped(&cell.state));
    let nodes = running_cells.flat_map(|(id, cell)| cell.nodes.iter().map(|node| (id.clone(), node.node)));
    let nodes = nodes.map(|(cell, node)| FleetProcess::Node { cell, node });
    let control_plane_nodes = raft_status.members.iter().map(|member| FleetProcess::ControlPlane { node: member.node });

    Ok(Json(ControlPlaneStatus {
        build: build::current_build().into(),
        node: cx.node_id,
        leader: raft_status.leader,
        nodes: raft_status.members.iter().map(|member| member.node).collect(),
        accounts: if_known(meta.account_count),
        buckets: if_known(meta.bucket_count),
        cells: if_known(meta.cell_count),
        routing_version: if_known(meta.routing_version),
        certification_waived: cx.certificate_verifier.has_waivers(),
        unavailable_reason,
        tls: cx.process_reports.tls_status(&nodes.chain(control_plane_nodes).collect()),
        undelete_days: cx.undelete_window_days,
    }))
}

/// Replaces a node that has lost its data with another node. Safe to retry until it succeeds.
pub async fn replace_node(
    State(cx): State<Context>,
    Path(old_node): Path<u64>,
    extract::JsonBody(new_member): extract::JsonBody<Member>,
) -> ApiResult<ControlPlaneStatus> {
    let replica = cx.directory.raft_replica();
    let old_node = NodeId(old_node);
    if !replica.is_leader() {
        return Err(HttpError::unavailable(
            "this node is not the control plane's leader; send the request to another node",
        ));
    }

    if old_node == cx.node_id {
        return Err(HttpError::conflict(format!("node {old_node} is the control plane's leader, so it is not lost")));
    }

    let to_http_error = |error: bulkhead_raft_store::MembershipError| HttpError::unavailable(error);
    let voters: Vec<NodeId> = replica.status().members.iter().map(|member| member.node).collect();
    let remaining_voters: Vec<NodeId> =
        voters.iter().copied().filter(|node| *node != old_node && *node != new_member.node).collect();

    // Detect a retry. An interrupted attempt may already have added the new node, or removed the old one, which leaves
    // an even number of voters.
    let is_retry = voters.contains(&new_member.node)
        || voters.len().is_multiple_of(2)
        || replica.status().learners.iter().any(|learner| learner.node == new_member.node);

    if voters.contains(&old_node) {
        // Remove the old node first, because the new one may have the same address.
        replica.set_members(&remaining_voters).await.map_err(to_http_error)?;
    } else if !is_retry {
        return Err(HttpError::not_found(format!("the control plane has no node {old_node}")));
    }

    replica.add_learner(&new_member).await.map_err(to_http_error)?;
    replica.set_members(&[remaining_voters, vec![new_member.node]].concat()).await.map_err(to_http_error)?;
    get_status(State(cx)).await
}

async fn list_jobs(State(cx): State<Context>) -> Json<NodeJobs> {
    Json(NodeJobs { node: cx.node_id, now: cx.env.clock.wall_time(), jobs: cx.job_runner.list(), queues: None })
}
