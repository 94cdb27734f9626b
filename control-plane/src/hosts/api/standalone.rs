//! The handler of `/v1/standalone-server`, through which a standalone server records its host and its cell.

use super::{enrolment::validate_credentials, require_host_provisioner};
use crate::{
    context::Context,
    directory::{
        DirectoryError,
        change_set::ApplyError,
        command::standalone::{RegisterStandaloneServer, StandaloneCell},
        read,
        record::{
            fleet::RecoveryState,
            hosts::{DesiredState, HostRecord, MaintenanceState},
        },
        rules::cell,
    },
    hosts::{
        apply::standalone::{ChangedRecords, changed_records},
        rules::standalone::identity_rejection_reason,
    },
    http::{
        access::token_digest,
        error::{ApiResult, HttpError},
        extract::JsonBody,
    },
    placement::plan::headroom::declared_capacity,
};
use axum::{Json, extract::State};
use bulkhead_hosting::{
    bootstrap::CellNodeAddress,
    files::to_toml,
    protocol::{RegisterServerRequest, RegisterServerResponse, standalone_az, standalone_cell},
};
use bulkhead_model::{Blueprint, NodeId, api::control_plane::ResourceAmounts};
use bulkhead_raft_store::{StateReader, StoreError};

/// The id of a standalone server's cell node, and of its control plane node.
const NODE_ID: NodeId = NodeId(1);

pub(super) async fn register(
    State(cx): State<Context>,
    JsonBody(request): JsonBody<RegisterServerRequest>,
) -> ApiResult<RegisterServerResponse> {
    let host_provisioner = require_host_provisioner(&cx)?;
    validate_request(&request).map_err(HttpError::bad_request)?;
    let command = build_command(request, &host_provisioner.config.region);
    let name = command.name.clone();

    // A server that was removed or has the wrong address cannot reach a leader, so check the local replica first.
    let all_hosts = read::hosts::hosts(&cx.directory.local_view())?;
    if read::hosts::is_revoked(&cx.directory.local_view(), &command.host.token_digest)? {
        let desired_state = Some(host_provisioner.desired_state_of_removed_host());
        return Ok(Json(RegisterServerResponse { node: None, desired_state }));
    }
    if let Some(reason) = identity_rejection_reason(&all_hosts, &name, &command.host) {
        return Err(HttpError::conflict(reason));
    }

    wait_for_directory(&cx, &command).await?;
    let is_node_running = command.cell.is_some();
    let records = changed_records(&cx.directory.linearizable_view().await?, &command, cx.env.clock.wall_time());
    match records {
        Ok(records) if records == ChangedRecords::default() => {}
        Ok(_) => drop(cx.directory.propose(command).await?),
        Err(ApplyError::Rejected(rejection)) => return Err(rejection.into()),
        Err(ApplyError::Store(error)) => return Err(error.into()),
    }
    if is_node_running {
        contact_cell(&cx).await?;
    }
    cx.controller_wakeup.notify_waiters();

    // As for any host, a directory that may be outdated must not provide the desired state.
    let is_verified = cx.directory_verification.routing_blocker(&cx.directory)?.is_none();
    let view = cx.directory.linearizable_view().await?;
    let host = read::hosts::host(&view, &name)?.ok_or_else(|| HttpError::unavailable("the server was just removed"))?;
    let desired_state = is_verified.then(|| host_provisioner.build_desired_state(&view, &name, &host)).transpose()?;
    let placed_node = host.nodes.into_iter().find(|placed_node| placed_node.desired != DesiredState::Remove);
    Ok(Json(RegisterServerResponse { node: placed_node.map(|placed_node| placed_node.node_ref), desired_state }))
}

fn validate_request(request: &RegisterServerRequest) -> Result<(), String> {
    validate_credentials(&request.name, &request.host_token, &request.public_key, &request.hardware)?;
    if request.address.is_unspecified() || request.address.is_multicast() {
        return Err(format!("{} is not the address of a machine; correct --fleet-address", request.address));
    }

    match &request.node {
        Some(node) if node.node != NODE_ID || node.az != standalone_az() => {
            Err(format!("the node of a standalone server must be node {NODE_ID} in the AZ {}", standalone_az()))
        }
        Some(_) if request.capacity_bytes == 0 => Err("capacity_bytes must not be 0".into()),
        Some(_) | None => Ok(()),
    }
}

fn build_command(request: RegisterServerRequest, region: &str) -> RegisterStandaloneServer {
    let RegisterServerRequest { name, address, host_token, public_key, build, hardware, node, capacity_bytes, is_new } =
        request;
    let host = HostRecord {
        az: standalone_az(),
        address,
        token_digest: token_digest(host_token.0.as_bytes()),
        public_key,
        machine: hardware,
        control_plane_node_id: Some(NODE_ID),
        runs_router: true,
        build,
        maintenance_state: MaintenanceState::None,
        nodes: Vec::new(),
        version: 1,
    };

    let blueprint = Blueprint::standalone();
    let capacity = declared_capacity(&blueprint.capacity);
    let cell = node.map(|node| StandaloneCell {
        node,
        blueprint: blueprint.name.clone(),
        blueprint_hash: blueprint.hash(),
        blueprint_text: to_toml(&blueprint),
        region: region.into(),
        capacity: ResourceAmounts { bytes: capacity_bytes.min(capacity.bytes), ..capacity },
    });
    RegisterStandaloneServer { name, host: Box::new(host), cell, is_new }
}

/// Returns whether the directory has its fleet id and, if it is being recovered, has its snapshot and the cell.
fn can_register(view: &dyn StateReader) -> Result<bool, StoreError> {
    let is_initialised =
        read::fleet(view)?.is_some_and(|fleet| !matches!(fleet.recovery, RecoveryState::Importing { .. }));
    let has_cell = read::cell(view, &standalone_cell())?.is_some_and(|record| !record.is_placeholder());
    Ok(is_initialised && (has_cell || !read::is_on_hold(view)?))
}

/// Waits until the directory can take the registration. A recovery from the cells knows no host yet, so it is given the
/// address of the server's node.
async fn wait_for_directory(cx: &Context, command: &RegisterStandaloneServer) -> Result<(), HttpError> {
    let verification = &cx.directory_verification;
    let is_ready = || Ok::<_, DirectoryError>(can_register(&cx.directory.local_view())?);
    if !is_ready()?
        && !command.is_new
        && let Some(reported) = &command.cell
    {
        let address = CellNodeAddress { cell: standalone_cell(), admin: reported.node.admin };
        verification.add_operator_supplied_node(address);
        verification.request_comparison();
    }

    if verification.wait_until(&cx.env.clock, is_ready).await? {
        return Ok(());
    }
    let reasons = verification.wait_reasons().join("; ");
    Err(HttpError::unavailable(format!("the directory is still being created or recovered. {reasons}")))
}

/// Observes the cell and compares it with the directory. This node's first attempts used the ports of the last start.
async fn contact_cell(cx: &Context) -> Result<(), DirectoryError> {
    let id = standalone_cell();
    let verification = &cx.directory_verification;
    let record = read::cell(&cx.directory.linearizable_view().await?, &id)?;
    let Some(record) = record.filter(|record| cell::should_run(&record.state)) else { return Ok(()) };

    verification.request_comparison();
    cx.cell_monitor.observe(&cx.cell_admin, &id, &record).await;
    let is_compared = || {
        let is_on_hold = read::is_on_hold(&cx.directory.local_view())?;
        Ok(is_on_hold || verification.has_finished_comparison() && !verification.is_awaiting_comparison(&id))
    };
    verification.wait_until(&cx.env.clock, is_compared).await.map(drop)
}
