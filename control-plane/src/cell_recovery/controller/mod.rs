//! Finishes the recoveries of cells: checks each account before it is served again, and handles nodes that were
//! expelled (excluded by the recovery) and have become reachable again.

mod expelled_writes;
mod freshness_markers;

pub use expelled_writes::ExpelledWritesSaver;
pub use freshness_markers::FreshnessMarkerWriter;

use super::plan::{
    accounts::{self, AccountCheckError, AccountVerdict},
    expelled,
};
use crate::{
    cell_client::summary::CellReport,
    context::{Context, controller::Controller},
    directory::{record::Cell, rules::cell},
    limits::{CONCURRENT_ACCOUNT_CHECKS, RECONCILE_INTERVAL},
};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{FINISH_RECOVERY, IndexRecovery, MARK_ACCOUNT_CHECKED, UncheckedAccount},
};
use bulkhead_service::jobs::Job;
use futures::{FutureExt as _, StreamExt as _, stream};
use std::{collections::BTreeMap, time::Duration};

pub struct CellRecoveryController {
    cx: Context,
    /// For each expelled node, the Raft log index up to which its restrictions have been imported.
    imported_log_indexes: BTreeMap<(CellId, NodeId), u64>,
}

impl CellRecoveryController {
    pub fn new(cx: Context) -> Self {
        Self { cx, imported_log_indexes: BTreeMap::new() }
    }

    async fn handle_expelled_nodes(
        &mut self,
        id: &CellId,
        cell: &Cell,
        report: &CellReport,
    ) -> Result<(), AccountCheckError> {
        expelled::notify_expelled_nodes(&self.cx, id, &cell.nodes, report).await?;

        for node in &cell.nodes {
            let Some(status) = report.status_of(node.node).filter(|status| status.is_expelled()) else { continue };
            let key = (id.clone(), node.node);
            if self.imported_log_indexes.get(&key) != Some(&status.applied_index) {
                expelled::import_restrictions(&self.cx, id, node).await?;
                self.imported_log_indexes.insert(key, status.applied_index);
            }
        }

        Ok(())
    }
}

impl Job for CellRecoveryController {
    const NAME: &'static str = "cell recoveries";
    type Error = AccountCheckError;

    async fn step(&mut self) -> Result<Duration, AccountCheckError> {
        let cells = self.cx.directory.local_cells()?;
        self.imported_log_indexes.retain(|(id, expelled_node), _| {
            cells.get(id).is_some_and(|cell| cell.nodes.iter().any(|node| node.node == *expelled_node))
        });

        let mut result = Ok(());
        for (id, cell) in cells.iter().filter(|(_, record)| cell::should_run(&record.state)) {
            let Some(report) = self.cx.cell_monitor.recent_report(id) else { continue };
            let record_result =
                expelled::record_expelled_nodes(&self.cx, id, &report).await.map_err(AccountCheckError::from);
            let can_check_accounts = record_result.is_ok();
            result = result.and(record_result).and(self.handle_expelled_nodes(id, cell, &report).boxed().await);

            if let Some(recovery) =
                report.latest_recovery().filter(|recovery| can_check_accounts && !recovery.is_finished)
            {
                result = result.and(check_accounts(&self.cx, id, recovery).boxed().await);
            }
        }

        result.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for CellRecoveryController {
    /// Runs even while the directory (the control plane's database) is on hold after its own recovery, because the hold
    /// does not end until the recoveries of cells have finished.
    const RUNS_ON_HOLD: bool = true;
}

async fn check_accounts(cx: &Context, cell: &CellId, recovery: &IndexRecovery) -> Result<(), AccountCheckError> {
    // Discard the public keys of the cell that the control plane has cached, because the cell creates a new key pair if
    // the index from which it was recovered has none.
    cx.cell_admin.evict_cached_keys(cell);
    let unchecked_accounts = accounts::unchecked_accounts(cx, cell).await?;
    let checks = stream::iter(unchecked_accounts)
        .map(|unchecked_account| check_account(cx, cell, unchecked_account, recovery).boxed());
    let results: Vec<_> = checks.buffer_unordered(CONCURRENT_ACCOUNT_CHECKS).collect().await;
    if !results.into_iter().collect::<Result<Vec<_>, _>>()?.contains(&false) {
        freshness_markers::write_freshness_marker(cx, cell).await?;
        cx.cell_admin.call(cell, FINISH_RECOVERY, &()).await?;
    }
    Ok(())
}

/// Evaluates one account of a recovered cell and acts on the verdict. Returns false if the account must be checked
/// again.
async fn check_account(
    cx: &Context,
    cell: &CellId,
    unchecked_account: UncheckedAccount,
    recovery: &IndexRecovery,
) -> Result<bool, AccountCheckError> {
    match accounts::evaluate(cx, cell, &unchecked_account).await? {
        AccountVerdict::Blocked(_) | AccountVerdict::MayLackOlderData(_) => return Ok(false),
        AccountVerdict::FinishOutboundMove(running_move) => {
            return accounts::finish_outbound_move(cx, unchecked_account.account, &running_move).await.map(|()| false);
        }
        AccountVerdict::CancelReturnMove(running_move) => {
            return accounts::cancel_return_move(cx, unchecked_account.account, &running_move).await.map(|()| false);
        }
        AccountVerdict::IncompleteInboundMove(inbound_move) => {
            return accounts::abort_inbound_move(cx, unchecked_account.account, &inbound_move).await.map(|()| false);
        }
        AccountVerdict::MovedAway(epoch) => {
            accounts::keep_as_stale_copy(cx, cell, unchecked_account.account, epoch).await?
        }
        AccountVerdict::NoAction => {}
        AccountVerdict::AheadOfDirectory => {
            accounts::record_loss_and_sync_restrictions(cx, cell, &unchecked_account, recovery).await?
        }
        AccountVerdict::Serve(epoch) => {
            accounts::return_to_service(cx, cell, &unchecked_account, epoch, recovery).await?
        }
    }

    cx.cell_admin.call(cell, MARK_ACCOUNT_CHECKED.with_ids(&unchecked_account.account), &()).await?;
    Ok(true)
}
