//! Handles `POST /v1/accounts/{account}/failover`, which switches an account to its standby or to another copy.

mod backups;
mod other_copies;
mod written_off;

use crate::{
    context::Context,
    directory::{
        read,
        record::moves::{CopyState, MovePurpose, StandbyPhase},
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
        routes::Routes,
    },
    transfers::{
        moves,
        standbys::{
            api::{copies, is_current_cell_down, require_account},
            command::StandbyCommand,
        },
    },
};
use axum::{Json, extract::State};
use bulkhead_api::{AccountMove, FailoverRequest, endpoints::standbys as endpoints};
use bulkhead_model::{AccountId, CellId};
use bulkhead_transfer::AccountPresence;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::FAIL_OVER, fail_over)
}

async fn fail_over(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    JsonBody(request): JsonBody<FailoverRequest>,
) -> ApiResult<AccountMove> {
    cx.require_directory_verified().await?;
    if let Some(account_move) = written_off::fail_over(&cx, id, &request).await? {
        return Ok(Json(account_move));
    }

    let view = cx.directory.linearizable_view().await?;
    let current_cell = require_account(&view, id)?.cell;
    let running_move = read::moves::running_move(&view, id)?;
    let mut candidate_cells: Vec<_> = read::moves::account_copies(&view, id)?
        .into_iter()
        .filter(|(_, copy)| copy.standby_phase() == Some(StandbyPhase::Following))
        .map(|(cell, _)| cell)
        .collect();

    drop(view);
    let switchover_target =
        running_move.filter(|record| record.purpose != MovePurpose::Move).map(|record| record.state.to);
    if request.to.as_ref() == Some(&current_cell) || switchover_target.as_ref() == Some(&current_cell) {
        if switchover_target.is_none()
            && let Err(error) = moves::plan::fetch_account_status(&cx, &current_cell, id).await
        {
            return Err(copies::failover_rejection(
                id,
                format!("it is already in cell {current_cell}, which does not answer: {error}"),
            ));
        }

        return moves::api::show(State(cx), PathId(id)).await;
    }

    let mut warnings = Vec::new();
    if !request.force {
        warnings = Box::pin(other_copies::check_unrecorded_copies(&cx, id, &current_cell)).await?;
    }

    candidate_cells.extend(switchover_target.clone());
    candidate_cells.retain(|cell| request.to.as_ref().is_none_or(|to| to == cell));
    // Check the cells' health again. If the account's cell has just come back, the account can be moved to its standby
    // normally (a switchover), so that no writes are lost.
    let cells = read::cells(&cx.directory.local_view())?;
    cx.cell_monitor
        .recheck_down_cells(&cx.cell_admin, &cells, |cell| {
            candidate_cells.contains(cell) || *cell == current_cell && !request.force
        })
        .await;

    let mut most_recent_copy = None;
    let mut no_standby_reason = "no complete standby was found; see `bulkhead account standby`".to_owned();
    for cell in candidate_cells {
        if let Some(reason) = copies::unrequested_standalone_reason(&cx, &request, &cell)? {
            no_standby_reason = reason;
            continue;
        }

        match moves::plan::fetch_account_status(&cx, &cell, id).await {
            // If the standby's cell reports the account as fenced, that cell has been recovered to a time before it
            // handed the account over and became the standby.
            Ok(status)
                if status.next_feed_entry.is_none() || matches!(status.presence, AccountPresence::Fenced { .. }) =>
            {
                no_standby_reason = format!("cell {cell} has lost its copy");
            }
            Ok(status) => most_recent_copy = most_recent_copy.max(Some((status.next_feed_entry, cell))),
            Err(error) => no_standby_reason = format!("the standby's cell does not answer: {error}"),
        }
    }

    if let Some((_, to)) = most_recent_copy {
        moves::plan::residency::check_region(&cx, id, &to).map_err(|error| copies::failover_rejection(id, error))?;
        if request.force || is_current_cell_down(&cx, &current_cell, id).await? {
            warnings.extend(other_copies::compare_with_chosen_copy(&cx, id, &to).await?.warnings());
            warnings.extend(backups::check_against_last_backup(&cx, id, &current_cell, &to, request.force).await?);
            cx.propose_and_wake(StandbyCommand::FailOver { account: id, to }).await?;
        } else if switchover_target.is_none() {
            moves::plan::start_move(&cx, id, Some(to)).await?;
        }
    } else {
        warnings.extend(fail_over_to_copy(&cx, id, &current_cell, &request, no_standby_reason).await?);
    }

    let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
    let Json(account_move) = moves::api::show(State(cx), PathId(id)).await?;
    Ok(Json(AccountMove { reason: warning.or(account_move.reason), ..account_move }))
}

/// Fails over an account that has no usable standby to another copy, such as a kept copy. `reason` explains why no
/// standby is usable. Returns the warnings for the operator.
async fn fail_over_to_copy(
    cx: &Context,
    id: AccountId,
    current_cell: &CellId,
    request: &FailoverRequest,
    reason: String,
) -> Result<Vec<String>, HttpError> {
    let mut failover_copy = copies::choose_failover_copy(cx, id, request, reason.clone()).await?;
    if !request.force && !is_current_cell_down(cx, current_cell, id).await? {
        let reason = format!(
            "there is no complete standby, and cell {current_cell} is still up; run `bulkhead account moves undo {id}` \
             to move the account back to cell {}",
            failover_copy.cell_client.cell
        );
        return Err(copies::failover_rejection(id, reason));
    }

    let mut warnings = Vec::new();
    if !failover_copy.is_stale {
        let mut comparison = other_copies::compare_with_chosen_copy(cx, id, &failover_copy.cell_client.cell).await?;
        if request.to.is_none() {
            failover_copy.cell_client = comparison.newer_copy.take().unwrap_or(failover_copy.cell_client);
        }
        warnings.extend(comparison.warnings());
    }

    warnings.extend(
        backups::check_against_last_backup(cx, id, current_cell, &failover_copy.cell_client.cell, request.force)
            .await?,
    );

    let to = failover_copy.cell_client.cell.clone();
    let was_stale = failover_copy.is_stale;
    let Err(error) = copies::fail_over(cx, current_cell, failover_copy).await else { return Ok(warnings) };

    // The copy may have become stale after it was chosen, for example because the account's cell was just recovered.
    let copy = read::moves::account_copy(&cx.directory.linearizable_view().await?, id, &to)?;
    if was_stale || copy.is_none_or(|copy| copy.state != CopyState::Stale) {
        return Err(error);
    }

    let failover_copy = copies::choose_failover_copy(cx, id, request, reason).await?;
    copies::fail_over(cx, current_cell, failover_copy).await?;
    Ok(warnings)
}
