//! The handler that revokes a host.

use super::{propose, require_format_13, require_host_provisioner, show};
use crate::{
    cells::{plan::fetch_chunk_reports, rules::disks::can_stop_az},
    context::Context,
    directory::{command::hosts::HostCommand, read},
    http::{
        error::{ApiResult, HttpError},
        extract::{self, QueryParams},
    },
    provision::restart_safety::is_in_service,
};
use axum::extract::{Path, State};
use bulkhead_hosting::{
    protocol::{Host, NodeRef, ports},
    readiness::is_ready,
};
use bulkhead_model::HostName;
use futures::future::join_all;
use serde::Deserialize;
use std::net::SocketAddr;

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
    require_format_13(&cx, "revoking a host")?;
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

    propose(&cx, HostCommand::RevokeHost { name, ready_voters, voter_count: voters.len() }).await?;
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

        let reports = fetch_chunk_reports(&cx.cell_admin, id, &cell.nodes).await;
        let has_other_azs = cell.nodes.iter().any(|node| node.az != host.az);
        if !has_other_azs || !reports.is_ok_and(|reports| can_stop_az(None, &host.az, &reports)) {
            return Err(HttpError::conflict(format!(
                "cell {id} could lose its majority or its last copy of some data without host {name}, because a node \
                 in another AZ is down or is still being repaired; see `bulkhead health`. If the host is lost anyway, \
                 add --force"
            )));
        }
    }
    Ok(())
}
