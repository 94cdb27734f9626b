//! `/v1/cells/{cell}/recovery`: starts a recovery, which [`super::controller`] finishes.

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
    directory::{command::Refusal, read, record::Cell, rules::cell},
    http::{
        error::{Failure, Reply},
        extract::{Body, Id},
        routes::Routes,
    },
    limits::ACCOUNTS_CHECKED_AT_ONCE,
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
        .add(endpoints::BEGIN, begin)
        .add(endpoints::SHOW, show)
        .add(endpoints::ACCEPT, accept)
}

async fn cell_in_service(cx: &Context, id: &CellId) -> Result<Cell, Failure> {
    let record = read::cell(&cx.directory.view().await?, id)?.ok_or_else(|| Refusal::NoSuchCell(id.clone()))?;
    if !cell::runs(&record.state) || cell::is_being_stamped(&record.state) {
        return Err(Refusal::CellNotActive { cell: id.clone(), state: cell::name(&record.state).into() }.into());
    }
    Ok(record)
}

async fn plan(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<Option<CellRecoveryPlan>> {
    let cell = cell_in_service(&cx, &id).await?;
    Ok(Json(Survey::take(&cx, &id, &cell).await?.plan()))
}

async fn begin(
    State(cx): State<Context>,
    Id(id): Id<CellId>,
    Body(confirmed): Body<CellRecoveryPlan>,
) -> Result<(StatusCode, Json<CellRecoveryPlan>), Failure> {
    cx.relies_on_routing().await?;
    let cell = cell_in_service(&cx, &id).await?;
    let survey = Survey::take(&cx, &id, &cell).await?;
    let Some(plan) = survey.plan().filter(|plan| plan.expelled == confirmed.expelled) else {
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
    let blocked =
        if recovery.is_finished { Vec::new() } else { blocked(&cx, &id).await.map_err(Failure::unavailable)? };

    let view = cx.directory.view().await?;
    let mut newer_backups = Vec::new();
    for (account, record) in backups::read::all(&view)? {
        // The index may have missed the account's stay in the cell that was backed up.
        if let Some(last) = record.backup.last.filter(|last| (recovery.last_change..recovery.at).contains(&last.at))
            && (last.cell == id || read::account(&view, account)?.is_some_and(|known| known.cell == id))
        {
            newer_backups.push((account, last.at));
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
    cx.relies_on_routing().await?;
    cell_in_service(&cx, &id).await?;
    let refusal =
        || Failure::conflict(format!("the recovery of cell {id} does not list account {account} as incomplete"));
    let recovery = cx.cells.latest_recovery(&id).await?.filter(|recovery| !recovery.is_finished).ok_or_else(refusal)?;

    let pending = accounts::pending(&cx, &id).await.map_err(Failure::unavailable)?;
    let unchecked = pending.iter().find(|unchecked| unchecked.account == account).ok_or_else(refusal)?;
    let verdict = accounts::judge(&cx, &id, unchecked).await.map_err(Failure::unavailable)?;
    let Verdict::Incomplete(epoch) = verdict else { return Err(refusal()) };

    audit(&cx, "AcceptIncompleteAccount", format!("account {account} in cell {id}")).await;
    accounts::serve(&cx, &id, unchecked, epoch, &recovery).await.map_err(Failure::unavailable)?;
    Ok(Json(account))
}

/// The first accounts that are left, if all of them are blocked.
async fn blocked(cx: &Context, cell: &CellId) -> Result<Vec<BlockedAccount>, CheckError> {
    let mut pending = accounts::pending(cx, cell).await?;
    pending.truncate(ACCOUNTS_CHECKED_AT_ONCE);
    let verdicts: Vec<_> = pending.iter().map(|unchecked| accounts::judge(cx, cell, unchecked)).collect();

    let mut blocked = Vec::new();
    for (verdict, unchecked) in try_join_all(verdicts).await?.into_iter().zip(&pending) {
        let account_id = unchecked.account;
        let why = match verdict {
            Verdict::Blocked(why) => why,
            Verdict::Incomplete(_) => format!(
                "it arrived after the last change of the surviving index, so its older data may be missing too. To \
                 serve what is left, run `bulkhead cell recover {cell} --accept-incomplete {account_id}`"
            ),
            Verdict::Departing(_) | Verdict::Returning(_) => continue,
            _ => return Ok(Vec::new()),
        };
        blocked.push(BlockedAccount { account_id, why });
    }
    Ok(blocked)
}
