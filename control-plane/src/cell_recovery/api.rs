//! `/v1/cells/{cell}/recovery`: starts the recovery of a cell that has lost most of its Raft voters, from the newest
//! surviving copy of its index (metadata database). [`super::controller`] finishes it.

use super::{
    endpoints,
    plan::{
        accounts::{self, CheckError, Verdict},
        survivors::Survey,
    },
};
use crate::{
    accounts::api::identities::audit,
    context::Context,
    directory::{command::Rejection, read, record::Cell, rules::cell},
    http::{
        error::{Failure, Reply},
        extract::{Body, Id},
        routes::Routes,
    },
    limits::CONCURRENT_ACCOUNT_CHECKS,
    transfers::backups,
};
use axum::{Json, extract::State};
use bulkhead_api::{BlockedAccount, CellRecovery, CellRecoveryPlan};
use bulkhead_model::{AccountId, CellId};
use futures::future::try_join_all;
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::PLAN, plan)
        .add(endpoints::START, start)
        .add(endpoints::SHOW, show)
        .add(endpoints::ACCEPT, accept)
}

async fn cell_in_service(cx: &Context, id: &CellId) -> Result<Cell, Failure> {
    let record = read::cell(&cx.directory.view().await?, id)?.ok_or_else(|| Rejection::NoSuchCell(id.clone()))?;
    if !cell::should_run(&record.state) || cell::is_being_stamped(&record.state) {
        return Err(Rejection::CellNotActive { cell: id.clone(), state: cell::name(&record.state).into() }.into());
    }
    Ok(record)
}

async fn plan(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<Option<CellRecoveryPlan>> {
    let cell = cell_in_service(&cx, &id).await?;
    Ok(Json(Survey::collect(&cx, &id, &cell).await?.plan()))
}

async fn start(
    State(cx): State<Context>,
    Id(id): Id<CellId>,
    Body(confirmed_plan): Body<CellRecoveryPlan>,
) -> Result<(StatusCode, Json<CellRecoveryPlan>), Failure> {
    cx.require_trusted_directory().await?;
    let cell = cell_in_service(&cx, &id).await?;
    let survey = Survey::collect(&cx, &id, &cell).await?;
    let Some(plan) = survey.plan().filter(|plan| plan.expelled == confirmed_plan.expelled) else {
        return Err(Failure::conflict(format!(
            "a node of cell {id} has started or stopped meanwhile; run the command again"
        )));
    };

    audit(&cx, "RecoverCell", format!("cell {id} from node {id}-{}", plan.source)).await;
    survey.recover(&cx, plan.expelled.clone()).await?;
    Ok((StatusCode::ACCEPTED, Json(plan)))
}

async fn show(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<Option<CellRecovery>> {
    let cell = cell_in_service(&cx, &id).await?;
    let Some(recovery) = cx.cells.latest_recovery(&id).await? else { return Ok(Json(None)) };
    let blocked = if recovery.is_finished {
        Vec::new()
    } else {
        blocked_accounts(&cx, &id).await.map_err(Failure::unavailable)?
    };

    let view = cx.directory.view().await?;
    let mut newer_backups = Vec::new();
    for (account, record) in backups::read::all_backups(&view)? {
        // List the backups that were taken after the index's last change. Match on the backup's cell as well as on the
        // account's current cell, because the account may have moved since the backup.
        if let Some(last_backup) =
            record.backup.last.filter(|last_backup| (recovery.last_change..recovery.at).contains(&last_backup.at))
            && (last_backup.cell == id
                || read::account(&view, account)?.is_some_and(|account_record| account_record.cell == id))
        {
            newer_backups.push((account, last_backup.at));
        }
    }

    let nodes_to_replace = cell.nodes.iter().map(|node| node.node).filter(|node| recovery.expelled.contains(node));
    Ok(Json(Some(CellRecovery {
        at: recovery.at,
        last_change: recovery.last_change,
        is_finished: recovery.is_finished,
        nodes_to_replace: nodes_to_replace.collect(),
        blocked,
        newer_backups,
    })))
}

async fn accept(State(cx): State<Context>, Id(id): Id<CellId>, Body(account): Body<AccountId>) -> Reply<AccountId> {
    cx.require_trusted_directory().await?;
    cell_in_service(&cx, &id).await?;
    let rejection =
        || Failure::conflict(format!("the recovery of cell {id} does not list account {account} as incomplete"));
    let recovery =
        cx.cells.latest_recovery(&id).await?.filter(|recovery| !recovery.is_finished).ok_or_else(rejection)?;

    let pending_accounts = accounts::pending_accounts(&cx, &id).await.map_err(Failure::unavailable)?;
    let unchecked_account =
        pending_accounts.iter().find(|unchecked_account| unchecked_account.account == account).ok_or_else(rejection)?;
    let verdict = accounts::evaluate(&cx, &id, unchecked_account).await.map_err(Failure::unavailable)?;
    let Verdict::Incomplete(epoch) = verdict else { return Err(rejection()) };

    audit(&cx, "AcceptIncompleteAccount", format!("account {account} in cell {id}")).await;
    accounts::serve(&cx, &id, unchecked_account, epoch, &recovery).await.map_err(Failure::unavailable)?;
    Ok(Json(account))
}

/// Returns the accounts that wait for an operator, among the first few that are still unchecked. Returns an empty list
/// if the recovery can still process any of those by itself.
async fn blocked_accounts(cx: &Context, cell: &CellId) -> Result<Vec<BlockedAccount>, CheckError> {
    let mut pending_accounts = accounts::pending_accounts(cx, cell).await?;
    pending_accounts.truncate(CONCURRENT_ACCOUNT_CHECKS);
    let verdicts: Vec<_> =
        pending_accounts.iter().map(|unchecked_account| accounts::evaluate(cx, cell, unchecked_account)).collect();

    let mut blocked = Vec::new();
    for (verdict, unchecked_account) in try_join_all(verdicts).await?.into_iter().zip(&pending_accounts) {
        let account_id = unchecked_account.account;
        let reason = match verdict {
            Verdict::Blocked(reason) => reason,
            Verdict::Incomplete(_) => format!(
                "it arrived after the last change of the surviving index, so its older data may be missing too. To \
                 serve what is left, run `bulkhead cell recover {cell} --accept-incomplete {account_id}`"
            ),
            Verdict::Departing(_) | Verdict::Returning(_) => continue,
            _ => return Ok(Vec::new()),
        };

        blocked.push(BlockedAccount { account_id, reason });
    }

    Ok(blocked)
}
