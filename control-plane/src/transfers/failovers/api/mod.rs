//! `POST /v1/accounts/{account}/failover`.

mod backups;
mod other_copies;
mod revival;

use crate::{
    context::Context,
    directory::{
        format::V13,
        read,
        record::moves::{Phase, Purpose},
    },
    http::{
        error::{Failure, Reply},
        extract::{Body, Id},
        routes::Routes,
    },
    transfers::{
        moves,
        standbys::{
            api::{copies, is_lost, known, propose},
            command::StandbyCommand,
            endpoints,
        },
    },
};
use axum::{Json, extract::State};
use bulkhead_api::{AccountMove, BeginFailover};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::Presence;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::FAIL_OVER, fail_over)
}

async fn fail_over(
    State(cx): State<Context>,
    Id(id): Id<AccountId>,
    Body(wanted): Body<BeginFailover>,
) -> Reply<AccountMove> {
    cx.relies_on_routing().await?;
    if let Some(revived) = revival::run(&cx, id, &wanted).await? {
        return Ok(Json(revived));
    }
    let view = cx.directory.view().await?;
    let home = known(&view, id)?.cell;
    let running = read::moves::running(&view, id)?;
    let mut following: Vec<_> = read::moves::copies(&view, id)?
        .into_iter()
        .filter(|(_, copy)| copy.phase() == Some(Phase::Following))
        .map(|(cell, _)| cell)
        .collect();
    drop(view);
    let switching = running.filter(|record| record.purpose != Purpose::Move).map(|record| record.state.to);
    if wanted.to.as_ref() == Some(&home) || switching.as_ref() == Some(&home) {
        if switching.is_none()
            && let Err(why) = moves::plan::status(&cx, &home, id).await
        {
            return Err(copies::refused(id, format!("it is already in cell {home}, which does not answer: {why}")));
        }
        return moves::api::show(State(cx), Id(id)).await;
    }
    let mut warnings = Vec::new();
    if !wanted.force {
        warnings = Box::pin(other_copies::check_recorded(&cx, id, &home)).await?;
    }
    following.extend(switching.clone());
    following.retain(|cell| wanted.to.as_ref().is_none_or(|to| to == cell));
    // If the account's cell has just returned, the failover need not leave any writes behind.
    let cells = read::cells(&cx.directory.local_view())?;
    cx.watch.recheck(&cx.cells, &cells, |cell| following.contains(cell) || *cell == home && !wanted.force).await;
    let mut furthest = None;
    let mut why = "no complete standby was found; see `bulkhead account standby`".to_owned();
    for cell in following {
        match moves::plan::status(&cx, &cell, id).await {
            // A fenced account is what a cell's recovery has left of the time before a switchover.
            Ok(status) if status.read_to.is_none() || matches!(status.presence, Presence::Fenced { .. }) => {
                why = format!("cell {cell} has lost its copy");
            }
            Ok(status) => furthest = furthest.max(Some((status.read_to, cell))),
            Err(silent) => why = format!("the standby's cell does not answer: {silent}"),
        }
    }
    if let Some((_, to)) = furthest {
        if wanted.force || is_lost(&cx, &home, id).await? {
            warnings.extend(other_copies::compare(&cx, id, &to).await?.warnings());
            warnings.extend(backups::compare(&cx, id, &home, &to, wanted.force).await?);
            propose(&cx, StandbyCommand::FailOver { account: id, to }).await?;
        } else if switching.is_none() {
            moves::plan::begin(&cx, id, Some(to)).await?;
        }
    } else {
        warnings.extend(fail_over_to_copy(&cx, id, &home, &wanted, why).await?);
    }
    let warning = (!warnings.is_empty()).then(|| warnings.join("; "));
    let Json(shown) = moves::api::show(State(cx), Id(id)).await?;
    Ok(Json(AccountMove { why: warning.or(shown.why), ..shown }))
}

/// Fails over an account that has no usable standby, for the reason `why`. Returns the warnings.
async fn fail_over_to_copy(
    cx: &Context,
    id: AccountId,
    home: &CellId,
    wanted: &BeginFailover,
    why: String,
) -> Result<Vec<String>, Failure> {
    let mut copy = copies::choose(cx, id, wanted, why).await?;
    if !wanted.force && !is_lost(cx, home, id).await? {
        let why = format!(
            "there is no complete standby, and cell {home} is still up; run `bulkhead account moves undo \
             {id}` to move the account back to cell {}",
            copy.link.cell
        );
        return Err(copies::refused(id, why));
    }

    let mut warnings = Vec::new();
    if !copy.is_stale {
        let mut comparison = other_copies::compare(cx, id, &copy.link.cell).await?;
        if wanted.to.is_none() && cx.directory.replica().version() >= V13 {
            copy.link = comparison.newer.take().unwrap_or(copy.link);
        }
        warnings.extend(comparison.warnings());
    }
    warnings.extend(backups::compare(cx, id, home, &copy.link.cell, wanted.force).await?);

    copies::fail_over(cx, home, copy).await?;
    Ok(warnings)
}
