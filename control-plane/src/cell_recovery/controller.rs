//! Finishes the recoveries of cells: checks their accounts, and informs expelled nodes that return.

use super::plan::accounts::{self, CheckError, Verdict};
use crate::{
    accounts::command::MergeRestrictions,
    cell_client::{CellError, summary::CellReport},
    context::{Context, controller::Controller},
    directory::{DirectoryError, format::V13, read, record::Cell},
    limits::{ACCOUNTS_CHECKED_AT_ONCE, RECONCILE_INTERVAL},
};
use bulkhead_model::{
    CellId,
    api::cell::{IndexRecovery, UncheckedAccount},
    restrictions::{Restrictions, Subject},
};
use bulkhead_service::jobs::Job;
use futures::{FutureExt as _, StreamExt as _, stream};
use std::time::Duration;

pub struct FinishCellRecoveries(pub Context);

impl Job for FinishCellRecoveries {
    const NAME: &'static str = "cell recoveries";
    type Error = CheckError;

    async fn step(&mut self) -> Result<Duration, CheckError> {
        let cx = &self.0;
        let mut result = Ok(());
        for (id, cell) in cx.directory.local_cells()?.iter() {
            let Some(report) = cx.watch.report(id) else { continue };
            let is_recorded = record_expulsions(cx, id, &report).await;
            let may_check = is_recorded.is_ok();
            result = result.and(is_recorded).and(inform_expelled(cx, (id, cell), &report).await);
            if let Some(recovery) = report.recovery().filter(|recovery| may_check && !recovery.is_finished) {
                result = result.and(check_accounts(cx, id, recovery).boxed().await);
            }
        }
        result.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for FinishCellRecoveries {
    /// The directory's own recovery waits for this one.
    const RUNS_ON_HOLD: bool = true;
}

/// The expelled nodes may be a majority, and may start again while all survivors are down.
async fn record_expulsions(cx: &Context, id: &CellId, report: &CellReport) -> Result<(), CheckError> {
    let Some(recovery) = report.recovery().filter(|_| cx.directory.replica().version() >= V13) else { return Ok(()) };
    let known = fleet_restrictions(cx)?;
    let mut restrictions = known.clone();
    for &node in recovery.expelled.iter().filter(|node| !known.is_expelled(id, **node)) {
        restrictions.impose(Subject::ExpelledNode { cell: id.clone(), node }, cx.env.clock.wall());
    }

    if restrictions != known {
        let restrictions = restrictions.newer_than(&known);
        let merge = MergeRestrictions { account: None, restrictions, needs_delivery: false };
        cx.directory.propose(merge).await.map_err(CellError::from)?;
    }
    Ok(())
}

fn fleet_restrictions(cx: &Context) -> Result<Restrictions, CellError> {
    Ok(read::restrictions(&cx.directory.local_view(), None).map_err(DirectoryError::from)?)
}

/// An expelled node normally learns that from a survivor, but may reach none of them.
async fn inform_expelled(cx: &Context, (id, cell): (&CellId, &Cell), report: &CellReport) -> Result<(), CheckError> {
    let restrictions = fleet_restrictions(cx)?;
    for node in &cell.nodes {
        let is_expelled = restrictions.is_expelled(id, node.node)
            || report.recovery().is_some_and(|recovery| recovery.expelled.contains(&node.node));
        let mut statuses = report.nodes.iter().flat_map(|answer| &answer.status);
        if is_expelled && statuses.any(|status| status.node == node.node && !status.wiped) {
            cx.cells.expel(id, node.admin, &[node.node]).await?;
        }
    }
    Ok(())
}

async fn check_accounts(cx: &Context, cell: &CellId, recovery: &IndexRecovery) -> Result<(), CheckError> {
    // The cell creates another key pair if the surviving index lacks one.
    cx.cells.forget_keys(cell);
    let pending = accounts::pending(cx, cell).await?;
    let checks = stream::iter(pending).map(|unchecked| check(cx, cell, unchecked, recovery).boxed());
    let results: Vec<_> = checks.buffer_unordered(ACCOUNTS_CHECKED_AT_ONCE).collect().await;
    if !results.into_iter().collect::<Result<Vec<_>, _>>()?.contains(&false) {
        cx.cells.finish_recovery(cell).await?;
    }
    Ok(())
}

/// Returns false if the account must be checked again.
async fn check(
    cx: &Context,
    cell: &CellId,
    unchecked: UncheckedAccount,
    recovery: &IndexRecovery,
) -> Result<bool, CheckError> {
    match accounts::judge(cx, cell, &unchecked).await? {
        Verdict::Blocked(_) | Verdict::Incomplete(_) => return Ok(false),
        Verdict::Departing(running) => {
            return accounts::finish_departure(cx, unchecked.account, &running).await.map(|()| false);
        }
        Verdict::Returning(running) => {
            return accounts::cancel_return(cx, unchecked.account, &running).await.map(|()| false);
        }
        Verdict::IncompleteArrival(arrival) => {
            return accounts::end_arrival(cx, unchecked.account, &arrival).await.map(|()| false);
        }
        Verdict::Departed(epoch) => accounts::keep_as_stale_copy(cx, cell, unchecked.account, epoch).await?,
        Verdict::Leave => {}
        Verdict::Ahead => accounts::restrict(cx, cell, &unchecked, recovery).await?,
        Verdict::Serve(epoch) => accounts::serve(cx, cell, &unchecked, epoch, recovery).await?,
    }
    cx.cells.mark_checked(cell, unchecked.account).await?;
    Ok(true)
}
