//! `/v1/cells/{cell}/recovery`: starts the recovery of a cell that has lost most of its Raft voters, from the newest
//! surviving copy of its index (metadata database). [`super::controller`] finishes it.

use super::plan::{
    accounts::{self, AccountCheckError, AccountVerdict},
    survivors::SurvivorSurvey,
};
use crate::{
    accounts::api::identities::record_audit_entry,
    cells::api::read_cell_record,
    context::Context,
    directory::{command::Rejection, read, record::Cell, rules::cell},
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
        routes::Routes,
    },
    limits::CONCURRENT_ACCOUNT_CHECKS,
    transfers::backups,
};
use axum::{Json, extract::State};
use bulkhead_api::{BlockedAccount, CellRecovery, CellRecoveryPlan, endpoints::cell_recovery as endpoints};
use bulkhead_model::{AccountId, CellId, api::cell::LATEST_RECOVERY};
use futures::future::try_join_all;
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::PLAN, plan)
        .add(endpoints::START, start)
        .add(endpoints::SHOW, show)
        .add(endpoints::ACCEPT_INCOMPLETE_ACCOUNT, accept_incomplete_account)
}

async fn require_cell_in_service(cx: &Context, id: &CellId) -> Result<Cell, HttpError> {
    let record = read_cell_record(cx, id).await?;
    if !cell::should_run(&record.state) || cell::is_being_stamped(&record.state) {
        return Err(Rejection::CellNotActive { cell: id.clone(), state: cell::state_name(&record.state).into() }.into());
    }
    Ok(record)
}

async fn plan(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<Option<CellRecoveryPlan>> {
    let cell = require_cell_in_service(&cx, &id).await?;
    Ok(Json(SurvivorSurvey::collect(&cx, &id, &cell).await?.plan()?))
}

async fn start(
    State(cx): State<Context>,
    PathId(id): PathId<CellId>,
    JsonBody(confirmed_plan): JsonBody<CellRecoveryPlan>,
) -> Result<(StatusCode, Json<CellRecoveryPlan>), HttpError> {
    cx.require_directory_verified().await?;
    let cell = require_cell_in_service(&cx, &id).await?;
    let survey = SurvivorSurvey::collect(&cx, &id, &cell).await?;
    let Some(plan) = survey.plan()?.filter(|plan| plan.expelled == confirmed_plan.expelled) else {
        return Err(HttpError::conflict(format!(
            "a node of cell {id} has started or stopped meanwhile; run the command again"
        )));
    };

    record_audit_entry(&cx, "RecoverCell", format!("cell {id} from node {id}-{}", plan.source_node)).await;
    survey.recover(&cx, plan.expelled.clone()).await?;
    Ok((StatusCode::ACCEPTED, Json(plan)))
}

async fn show(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<Option<CellRecovery>> {
    let cell = require_cell_in_service(&cx, &id).await?;
    let Some(recovery) = cx.cell_admin.get(&id, LATEST_RECOVERY).await? else { return Ok(Json(None)) };
    let blocked = if recovery.is_finished {
        Vec::new()
    } else {
        blocked_accounts(&cx, &id).await.map_err(HttpError::unavailable)?
    };

    let view = cx.directory.linearizable_view().await?;
    let mut newer_backups = Vec::new();
    for (account, record) in backups::read::all_backups(&view)? {
        // List the backups that were taken after the surviving index's last change. Match on the backup's cell as well
        // as on the account's current cell, because the account may have moved since the backup.
        if let Some(last_backup) = record
            .backup
            .last_backup
            .filter(|last_backup| (recovery.last_change_at..recovery.at).contains(&last_backup.at))
            && (last_backup.cell == id
                || read::account(&view, account)?.is_some_and(|account_record| account_record.cell == id))
        {
            newer_backups.push((account, last_backup.at));
        }
    }

    let nodes_to_replace = cell.nodes.iter().map(|node| node.node).filter(|node| recovery.expelled.contains(node));
    Ok(Json(Some(CellRecovery {
        at: recovery.at,
        last_change_at: recovery.last_change_at,
        is_finished: recovery.is_finished,
        nodes_to_replace: nodes_to_replace.collect(),
        blocked_accounts: blocked,
        newer_backups,
    })))
}

async fn accept_incomplete_account(
    State(cx): State<Context>,
    PathId(id): PathId<CellId>,
    JsonBody(account): JsonBody<AccountId>,
) -> ApiResult<AccountId> {
    cx.require_directory_verified().await?;
    require_cell_in_service(&cx, &id).await?;
    let not_incomplete_error =
        || HttpError::conflict(format!("the recovery of cell {id} does not list account {account} as incomplete"));
    let recovery = cx
        .cell_admin
        .get(&id, LATEST_RECOVERY)
        .await?
        .filter(|recovery| !recovery.is_finished)
        .ok_or_else(not_incomplete_error)?;

    let unchecked_accounts = accounts::unchecked_accounts(&cx, &id).await.map_err(HttpError::unavailable)?;
    let unchecked_account = unchecked_accounts
        .iter()
        .find(|unchecked_account| unchecked_account.account == account)
        .ok_or_else(not_incomplete_error)?;
    let verdict = accounts::evaluate(&cx, &id, unchecked_account).await.map_err(HttpError::unavailable)?;
    let AccountVerdict::MayLackOlderData(epoch) = verdict else { return Err(not_incomplete_error()) };

    record_audit_entry(&cx, "AcceptIncompleteAccount", format!("account {account} in cell {id}")).await;
    accounts::return_to_service(&cx, &id, unchecked_account, epoch, &recovery).await.map_err(HttpError::unavailable)?;
    Ok(Json(account))
}

/// Returns the accounts that need an operator's decision, among the first [`CONCURRENT_ACCOUNT_CHECKS`] accounts that
/// have not been checked since the recovery. Returns an empty list if the recovery can still process any of those by
/// itself.
async fn blocked_accounts(cx: &Context, cell: &CellId) -> Result<Vec<BlockedAccount>, AccountCheckError> {
    let mut unchecked_accounts = accounts::unchecked_accounts(cx, cell).await?;
    unchecked_accounts.truncate(CONCURRENT_ACCOUNT_CHECKS);
    let verdicts: Vec<_> =
        unchecked_accounts.iter().map(|unchecked_account| accounts::evaluate(cx, cell, unchecked_account)).collect();

    let mut blocked = Vec::new();
    for (verdict, unchecked_account) in try_join_all(verdicts).await?.into_iter().zip(&unchecked_accounts) {
        let account_id = unchecked_account.account;
        let reason = match verdict {
            AccountVerdict::Blocked(reason) => reason,
            AccountVerdict::MayLackOlderData(_) => format!(
                "it arrived after the last change of the surviving index, so its older data may be missing too. To \
                 serve what is left, run `bulkhead cell recover {cell} --accept-incomplete {account_id}`"
            ),
            AccountVerdict::FinishOutboundMove(_) | AccountVerdict::CancelReturnMove(_) => continue,
            _ => return Ok(Vec::new()),
        };

        blocked.push(BlockedAccount { account_id, reason });
    }

    Ok(blocked)
}
