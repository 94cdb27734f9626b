//! The status and the jobs of this node of the control plane, and the replacement of a node.

use super::endpoints;
use crate::{
    context::Context,
    directory::{read, rules::cell},
    http::{
        error::{Failure, Reply},
        extract,
        routes::Routes,
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::Status;
use bulkhead_model::{
    NodeId,
    api::{
        cell::{Member, NodeJobs},
        control_plane::Process,
    },
};
use bulkhead_service::build;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::REPLACE_NODE, replace_node).add(endpoints::STATUS, show).add(endpoints::JOBS, jobs)
}

pub async fn show(State(cx): State<Context>) -> Reply<Status> {
    let view = cx.directory.local_view();
    let meta = read::meta(&view)?;
    let replica = cx.directory.replica();
    let group = replica.status();
    // A node without data or without a majority would count 0, or too few.
    let unknown = if group.wiped {
        Some(format!("node {} has lost its data; run `bulkhead control-plane replace-node {}`", cx.node, cx.node))
    } else if group.members.is_empty() {
        Some("this node has no directory yet".to_owned())
    } else {
        replica.waits_for_majority().map(|waits| format!("this node is waiting for {waits}"))
    };
    let known = |count: u64| unknown.is_none().then_some(count);
    let cells = read::cells(&view)?;
    let running = cells.iter().filter(|(_, cell)| cell::runs(&cell.state) && !cell::is_being_stamped(&cell.state));
    let nodes = running.flat_map(|(id, cell)| cell.nodes.iter().map(|node| (id.clone(), node.node)));
    let nodes = nodes.map(|(cell, node)| Process::Node { cell, node });
    let control_plane = group.members.iter().map(|member| Process::ControlPlane { node: member.node });
    Ok(Json(Status {
        build: build::own().into(),
        node: cx.node,
        leader: group.leader,
        nodes: group.members.iter().map(|member| member.node).collect(),
        accounts: known(meta.accounts),
        buckets: known(meta.buckets),
        cells: known(meta.cells),
        routing_version: known(meta.routing_version),
        uncertified: cx.certifier.waives_any(),
        unknown,
        tls: cx.expiries.status(&nodes.chain(control_plane).collect()),
        restore_days: cx.restore_days,
    }))
}

/// Gives the place of a node that has lost its data to another. May be repeated until it succeeds.
pub async fn replace_node(
    State(cx): State<Context>,
    Path(old): Path<u64>,
    extract::Body(new): extract::Body<Member>,
) -> Reply<Status> {
    let replica = cx.directory.replica();
    let old = NodeId(old);
    if !replica.is_leader() {
        return Err(Failure::unavailable(
            "this node is not the control plane's leader; send the request to another node",
        ));
    }
    if old == cx.node {
        return Err(Failure::conflict(format!("node {old} is the control plane's leader, so it is not lost")));
    }
    let refused = |error: bulkhead_replica::MembershipError| Failure::unavailable(error);
    let voters: Vec<NodeId> = replica.status().members.iter().map(|member| member.node).collect();
    let stay: Vec<NodeId> = voters.iter().copied().filter(|node| *node != old && *node != new.node).collect();
    // An interrupted attempt has removed the old node, which leaves an even number of voters.
    let is_retry = voters.contains(&new.node)
        || voters.len().is_multiple_of(2)
        || replica.status().learners.iter().any(|learner| learner.node == new.node);
    if voters.contains(&old) {
        // First without the old node: the new one may have its address.
        replica.set_voters(&stay).await.map_err(refused)?;
    } else if !is_retry {
        return Err(Failure::not_found(format!("the control plane has no node {old}")));
    }
    replica.add_learner(&new).await.map_err(refused)?;
    replica.set_voters(&[stay, vec![new.node]].concat()).await.map_err(refused)?;
    show(State(cx)).await
}

async fn jobs(State(cx): State<Context>) -> Json<NodeJobs> {
    Json(NodeJobs { node: cx.node, now: cx.env.clock.wall(), jobs: cx.jobs.list(), queues: None })
}
