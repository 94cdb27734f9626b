//! Finishes the recoveries of cells: checks their accounts, and handles expelled nodes that return.

mod checkpoints;
mod expelled_writes;

pub use checkpoints::WriteCheckpoints;
pub use expelled_writes::SaveExpelledWrites;

use super::plan::{
    accounts::{self, CheckError, Verdict},
    expelled,
};
use crate::{
    cell_client::summary::CellReport,
    context::{Context, controller::Controller},
    directory::{record::Cell, rules::cell},
    limits::{ACCOUNTS_CHECKED_AT_ONCE, RECONCILE_INTERVAL},
};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{IndexRecovery, UncheckedAccount},
};
use bulkhead_service::jobs::Job;
use futures::{FutureExt as _, StreamExt as _, stream};
use std::{collections::BTreeMap, time::Duration};

pub struct FinishCellRecoveries {
    cx: Context,
    /// For each expelled node, the log position up to which its revocations have been imported.
    imported: BTreeMap<(CellId, NodeId), u64>,
}

impl FinishCellRecoveries {
    pub fn new(cx: Context) -> Self {
        Self { cx, imported: BTreeMap::new() }
    }

    async fn handle_expelled(&mut self, id: &CellId, cell: &Cell, report: &CellReport) -> Result<(), CheckError> {
        expelled::inform(&self.cx, id, &cell.nodes, report).await?;

        for node in &cell.nodes {
            let Some(status) = report.status_of(node.node).filter(|status| status.is_expelled()) else { continue };
            let key = (id.clone(), node.node);
            if self.imported.get(&key) != Some(&status.applied) {
                expelled::import_restrictions(&self.cx, id, node).await?;
                self.imported.insert(key, status.applied);
            }
        }
        Ok(())
    }
}

impl Job for FinishCellRecoveries {
    const NAME: &'static str = "cell recoveries";
    type Error = CheckError;

    async fn step(&mut self) -> Result<Duration, CheckError> {
        let cells = self.cx.directory.local_cells()?;
        self.imported.retain(|(id, expelled), _| {
            cells.get(id).is_some_and(|cell| cell.nodes.iter().any(|node| node.node == *expelled))
        });

        let mut result = Ok(());
        for (id, cell) in cells.iter().filter(|(_, record)| cell::runs(&record.state)) {
            let Some(report) = self.cx.watch.report(id) else { continue };
            let recorded = expelled::record(&self.cx, id, &report).await.map_err(CheckError::from);
            let may_check = recorded.is_ok();
            result = result.and(recorded).and(self.handle_expelled(id, cell, &report).boxed().await);

            if let Some(recovery) = report.recovery().filter(|recovery| may_check && !recovery.is_finished) {
                result = result.and(check_accounts(&self.cx, id, recovery).boxed().await);
            }
        }
        result.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for FinishCellRecoveries {
    /// The directory's own recovery waits for this one.
    const RUNS_ON_HOLD: bool = true;
}

async fn check_accounts(cx: &Context, cell: &CellId, recovery: &IndexRecovery) -> Result<(), CheckError> {
    // The cell creates another key pair if the surviving index lacks one.
    cx.cells.forget_keys(cell);
    let pending = accounts::pending(cx, cell).await?;
    let checks = stream::iter(pending).map(|unchecked| check(cx, cell, unchecked, recovery).boxed());
    let results: Vec<_> = checks.buffer_unordered(ACCOUNTS_CHECKED_AT_ONCE).collect().await;
    if !results.into_iter().collect::<Result<Vec<_>, _>>()?.contains(&false) {
        checkpoints::write(cx, cell).await?;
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
