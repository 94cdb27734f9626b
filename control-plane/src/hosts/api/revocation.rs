//! The handler that revokes a host.

use super::{propose, require_format_13, require_host_provisioner, show};
use crate::{
    context::Context,
    directory::command::hosts::HostCommand,
    http::{error::ApiResult, extract},
};
use axum::extract::{Path, State};
use bulkhead_hosting::{
    protocol::{Host, ports},
    readiness::is_ready,
};
use futures::future::join_all;
use std::net::SocketAddr;

pub(super) async fn revoke(State(cx): State<Context>, Path(raw_name): Path<String>) -> ApiResult<Host> {
    let name = extract::parse_id(&raw_name)?;
    require_host_provisioner(&cx)?;
    require_format_13(&cx, "revoking a host")?;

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
