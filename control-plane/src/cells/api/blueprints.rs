//! Finds the blueprint of a new cell, and checks that a cell can be stamped from it.

use super::read_cell_record;
use crate::{
    context::Context,
    directory::{command::Command, read, record::placement::CellPurpose},
    http::{
        error::{ApiResult, HttpError},
        extract::PathId,
    },
    provision::{ProvisionError, temporary},
};
use axum::{Json, extract::State};
use bulkhead_api::endpoints::cells::CellBlueprint;
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{Blueprint, CellId};

pub async fn show(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<CellBlueprint> {
    let record = read_cell_record(&cx, &id).await?;
    let blueprint = cx.provisioner.blueprint(&id, &record).map_err(HttpError::execution_failed)?;
    Ok(Json(CellBlueprint { text: to_toml(&blueprint), account_limits: blueprint.account_limits }))
}

pub struct ResolvedBlueprint {
    pub blueprint: Blueprint,
    /// Whether the blueprint has no file on the control plane, and no cell uses it yet.
    must_be_stored: bool,
}

impl ResolvedBlueprint {
    /// Makes the blueprint available to the controller. Call this before requesting the cell.
    pub async fn store(self, cx: &Context) -> Result<Blueprint, HttpError> {
        let Self { blueprint, must_be_stored } = self;
        if must_be_stored {
            cx.directory.propose(Command::StoreBlueprint { hash: blueprint.hash(), text: to_toml(&blueprint) }).await?;
        }
        Ok(blueprint)
    }
}

/// Returns the blueprint for a new cell. If other cells already use a blueprint called `name`, that one is returned.
/// Otherwise the submitted `text` is used, or else the blueprint file of that name. Changes nothing.
pub async fn resolve(
    cx: &Context,
    cell: &CellId,
    name: &str,
    text: Option<&str>,
) -> Result<ResolvedBlueprint, HttpError> {
    if name.starts_with(temporary::NAME_PREFIX) {
        return Err(HttpError::bad_request(format!(
            "blueprint names that start with {} are reserved for the cells of drills and rollouts; choose another name",
            temporary::NAME_PREFIX
        )));
    }

    let resolved = find(cx, cell, name, text).await?;
    if !cx.certificate_verifier.is_waived_for(name) && !resolved.blueprint.is_certifiable() {
        return Err(HttpError::bad_request(format!(
            "blueprint {name} declares no rates or objectives, so its cells cannot be certified; add [capacity] and \
             [slo] as in blueprints/dev.toml"
        )));
    }

    Ok(resolved)
}

async fn find(cx: &Context, cell: &CellId, name: &str, text: Option<&str>) -> Result<ResolvedBlueprint, HttpError> {
    // Parse the name as a DNS label, so that it cannot be used for path traversal when the file is loaded.
    let validated_name: CellId = name
        .parse()
        .map_err(|_| HttpError::bad_request(format!("invalid blueprint name {name:?}; use a name such as dev")))?;
    let view = cx.directory.linearizable_view().await?;
    let existing = cx.provisioner.blueprints.find_in_use(name, &view, &read::cells(&view)?);

    // When a failed cell is stamped again, reuse its stored blueprint. There may be no blueprint file, because the
    // blueprint may have been submitted in the request.
    let stored = read::cell(&view, cell)?.filter(|stored| {
        stored.blueprint == name && !cx.provisioner.blueprints.names().iter().any(|file_name| file_name == name)
    });

    let stored = stored
        .map(|stored| read::blueprint(&view, &stored.blueprint_hash))
        .transpose()?
        .flatten()
        .map(|stored| stored.text);

    drop(view);
    let submitted = text.or(stored.as_deref()).map(Blueprint::parse).transpose().map_err(HttpError::bad_request)?;
    match (existing.map_err(HttpError::conflict)?, submitted) {
        (Some(existing), Some(submitted)) if text.is_some() && existing != submitted => {
            return Err(HttpError::conflict(format!(
                "existing cells use a different blueprint named {name}; give the changed blueprint a new name"
            )));
        }
        (Some(existing), _) => return Ok(ResolvedBlueprint { blueprint: existing, must_be_stored: false }),
        (None, Some(submitted)) if submitted.name != name => {
            return Err(HttpError::bad_request(format!("the blueprint is named {}, not {name}", submitted.name)));
        }
        (None, Some(submitted)) => {
            submitted.check_feasible().map_err(HttpError::bad_request)?;
            return Ok(ResolvedBlueprint { blueprint: submitted, must_be_stored: true });
        }
        (None, None) => {}
    }

    let from_file = cx.provisioner.blueprints.load_current(validated_name.as_str());
    let from_file = from_file.map_err(|error| match error {
        ProvisionError::NoBlueprint { .. } => HttpError::not_found(error),
        other => HttpError::bad_request(other),
    })?;

    from_file.check_feasible().map_err(HttpError::bad_request)?;
    Ok(ResolvedBlueprint { blueprint: from_file, must_be_stored: false })
}

/// Fails if the fleet runs on hosts that have no room for the new cell. An existing cell is not checked, because its
/// nodes may already occupy that room.
pub async fn check_room(
    cx: &Context,
    cell: &CellId,
    blueprint: &Blueprint,
    purpose: Option<&CellPurpose>,
) -> Result<(), HttpError> {
    let Some(hosts) = cx.provisioner.host_provisioner() else { return Ok(()) };
    // The control plane's leader runs the load test, and a standalone server may not have that program.
    if hosts.is_standalone_server_voting() {
        return Err(HttpError::conflict(format!(
            "cell {cell} cannot be stamped while a standalone server runs the control plane; first {}",
            crate::provision::hosts::rules::GROWTH_ADVICE
        )));
    }

    let view = cx.directory.linearizable_view().await?;

    // Just after this node has started, the room is not known yet. The controller then waits for the hosts' reports.
    let is_room_known = hosts.reports.has_waited_for_first_reports()
        || hosts.observed_hosts(&view)?.iter().all(|host| host.report.is_some());
    if !is_room_known || read::cell(&view, cell)?.is_some() {
        return Ok(());
    }

    match hosts.no_room_reason(cell, blueprint, purpose)? {
        Some(reason) => Err(HttpError::conflict(format!("the hosts have no room for cell {cell}: {reason}"))),
        None => Ok(()),
    }
}
