//! `/v1/cells/{cell}/successor`: checks and requests the cell that replaces another. A drain of the old cell then moves
//! its accounts to that successor.

use crate::{
    cells::api::{
        blueprints::{self, ResolvedBlueprint},
        read_cell_record,
    },
    context::Context,
    directory::{
        command::placement::RequestCellForPurpose,
        read,
        record::{Cell, placement::CellPurpose},
        rules::cell,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
    },
    operations::{self, api::AcceptedResponse},
    placement::plan::{cells, headroom},
    transfers::moves,
};
use axum::{Json, extract::State};
use bulkhead_api::{
    BackupScope, CellState,
    endpoints::moves::{StampSuccessor, SuccessorPlan},
};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{CellId, api::control_plane::ResourceAmounts};
use bulkhead_raft_store::{StateReader, StoreError};

pub async fn plan(
    State(cx): State<Context>,
    PathId(old): PathId<CellId>,
    JsonBody(request): JsonBody<StampSuccessor>,
) -> ApiResult<SuccessorPlan> {
    let CheckedSuccessor { resolved, required, .. } = Box::pin(check(&cx, &old, &request)).await?;
    let warnings = configuration_warnings(&cx.directory.local_view(), &old, &request.name)?;
    Ok(Json(SuccessorPlan { blueprint_text: to_toml(&resolved.blueprint), required, warnings }))
}

pub async fn stamp(
    State(cx): State<Context>,
    PathId(old): PathId<CellId>,
    JsonBody(request): JsonBody<StampSuccessor>,
) -> Result<AcceptedResponse, HttpError> {
    let CheckedSuccessor { resolved, region, .. } = Box::pin(check(&cx, &old, &request)).await?;
    let blueprint = resolved.store(&cx).await?;

    let command = RequestCellForPurpose {
        cell: request.name,
        blueprint: request.blueprint,
        blueprint_hash: blueprint.hash(),
        region,
        capacity: headroom::declared_capacity(&blueprint.capacity),
        purpose: CellPurpose::SuccessorOf(old),
    };

    let outcome = cx.directory.propose(command).await?;
    operations::api::accepted_response(&cx, outcome).await
}

struct CheckedSuccessor {
    resolved: ResolvedBlueprint,
    region: String,
    required: ResourceAmounts,
}

/// Checks that the requested cell can be stamped, and that everything in `old` can move to it. Changes nothing.
async fn check(cx: &Context, old: &CellId, request: &StampSuccessor) -> Result<CheckedSuccessor, HttpError> {
    let refuse = |reason: String| HttpError::conflict(format!("cell {old} cannot be replaced: {reason}"));
    cell::check_name(&request.name).map_err(HttpError::bad_request)?;
    cx.require_directory_not_on_hold().await?;

    let record = read_cell_record(cx, old).await?;
    let reason = rejection_reason(&cx.directory.local_view(), old, &record, &request.name)?;
    if let Some(reason) = reason {
        return Err(refuse(reason));
    }

    let required = required_capacity(cx, old, &record).await.map_err(refuse)?;
    let resolved =
        blueprints::resolve(cx, &request.name, &request.blueprint, request.blueprint_text.as_deref()).await?;
    let capacity = headroom::declared_capacity(&resolved.blueprint.capacity);
    if let Some(reason) = moves::rules::successor_too_small_reason(capacity, required) {
        return Err(refuse(format!(
            "a cell of blueprint {} is too small: {reason}. Add disks or hosts, choose a larger blueprint, or move \
             some accounts to another cell first",
            request.blueprint
        )));
    }

    let purpose = CellPurpose::SuccessorOf(old.clone());
    blueprints::check_room(cx, &request.name, &resolved.blueprint, Some(&purpose)).await?;
    Ok(CheckedSuccessor { resolved, region: record.region_or(cx.provisioner.default_region()).to_owned(), required })
}

/// Returns why the directory's contents prevent the replacement of `old` with `new`, whatever the blueprint.
fn rejection_reason(
    view: &dyn StateReader,
    old: &CellId,
    record: &Cell,
    new: &CellId,
) -> Result<Option<String>, StoreError> {
    if !cell::is_routed(&record.state) && record.state != CellState::Draining {
        return Ok(Some(format!("it is {}", cell::state_name(&record.state))));
    }
    if let Some(reason) = cells::temporary_reason(view, old)? {
        return Ok(Some(reason));
    }

    match moves::read::successor(view, old)? {
        Some((successor, _)) if successor != *new => {
            return Ok(Some(format!("cell {successor} is already its successor")));
        }
        None if read::cell(view, new)?.is_some() => {
            return Ok(Some(format!("cell {new} already exists; choose another name for the new cell")));
        }
        Some(_) | None => {}
    }

    let blockers = moves::plan::drain_blockers::list(view, old)?;
    Ok(blockers.into_iter().find(|blocker| blocker.needs_operator).map(|blocker| blocker.description))
}

/// Returns the capacity that a cell's accounts and copies use or reserve, or the reason why that is unknown.
async fn required_capacity(cx: &Context, id: &CellId, record: &Cell) -> Result<ResourceAmounts, String> {
    if record.account_count == 0 {
        return Ok(ResourceAmounts::default());
    }

    let requested_at = cx.env.clock.now();
    cx.cell_monitor.observe(&cx.cell_admin, id, record).await;
    let is_observed = cx.cell_monitor.recent_observation(id).is_some_and(|latest| latest.observed_at >= requested_at);
    if !is_observed {
        return Err("none of its nodes responds; see `bulkhead health`".into());
    }
    if let Some(reason) = cells::down_reason(cx, id, record) {
        return Err(format!("it is down: {reason}"));
    }

    // A move requires only the reserved request rate, because the measured rate varies.
    Ok(record.used_capacity(ResourceAmounts { requests: 0, ..cx.cell_monitor.used_capacity(id, record) }))
}

fn configuration_warnings(view: &dyn StateReader, old: &CellId, new: &CellId) -> Result<Vec<String>, StoreError> {
    let backups = read::backups::backup_config(view)?;
    let mut warnings = Vec::new();
    if backups.scopes.contains(&BackupScope::Cell(old.clone())) && !backups.scopes.contains(&BackupScope::All) {
        warnings.push(format!(
            "New accounts of cell {old} are backed up automatically. For the same in cell {new}, run `bulkhead backup \
             start --cell {new}` afterwards."
        ));
    }

    if backups.target.is_some_and(|target| target.drill_cell.as_ref() == Some(old)) {
        warnings.push(format!(
            "Backup drills run in cell {old}, and will fail until you run `bulkhead backup target` with another \
             --drill-cell, or with none."
        ));
    }

    Ok(warnings)
}
