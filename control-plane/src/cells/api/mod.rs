//! `/v1/cells`: the cell management API. Handlers record requests in the directory, and [`super::controller`] executes
//! them. The caller polls the resulting operation.

pub mod blueprints;
mod certification_trace;
mod disks;
mod expelled;
mod last_certification;
pub mod lifecycle_rules;
pub mod quarantine;

use super::apply::lifecycle::never_certified_rejection;
use crate::{
    cell_client::{CellError, disks::compare_disk_latencies},
    context::Context,
    directory::{
        DirectoryError,
        command::{Command, DisasterRecoveryCommand, Rejection},
        read,
        record::{self, placement::CellPurpose},
        rules::cell,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{self, JsonBody, PathId},
        routes::Routes,
    },
    limits::{CERTIFICATE_BYTES_MAX, LABEL_CHARS_MAX},
    operations::{self, api::AcceptedResponse},
    placement::plan::{
        cells::{down_reason, new_account_rejection_reason, to_api_certificate},
        headroom,
    },
};
use axum::{
    Json,
    extract::{Path, State},
    response::{IntoResponse as _, Response},
};
use bulkhead_api::{
    Cell, CellLoad, CellNodeJobs, CellState, CellStorage, ClosedBy, ReplaceStep, StampCell,
    endpoints::cells::{self as endpoints, ProvisionerInfo},
};
use bulkhead_model::{CellId, NodeId, text};
use bulkhead_raft_store::StoreError;
use bytes::Bytes;
use http::{StatusCode, header};

pub fn routes(routes: Routes) -> Routes {
    disks::routes(routes)
        .add(endpoints::STAMP, stamp)
        .add(endpoints::LIST, list)
        .add(endpoints::SHOW, show)
        .add(endpoints::RESUME, resume)
        .add(endpoints::TEAR_DOWN, tear_down)
        .add(endpoints::CLOSE, close)
        .add(endpoints::OPEN, open)
        .add(endpoints::RETIRE, retire)
        .add(endpoints::CERTIFICATE, certificate)
        .add(endpoints::CERTIFICATION_TRACE, certification_trace::show)
        .add(endpoints::LAST_CERTIFICATION, last_certification::show)
        .add(endpoints::SET_CERTIFICATE, put_certificate)
        .add(endpoints::REPLACE_NODE, replace_node)
        .add(endpoints::STORAGE, show_storage)
        .add(endpoints::LOAD, show_load)
        .add(endpoints::JOBS, list_jobs)
        .add(endpoints::LIFECYCLE_RULE_RESULTS, lifecycle_rules::show)
        .add(endpoints::QUARANTINE, quarantine::list)
        .add(endpoints::LIFT_QUARANTINE, quarantine::lift)
        .add(endpoints::REPLACE_LOST_NODE, replace_lost_node)
        .add(endpoints::BLUEPRINT, blueprints::show)
        .add(endpoints::PROVISIONER, show_provisioner)
}

async fn show_provisioner(State(cx): State<Context>) -> ApiResult<ProvisionerInfo> {
    let cells = read::cells(&cx.directory.local_view())?;
    let default_blueprint =
        headroom::blueprint_to_stamp(&cx.provisioner, &cx.headroom_config, &cells).map(str::to_owned);
    Ok(Json(ProvisionerInfo { has_hosts: cx.provisioner.host_provisioner().is_some(), default_blueprint }))
}

pub async fn stamp(
    State(cx): State<Context>,
    JsonBody(request): JsonBody<StampCell>,
) -> Result<AcceptedResponse, HttpError> {
    cell::check_name(&request.name).map_err(HttpError::bad_request)?;
    cx.require_directory_not_on_hold().await?;
    let region = resolve_region(&cx, &request.name, request.region).await?;
    if region.is_empty() || region.len() > LABEL_CHARS_MAX || !region.bytes().all(|b| b.is_ascii_graphic()) {
        let message =
            format!("a region name must have 1 to {LABEL_CHARS_MAX} visible ASCII characters, such as eu-west");
        return Err(HttpError::bad_request(message));
    }

    let resolved =
        blueprints::resolve(&cx, &request.name, &request.blueprint, request.blueprint_text.as_deref()).await?;
    blueprints::check_room(&cx, &request.name, &resolved.blueprint, None).await?;
    let blueprint = resolved.store(&cx).await?;

    let command = Command::RequestCell {
        cell: request.name,
        blueprint_hash: blueprint.hash(),
        capacity: headroom::declared_capacity(&blueprint.capacity),
        blueprint: request.blueprint,
        region,
    };

    let outcome = cx.directory.propose(command).await?;
    operations::api::accepted_response(&cx, outcome).await
}

/// Returns the region for a cell. An existing cell keeps its region.
async fn resolve_region(cx: &Context, cell: &CellId, requested: Option<String>) -> Result<String, HttpError> {
    let existing = read::cell(&cx.directory.linearizable_view().await?, cell)?.map(|existing| existing.region);
    // A cell that was created under version 1 of the directory's format has no region.
    let existing = existing.filter(|region| !region.is_empty());
    match (existing, requested) {
        (Some(existing), Some(requested)) if existing != requested => Err(HttpError::conflict(format!(
            "cell {cell} is in {existing} and cannot move to {requested}; choose another name, or specify region \
             {existing}"
        ))),
        (Some(existing), _) => Ok(existing),
        (None, Some(requested)) => Ok(requested),
        (None, None) => Ok(cx.provisioner.default_region().to_owned()),
    }
}

/// Retries stamping a failed cell.
pub async fn resume(State(cx): State<Context>, PathId(cell): PathId<CellId>) -> Result<AcceptedResponse, HttpError> {
    let outcome = cx.directory.propose(Command::ResumeCell { cell }).await?;
    operations::api::accepted_response(&cx, outcome).await
}

/// Removes a cell that never had an account. Its name may be used again.
pub async fn tear_down(State(cx): State<Context>, PathId(cell): PathId<CellId>) -> Result<AcceptedResponse, HttpError> {
    start_cell_removal(&cx, cell, true).await
}

/// Removes a drained cell. Its name cannot be reused.
pub async fn retire(State(cx): State<Context>, PathId(cell): PathId<CellId>) -> Result<AcceptedResponse, HttpError> {
    start_cell_removal(&cx, cell, false).await
}

async fn start_cell_removal(cx: &Context, cell: CellId, delete_record: bool) -> Result<AcceptedResponse, HttpError> {
    cx.require_directory_not_on_hold().await?;
    expelled::check_all_writes_saved(cx, &cell).await?;
    let outcome = cx.directory.propose(Command::DismantleCell { cell, delete_record }).await?;
    operations::api::accepted_response(cx, outcome).await
}

pub async fn close(State(cx): State<Context>, PathId(cell): PathId<CellId>) -> ApiResult<Cell> {
    transition_cell(cx, cell, CellState::Closed { by: ClosedBy::Operator }, "closed by an operator").await
}

/// Opens a cell to new accounts. A cell that is full or has no valid certificate closes again immediately.
pub async fn open(State(cx): State<Context>, PathId(cell): PathId<CellId>) -> ApiResult<Cell> {
    transition_cell(cx, cell, CellState::Active, "opened by an operator").await
}

pub async fn transition_cell(cx: Context, id: CellId, to: CellState, note: &str) -> ApiResult<Cell> {
    let record = read_cell_record(&cx, &id).await?;
    let command = Command::AdvanceCellState {
        cell: id.clone(),
        expected_state_entered_at: record.state_entered_at,
        to,
        progress_message: note.into(),
    };
    cx.propose_and_wake(command).await?;
    show(State(cx), PathId(id)).await
}

/// Returns the signed certificate document, byte for byte.
pub async fn certificate(State(cx): State<Context>, PathId(id): PathId<CellId>) -> Result<Response, HttpError> {
    if read_cell_record(&cx, &id).await?.is_standalone() {
        return Err(never_certified_rejection(&id).into());
    }

    let certificate = read::certificate(&cx.directory.linearizable_view().await?, &id)?;
    let certificate = certificate.ok_or_else(|| {
        HttpError::not_found(format!(
            "cell {id} has no certificate; one is issued during stamping, or you can add one with `bulkhead cell \
             certify {id} --certificate FILE`"
        ))
    })?;

    Ok(([(header::CONTENT_TYPE, "application/json")], certificate.document).into_response())
}

/// Verifies and stores a new certificate for a cell that has already been stamped.
pub async fn put_certificate(
    State(cx): State<Context>,
    PathId(id): PathId<CellId>,
    document: Bytes,
) -> ApiResult<Cell> {
    if document.len() > CERTIFICATE_BYTES_MAX {
        return Err(HttpError::bad_request(format!(
            "the certificate is too large: {}, but the limit is {}",
            text::format_bytes(document.len() as u64),
            text::format_bytes(CERTIFICATE_BYTES_MAX as u64)
        )));
    }

    let record = read_cell_record(&cx, &id).await?;
    if record.is_standalone() {
        return Err(never_certified_rejection(&id).into());
    }
    if cell::is_being_stamped(&record.state) {
        let state = cell::state_name(&record.state);
        return Err(HttpError::conflict(format!(
            "cell {id} is {state}; it will be certified and opened automatically as part of stamping"
        )));
    }

    let blueprint = cx.provisioner.blueprint(&id, &record).map_err(HttpError::execution_failed)?;
    let build = query_common_build(&cx, &id, &record).await?;
    drop(cx.directory.linearizable_view().await?);

    let evaluation =
        cx.certificate_verifier.evaluate(&cx.directory, &id, &record, &blueprint.certification, &document, &build)?;
    let certificate_summary =
        evaluation.map_err(|error| HttpError::unprocessable(error.to_string()))?.certificate_summary;
    let document = String::from_utf8(document.to_vec()).map_err(HttpError::bad_request)?;
    cx.directory.propose(Command::CertifyCell { cell: id.clone(), certificate_summary, document }).await?;
    show(State(cx), PathId(id)).await
}

/// Queries the nodes of a cell and returns the build that all of them run.
async fn query_common_build(cx: &Context, id: &CellId, record: &record::Cell) -> Result<String, HttpError> {
    let requested_at = cx.env.clock.now();
    cx.cell_monitor.observe(&cx.cell_admin, id, record).await;
    match cx
        .cell_monitor
        .recent_observation(id)
        .filter(|observation| observation.observed_at >= requested_at && observation.all_responded)
        .map(|observation| observation.build)
    {
        Some(Ok(build)) => Ok(build),
        Some(Err(builds)) => Err(HttpError::conflict(format!("the nodes of cell {id} run different builds: {builds}"))),
        None => Err(HttpError::unavailable(format!(
            "some nodes of cell {id} did not report their build; check that all nodes are running"
        ))),
    }
}

pub async fn read_cell_record(cx: &Context, id: &CellId) -> Result<record::Cell, HttpError> {
    let record = read::cell(&cx.directory.linearizable_view().await?, id)?;
    Ok(record.ok_or_else(|| Rejection::NoSuchCell(id.clone()))?)
}

/// Starts a node replacement, which the controller then executes.
pub async fn replace_node(
    State(cx): State<Context>,
    Path((cell, node)): Path<(String, u64)>,
) -> Result<(StatusCode, Json<Cell>), HttpError> {
    let id: CellId = extract::parse_id(&cell)?;
    let node = NodeId(node);
    expelled::check_node_writes_saved(&cx, &id, node, false).await?;
    match cx.directory.propose(Command::ReplaceNode { cell: id.clone(), node }).await {
        // The node to replace is itself the new node of a replacement in progress.
        Err(DirectoryError::Rejected(Rejection::ReplacementInProgress { new, .. })) if new == node => {
            check_node_is_down(&cx, &id, node).await?;
            cx.directory.propose(Command::RestartReplacement { cell: id.clone(), node }).await?
        }
        result => result?,
    };
    cx.controller_wakeup.notify_waiters();
    Ok((StatusCode::ACCEPTED, show(State(cx), PathId(id)).await?))
}

/// Starts the replacement of a node whose data is lost, even if it may have held the last copy of a chunk.
pub async fn replace_lost_node(
    State(cx): State<Context>,
    Path((cell, node)): Path<(String, u64)>,
) -> Result<(StatusCode, Json<Cell>), HttpError> {
    let id: CellId = extract::parse_id(&cell)?;
    let node = NodeId(node);
    let record = read_cell_record(&cx, &id).await?;
    let fetch_status_if_usable = async |node| {
        let cell_node = record.nodes.iter().find(|cell_node| cell_node.node == node)?;
        cx.cell_admin
            .node_status(&id, cell_node.admin)
            .await
            .ok()
            .filter(|status| status.node == node && !status.must_be_replaced)
    };

    if fetch_status_if_usable(node).await.is_some() {
        return Err(HttpError::conflict(format!(
            "node {id}-{node} is not lost: it is running and has its data. Replace it without --lost"
        )));
    }

    expelled::check_node_writes_saved(&cx, &id, node, true).await?;
    if let Some(other_replacement) = record
        .replacement
        .as_ref()
        .filter(|replacement| replacement.old != node && replacement.step == ReplaceStep::TakingOver)
    {
        // Replacing the lost node abandons the other replacement, which is safe only if that replacement has not
        // changed the Raft voters yet. Otherwise that replacement must first reach its next step, which records the new
        // voters.
        let are_voters_unchanged = fetch_status_if_usable(other_replacement.old).await.is_some_and(|old_status| {
            old_status.ready && old_status.learners.iter().any(|learner| learner.node == other_replacement.new)
        });

        if !are_voters_unchanged {
            return Err(HttpError::conflict(format!(
                "node {id}-{} is leaving the cell, and this step cannot be interrupted. Wait for it to finish. If that \
                 node has also lost its data, replace it with --lost first",
                other_replacement.old
            )));
        }
    }

    cx.propose_and_wake(DisasterRecoveryCommand::ReplaceLostNode { cell: id.clone(), node }).await?;
    Ok((StatusCode::ACCEPTED, show(State(cx), PathId(id)).await?))
}

/// Fails if the new node of a replacement still responds, because the cell may need it for its Raft majority.
async fn check_node_is_down(cx: &Context, id: &CellId, node: NodeId) -> Result<(), HttpError> {
    let Some(cell) = cx.directory.local_cell(id)? else { return Ok(()) };
    let planned = cell.replacement.as_ref().and_then(|replacement| replacement.planned_node.as_ref());
    let Some(cell_node) = cell.nodes.iter().chain(planned).find(|cell_node| cell_node.node == node) else {
        return Ok(());
    };
    if cx.cell_admin.node_status(id, cell_node.admin).await.is_err() {
        return Ok(());
    }

    Err(HttpError::conflict(format!(
        "node {id}-{node} is running and is replacing another node. Wait for it to finish (see `bulkhead cell show \
         {id}`), or stop the node first to abandon it"
    )))
}

pub async fn list(State(cx): State<Context>) -> ApiResult<Vec<Cell>> {
    let cells = read::cells(&cx.directory.linearizable_view().await?)?;
    let cells: Result<Vec<_>, _> = cells.into_iter().map(|(id, record)| to_api_cell(&cx, id, record)).collect();
    Ok(Json(cells?))
}

pub async fn show(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<Cell> {
    let record = read_cell_record(&cx, &id).await?;
    Ok(Json(to_api_cell(&cx, id, record)?))
}

/// Returns the chunk storage reports of all nodes of a cell.
pub async fn show_storage(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<CellStorage> {
    let record = read_cell_record(&cx, &id).await?;
    let is_in_service = matches!(record.state, CellState::Active | CellState::Closed { .. } | CellState::Draining);
    let responses = match cx.cell_admin.storage_reports(&id, &record.nodes).await {
        // A cell that is not provisioned yet, or was removed, has no admin token. Report no nodes instead of an error.
        Err(CellError::AdminToken(_)) if !is_in_service => Vec::new(),
        responses => responses?,
    };
    Ok(Json(CellStorage { nodes: compare_disk_latencies(responses) }))
}

/// Returns the load reports of all nodes of a cell.
pub async fn show_load(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<CellLoad> {
    let record = read_cell_record(&cx, &id).await?;
    Ok(Json(cx.cell_admin.load_report(&id, &record.nodes).await?))
}

/// Returns the background jobs of all nodes of a cell.
pub async fn list_jobs(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<Vec<CellNodeJobs>> {
    let record = read_cell_record(&cx, &id).await?;
    Ok(Json(cx.cell_admin.jobs(&id, &record.nodes).await?))
}

fn to_api_cell(cx: &Context, id: CellId, record: record::Cell) -> Result<Cell, StoreError> {
    let capacity = record.capacity();
    let closed_reason = new_account_rejection_reason(cx, &id, &record);
    let reason_if_down = down_reason(cx, &id, &record);
    let neighbours = cx.provisioner.host_provisioner().map(|hosts| hosts.cells_sharing_hosts_with(&id)).transpose()?;
    let (purpose, successor_of) = match read::placement::cell_purpose(&cx.directory.local_view(), &id)? {
        None => (None, None),
        Some(CellPurpose::Trial) => (Some("trial"), None),
        Some(CellPurpose::Drill) => (Some("drill"), None),
        Some(CellPurpose::SuccessorOf(old)) => (Some("successor"), Some(old)),
    };

    Ok(Cell {
        roles: cx.cell_monitor.member_roles(&id),
        cell: id,
        down_reason: reason_if_down,
        certificate: to_api_certificate(&record.certificate),
        closed_reason,
        capacity,
        region: record.region_or(cx.provisioner.default_region()).into(),
        last_operation_id: record.last_operation_id,
        blueprint: record.blueprint,
        blueprint_hash: record.blueprint_hash,
        state: record.state,
        nodes: record.nodes,
        replacement: record.replacement,
        account_count: record.account_count,
        created_at: record.created,
        state_entered_at: record.state_entered_at,
        purpose: purpose.map(str::to_owned),
        successor_of,
        shares_hosts_with: neighbours.into_iter().flatten().collect(),
    })
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
mod tests {
    use crate::testing::ControlPlaneFixture;
    use http::{Method, StatusCode};
    use serde_json::json;

    #[tokio::test]
    async fn cell_without_nodes_or_admin_token_has_empty_reports() {
        let fixture = ControlPlaneFixture::start().await;
        let stamp_request = json!({ "name": "c9", "blueprint": "dev" });
        assert_eq!(fixture.call_api(Method::POST, "/v1/cells", Some(stamp_request)).await.0, StatusCode::ACCEPTED);
        for path in ["/v1/cells/c9/storage", "/v1/cells/c9/load"] {
            assert_eq!(
                fixture.call_api(Method::GET, path, None).await,
                (StatusCode::OK, json!({ "nodes": [] })),
                "{path}"
            );
        }
    }
}
