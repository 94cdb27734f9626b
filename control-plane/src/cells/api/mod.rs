//! `/v1/cells`: requests are recorded here and carried out by [`super::controller`]; the caller watches the operation.

mod disks;
mod expelled;
pub mod lifecycle;
pub mod quarantine;
mod trace;

use super::endpoints;
use crate::{
    cell_client::{CellError, disks::compare},
    context::Context,
    directory::{
        DirectoryError,
        command::{Command, DisasterCommand, Refusal},
        read, record,
        rules::cell,
    },
    http::{
        error::{Failure, Reply},
        extract::{self, Body, Id},
        routes::Routes,
    },
    limits::{CERTIFICATE_BYTES_MAX, LABEL_CHARS_MAX},
    operations::{self, api::Accepted},
    placement::plan::{
        cells::{down, refuses, vouched},
        headroom,
    },
    provision::ProvisionError,
};
use axum::{
    Json,
    extract::{Path, State},
    response::{IntoResponse as _, Response},
};
use bulkhead_api::{Cell, CellLoad, CellNodeJobs, CellState, CellStorage, ClosedBy, ReplaceStep, StampCell};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{Blueprint, CellId, NodeId, text};
use bytes::Bytes;
use http::{StatusCode, header};

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::STAMP, stamp)
        .add(endpoints::LIST, list)
        .add(endpoints::SHOW, show)
        .add(endpoints::RESUME, resume)
        .add(endpoints::TEAR_DOWN, teardown)
        .add(endpoints::CLOSE, close)
        .add(endpoints::OPEN, open)
        .add(endpoints::RETIRE, retire)
        .add(endpoints::CERTIFICATE, certificate)
        .add(endpoints::TRACE, trace::show)
        .add(endpoints::SET_CERTIFICATE, put_certificate)
        .add(endpoints::REPLACE_NODE, replace)
        .add(endpoints::STORAGE, storage)
        .add(endpoints::ADD_DISK, disks::add)
        .add(endpoints::REPLACE_DISK, disks::replace)
        .add(endpoints::REPLACE_LOST_DISK, disks::replace_lost)
        .add(endpoints::REMOVE_DISK, disks::remove)
        .add(endpoints::REMOVE_LOST_DISK, disks::remove_lost)
        .add(endpoints::LOAD, load)
        .add(endpoints::JOBS, jobs)
        .add(endpoints::LIFECYCLE, lifecycle::show)
        .add(endpoints::QUARANTINE, quarantine::list)
        .add(endpoints::LIFT_QUARANTINE, quarantine::lift)
        .add(endpoints::REPLACE_LOST_NODE, replace_lost)
}

pub async fn stamp(State(cx): State<Context>, Body(wanted): Body<StampCell>) -> Result<Accepted, Failure> {
    cell::check_name(&wanted.name).map_err(Failure::invalid)?;
    cx.relies_on_directory().await?;
    let region = region(&cx, &wanted.name, wanted.region).await?;
    if region.is_empty() || region.len() > LABEL_CHARS_MAX || !region.bytes().all(|b| b.is_ascii_graphic()) {
        let accepted =
            format!("a region name must have 1 to {LABEL_CHARS_MAX} visible ASCII characters, such as eu-west");
        return Err(Failure::invalid(accepted));
    }
    let blueprint = blueprint(&cx, &wanted.name, &wanted.blueprint, wanted.blueprint_text.as_deref()).await?;
    if !cx.certifier.waives(&blueprint.name) && !blueprint.is_certifiable() {
        return Err(Failure::invalid(format!(
            "blueprint {} declares no rates or objectives, so its cells cannot be certified; add [capacity] and [slo] as in blueprints/dev.toml",
            blueprint.name
        )));
    }
    let command = Command::RequestCell {
        cell: wanted.name,
        blueprint_hash: blueprint.hash(),
        capacity: headroom::figures(&blueprint.capacity),
        blueprint: wanted.blueprint,
        region,
    };
    let done = cx.directory.propose(command).await?;
    operations::api::accepted(&cx, done).await
}

/// The region for a cell. A cell that exists keeps its region.
async fn region(cx: &Context, cell: &CellId, wanted: Option<String>) -> Result<String, Failure> {
    let known = read::cell(&cx.directory.view().await?, cell)?.map(|known| known.region);
    // A cell from version 1 has no region.
    let known = known.filter(|region| !region.is_empty());
    match (known, wanted) {
        (Some(known), Some(wanted)) if known != wanted => Err(Failure::conflict(format!(
            "cell {cell} is in {known} and cannot move to {wanted}; choose another name, or specify region {known}"
        ))),
        (Some(known), _) => Ok(known),
        (None, Some(wanted)) => Ok(wanted),
        (None, None) => Ok(cx.provisioner.region().to_owned()),
    }
}

/// Retries stamping a failed cell.
pub async fn resume(State(cx): State<Context>, Id(cell): Id<CellId>) -> Result<Accepted, Failure> {
    let done = cx.directory.propose(Command::ResumeCell { cell }).await?;
    operations::api::accepted(&cx, done).await
}

/// Removes a cell that never took an account; its name may be used again.
pub async fn teardown(State(cx): State<Context>, Id(cell): Id<CellId>) -> Result<Accepted, Failure> {
    dismantle(&cx, cell, true).await
}

/// Removes a drained cell; its name stays taken.
pub async fn retire(State(cx): State<Context>, Id(cell): Id<CellId>) -> Result<Accepted, Failure> {
    dismantle(&cx, cell, false).await
}

async fn dismantle(cx: &Context, cell: CellId, forget: bool) -> Result<Accepted, Failure> {
    cx.relies_on_directory().await?;
    expelled::check_all_saved(cx, &cell).await?;
    let done = cx.directory.propose(Command::DismantleCell { cell, forget }).await?;
    operations::api::accepted(cx, done).await
}

pub async fn close(State(cx): State<Context>, Id(cell): Id<CellId>) -> Reply<Cell> {
    advance(cx, cell, CellState::Closed { by: ClosedBy::Operator }, "closed by an operator").await
}

/// A cell that is full or has no valid certificate closes again at once.
pub async fn open(State(cx): State<Context>, Id(cell): Id<CellId>) -> Reply<Cell> {
    advance(cx, cell, CellState::Active, "opened by an operator").await
}

pub async fn advance(cx: Context, id: CellId, to: CellState, note: &str) -> Reply<Cell> {
    let record = record(&cx, &id).await?;
    let command = Command::AdvanceCell { cell: id.clone(), seen: record.since, to, note: note.into() };
    cx.directory.propose(command).await?;
    cx.wake.notify_waiters();
    show(State(cx), Id(id)).await
}

/// The signed document, byte for byte.
pub async fn certificate(State(cx): State<Context>, Id(id): Id<CellId>) -> Result<Response, Failure> {
    record(&cx, &id).await?;
    let found = read::certificate(&cx.directory.view().await?, &id)?;
    let found = found.ok_or_else(|| Failure::not_found(format!(
            "cell {id} has no certificate; one is issued during stamping, or you can add one with `bulkhead cell certify {id} --certificate FILE`"
        )))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], found.document).into_response())
}

/// Stores a certificate from another run of the load test, if the gate admits it.
pub async fn put_certificate(State(cx): State<Context>, Id(id): Id<CellId>, document: Bytes) -> Reply<Cell> {
    if document.len() > CERTIFICATE_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "the certificate is too large: {}, but the limit is {}",
            text::bytes(document.len() as u64),
            text::bytes(CERTIFICATE_BYTES_MAX as u64)
        )));
    }
    let record = record(&cx, &id).await?;
    if cell::is_being_stamped(&record.state) {
        let state = cell::name(&record.state);
        return Err(Failure::conflict(format!(
            "cell {id} is {state}; it will be certified and opened automatically as part of stamping"
        )));
    }
    let blueprint = cx.provisioner.blueprint(&id, &record).map_err(Failure::failed)?;
    let build = build(&cx, &id, &record).await?;
    drop(cx.directory.view().await?);
    let judged = cx.certifier.judge(&cx.directory, &id, &record, &blueprint.certification, &document, &build)?;
    let certified = judged.map_err(|error| Failure::refused(error.to_string()))?.certified;
    let document = String::from_utf8(document.to_vec()).map_err(Failure::invalid)?;
    cx.directory.propose(Command::CertifyCell { cell: id.clone(), certified, document }).await?;
    show(State(cx), Id(id)).await
}

/// The build that all nodes of a cell run, asked now.
async fn build(cx: &Context, id: &CellId, record: &record::Cell) -> Result<String, Failure> {
    let asked = cx.env.clock.now();
    cx.watch.look(&cx.cells, id, record).await;
    match cx.watch.of(id).filter(|seen| seen.at >= asked && seen.whole).map(|seen| seen.build) {
        Some(Ok(build)) => Ok(build),
        Some(Err(builds)) => Err(Failure::conflict(format!("the nodes of cell {id} run different builds: {builds}"))),
        None => Err(Failure::unavailable(format!(
            "some nodes of cell {id} did not report their build; check that all nodes are running"
        ))),
    }
}

pub async fn record(cx: &Context, id: &CellId) -> Result<record::Cell, Failure> {
    let record = read::cell(&cx.directory.view().await?, id)?;
    Ok(record.ok_or_else(|| Refusal::NoSuchCell(id.clone()))?)
}

/// The blueprint of a new cell: that of other cells with this name, else the `text` that was sent, else a file.
async fn blueprint(cx: &Context, cell: &CellId, name: &str, text: Option<&str>) -> Result<Blueprint, Failure> {
    // A blueprint's name is a label, so it cannot be a path to another directory.
    let label: CellId = name
        .parse()
        .map_err(|_| Failure::invalid(format!("invalid blueprint name {name:?}; use a name such as dev")))?;
    let view = cx.directory.view().await?;
    let known = cx.provisioner.blueprints.in_use(name, &view, &read::cells(&view)?);
    // A cell that has failed goes on with its own, which may have been sent.
    let own = read::cell(&view, cell)?
        .filter(|own| own.blueprint == name && !cx.provisioner.blueprints.names().iter().any(|known| known == name));
    let own = own.map(|own| read::blueprint(&view, &own.blueprint_hash)).transpose()?.flatten().map(|own| own.text);
    drop(view);
    let sent = text.or(own.as_deref()).map(Blueprint::parse).transpose().map_err(Failure::invalid)?;
    match (known.map_err(Failure::conflict)?, sent) {
        (Some(known), Some(sent)) if text.is_some() && known != sent => {
            return Err(Failure::conflict(format!(
                "existing cells use a different blueprint named {name}; give the changed blueprint a new name"
            )));
        }
        (Some(known), _) => return Ok(known),
        (None, Some(sent)) if sent.name != name => {
            return Err(Failure::invalid(format!("the blueprint is named {}, not {name}", sent.name)));
        }
        (None, Some(sent)) => {
            check_new(cx, &sent).await?;
            cx.directory.propose(Command::KeepBlueprint { hash: sent.hash(), text: to_toml(&sent) }).await?;
            return Ok(sent);
        }
        (None, None) => {}
    }
    let fresh = cx.provisioner.blueprints.fresh(label.as_str());
    let fresh = fresh.map_err(|error| match error {
        ProvisionError::NoBlueprint { .. } => Failure::not_found(error),
        other => Failure::invalid(other),
    })?;
    check_new(cx, &fresh).await?;
    Ok(fresh)
}

/// Checks a blueprint that no cell uses yet.
async fn check_new(cx: &Context, blueprint: &Blueprint) -> Result<(), Failure> {
    blueprint.check_feasible().map_err(Failure::invalid)?;
    if blueprint.has_newer_keys() && !cx.directory.reads(crate::directory::format::V12).await {
        return Err(Failure::unavailable(format!(
            "blueprint {} uses keys that older builds cannot read; finish upgrading the control plane first",
            blueprint.name
        )));
    }
    Ok(())
}

/// Starts a replacement. The controller carries it out.
pub async fn replace(
    State(cx): State<Context>,
    Path((cell, node)): Path<(String, u64)>,
) -> Result<(StatusCode, Json<Cell>), Failure> {
    let id: CellId = extract::id(&cell)?;
    let node = NodeId(node);
    expelled::check_saved(&cx, &id, node, false).await?;
    match cx.directory.propose(Command::ReplaceNode { cell: id.clone(), node }).await {
        // This node is itself the new one of a replacement.
        Err(DirectoryError::Refused(Refusal::ReplacementUnderWay { new, .. })) if new == node => {
            is_dead(&cx, &id, node).await?;
            cx.directory.propose(Command::RestartReplacement { cell: id.clone(), node }).await?
        }
        begun => begun?,
    };
    cx.wake.notify_waiters();
    Ok((StatusCode::ACCEPTED, show(State(cx), Id(id)).await?))
}

/// Starts the replacement of a node whose data is gone, even if it may have held the last copy of a chunk.
pub async fn replace_lost(
    State(cx): State<Context>,
    Path((cell, node)): Path<(String, u64)>,
) -> Result<(StatusCode, Json<Cell>), Failure> {
    let id: CellId = extract::id(&cell)?;
    let node = NodeId(node);
    let record = record(&cx, &id).await?;
    let status = async |node| {
        let known = record.nodes.iter().find(|known| known.node == node)?;
        cx.cells.status(&id, known.admin).await.ok().filter(|status| status.node == node && !status.wiped)
    };
    if status(node).await.is_some() {
        return Err(Failure::conflict(format!(
            "node {id}-{node} is not lost: it is running and has its data. Replace it without --lost"
        )));
    }
    expelled::check_saved(&cx, &id, node, true).await?;
    if let Some(other) = record.replacement.as_ref().filter(|one| one.old != node && one.step == ReplaceStep::Swapping)
    {
        // Once the voters may have changed, the other replacement must reach its next step, which records them.
        let is_unchanged = status(other.old)
            .await
            .is_some_and(|old| old.ready && old.learners.iter().any(|learner| learner.node == other.new));
        if !is_unchanged {
            return Err(Failure::conflict(format!(
                "node {id}-{} is leaving the cell, and this step cannot be interrupted. Wait for it to finish. If \
                 that node has also lost its data, replace it with --lost first",
                other.old
            )));
        }
    }
    cx.directory.propose(DisasterCommand::ReplaceLostNode { cell: id.clone(), node }).await?;
    cx.wake.notify_waiters();
    Ok((StatusCode::ACCEPTED, show(State(cx), Id(id)).await?))
}

/// Refuses to give up a new node that answers: the cell may need it for its majority.
async fn is_dead(cx: &Context, id: &CellId, node: NodeId) -> Result<(), Failure> {
    let Some(cell) = cx.directory.local_cell(id)? else { return Ok(()) };
    let planned = cell.replacement.as_ref().and_then(|replacement| replacement.planned.as_ref());
    let Some(known) = cell.nodes.iter().chain(planned).find(|known| known.node == node) else { return Ok(()) };
    if cx.cells.status(id, known.admin).await.is_err() {
        return Ok(());
    }
    Err(Failure::conflict(format!(
        "node {id}-{node} is running and is replacing another node. Wait for it to finish (see `bulkhead cell show \
         {id}`), or stop the node first to abandon it"
    )))
}

pub async fn list(State(cx): State<Context>) -> Reply<Vec<Cell>> {
    let cells = read::cells(&cx.directory.view().await?)?;
    Ok(Json(cells.into_iter().map(|(id, record)| shown(&cx, id, record)).collect()))
}

pub async fn show(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<Cell> {
    let record = record(&cx, &id).await?;
    Ok(Json(shown(&cx, id, record)))
}

/// Chunk storage of a cell, from all its nodes.
pub async fn storage(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<CellStorage> {
    let record = record(&cx, &id).await?;
    let is_in_service = matches!(record.state, CellState::Active | CellState::Closed { .. } | CellState::Draining);
    let answers = match cx.cells.storage(&id, &record.nodes).await {
        // The admin token is created and removed together with the cell's files.
        Err(CellError::Token(_)) if !is_in_service => Vec::new(),
        answers => answers?,
    };
    Ok(Json(CellStorage { nodes: compare(answers) }))
}

/// Load of a cell, from all its nodes.
pub async fn load(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<CellLoad> {
    let record = record(&cx, &id).await?;
    Ok(Json(cx.cells.load(&id, &record.nodes).await?))
}

/// Background jobs of a cell, from all its nodes.
pub async fn jobs(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<Vec<CellNodeJobs>> {
    let record = record(&cx, &id).await?;
    Ok(Json(cx.cells.jobs(&id, &record.nodes).await?))
}

fn shown(cx: &Context, id: CellId, record: record::Cell) -> Cell {
    let capacity = record.capacity();
    let refuses = refuses(cx, &id, &record);
    let down = down(cx, &id, &record);
    Cell {
        roles: cx.watch.roles(&id),
        cell: id,
        down,
        certificate: vouched(&record.vouched),
        refuses,
        capacity,
        region: record.region(cx.provisioner.region()).into(),
        operation: record.operation,
        blueprint: record.blueprint,
        blueprint_hash: record.blueprint_hash,
        state: record.state,
        nodes: record.nodes,
        replacement: record.replacement,
        accounts: record.accounts,
        created_at: record.created,
        since: record.since,
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
mod tests {
    use crate::testing::World;
    use http::{Method, StatusCode};
    use serde_json::json;

    #[tokio::test]
    async fn a_cell_without_nodes_or_an_admin_token_can_be_shown() {
        let world = World::start().await;
        let stamp = json!({ "name": "c9", "blueprint": "dev" });
        assert_eq!(world.call(Method::POST, "/v1/cells", Some(stamp)).await.0, StatusCode::ACCEPTED);
        for path in ["/v1/cells/c9/storage", "/v1/cells/c9/load"] {
            assert_eq!(world.call(Method::GET, path, None).await, (StatusCode::OK, json!({ "nodes": [] })), "{path}");
        }
    }
}
