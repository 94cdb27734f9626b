//! The handlers that revoke a host, or a machine that Terraform created.

use super::{require_host_provisioner, show, supervisors::require_supervisors};
use crate::{
    cells::{plan::fetch_chunk_reports, rules::disks::can_stop_az},
    context::Context,
    directory::{
        command::{enrolled_keys::EnrolledKeyCommand, hosts::HostCommand},
        read,
        record::Cell,
        rules::cell::has_address,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{self, QueryParams},
    },
    provision::{restart_safety::is_in_service, rollout_provisioner::RolloutProvisioner as _},
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::endpoints::hosts::RevocationProgress;
use bulkhead_hosting::{
    protocol::{Host, NodeRef, ports},
    readiness::is_ready,
};
use bulkhead_model::{Az, CellId, HostName};
use futures::future::join_all;
use http::StatusCode;
use serde::Deserialize;
use std::net::{IpAddr, SocketAddr};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RevokeQuery {
    #[serde(default)]
    force: bool,
}

pub(super) async fn revoke(
    State(cx): State<Context>,
    Path(raw_name): Path<String>,
    QueryParams(RevokeQuery { force }): QueryParams<RevokeQuery>,
) -> ApiResult<Host> {
    let name = extract::parse_id(&raw_name)?;
    require_host_provisioner(&cx)?;
    if !force {
        check_cells_can_do_without(&cx, &name).await?;
    }

    // A follower that lags behind may know other voters.
    drop(cx.directory.linearizable_view().await?);
    let voters = cx.directory.raft_replica().status().members;

    // Query the nodes directly, because the last report of a host that has just failed still counts as current.
    let client = cx.cell_admin.s3_client();
    let mut checks = Vec::new();
    for voter in &voters {
        checks.push(is_ready(&client, SocketAddr::new(voter.peer_address.ip(), ports::CONTROL_PLANE_API)));
    }
    let results = voters.iter().zip(join_all(checks).await);
    let ready_voters = results.filter_map(|(voter, is_ready)| is_ready.then_some(voter.node)).collect();

    cx.propose_and_wake(HostCommand::RevokeHost { name, ready_voters, voter_count: voters.len() }).await?;
    show(State(cx), Path(raw_name)).await
}

/// Fails unless each cell with a node on the host can do without the host's AZ.
async fn check_cells_can_do_without(cx: &Context, name: &HostName) -> Result<(), HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let Some(host) = read::hosts::host(&view, name)? else { return Ok(()) };
    if read::hosts::is_revoked(&view, &host.token_digest)? {
        return Ok(());
    }
    drop(view);

    for NodeRef { cell: id, node: own_node, .. } in host.nodes_desired_to_run() {
        let cell = cx.directory.local_cell(id)?.filter(is_in_service);
        let Some(cell) = cell.filter(|cell| cell.nodes.iter().any(|node| node.node == own_node.node)) else { continue };
        check_cell_can_do_without(cx, id, &cell, &host.az, &format!("host {name}")).await?;
    }
    Ok(())
}

async fn check_cell_can_do_without(
    cx: &Context,
    id: &CellId,
    cell: &Cell,
    az: &Az,
    machine: &str,
) -> Result<(), HttpError> {
    let reports = fetch_chunk_reports(&cx.cell_admin, id, &cell.nodes).await;
    let has_other_azs = cell.nodes.iter().any(|node| node.az != *az);
    if !has_other_azs || !reports.is_ok_and(|reports| can_stop_az(None, az, &reports)) {
        return Err(HttpError::conflict(format!(
            "cell {id} could lose its majority or its last copy of some data without {machine}, because a node in \
             another AZ is down or is still being repaired; see `bulkhead health`. If it is lost anyway, add --force"
        )));
    }
    Ok(())
}

fn parse_address(text: &str) -> Result<IpAddr, HttpError> {
    text.parse().map_err(|_| HttpError::bad_request(format!("{text:?} is not an IP address")))
}

pub(super) async fn revoke_machine(
    State(cx): State<Context>,
    Path(raw_address): Path<String>,
    QueryParams(RevokeQuery { force }): QueryParams<RevokeQuery>,
) -> Result<StatusCode, HttpError> {
    let address = parse_address(&raw_address)?;
    require_supervisors(&cx)?;

    let cells = read::cells(&cx.directory.linearizable_view().await?)?;
    for (id, cell) in cells.iter().filter(|(_, cell)| !force && is_in_service(cell)) {
        if let Some(node) = cell.nodes.iter().find(|node| has_address(node, address)) {
            check_cell_can_do_without(&cx, id, cell, &node.az, &format!("node {id}-{}", node.node)).await?;
        }
    }

    cx.directory.propose(EnrolledKeyCommand::RevokeMachine { address }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn machine_progress(
    State(cx): State<Context>,
    Path(raw_address): Path<String>,
) -> ApiResult<RevocationProgress> {
    let supervisors = require_supervisors(&cx)?;
    drop(cx.directory.linearizable_view().await?);

    let mut progress = RevocationProgress { pending: Vec::new(), unreachable: Vec::new() };
    if !supervisors.has_waited_for_first_reports() {
        progress.pending.push("the routers, which have not reported yet".into());
    }
    for (name, is_reporting) in supervisors.lacking_revocations(parse_address(&raw_address)?)? {
        if is_reporting { progress.pending.push(name) } else { progress.unreachable.push(name) }
    }
    Ok(Json(progress))
}
