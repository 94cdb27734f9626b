//! Copies restrictions (records of access that a tenant has withdrawn) from cells to the directory (the control plane's
//! database), so that they survive the loss of a cell.

use crate::{
    accounts::plan::restrictions::import_from_cell,
    context::{
        Context,
        per_cell_controller::{CellSteps, PerCellController},
    },
    directory::{DirectoryError, keys::PendingItem, read},
};
use bulkhead_model::{AccountId, CellId, restrictions::Restrictions};
use futures::FutureExt as _;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

type DeliveredRestrictions = Mutex<BTreeMap<AccountId, Restrictions>>;

pub struct RestrictionCollector {
    cx: Context,
    /// For each cell, the time at which its last processed status report was fetched.
    last_processed_report_times: BTreeMap<CellId, Instant>,
    /// The restrictions that have been sent to each account's cell while the directory is on hold (being recovered), so
    /// that they are not sent again.
    delivered: Arc<DeliveredRestrictions>,
}

impl RestrictionCollector {
    pub fn new(cx: Context) -> Self {
        Self { cx, last_processed_report_times: BTreeMap::new(), delivered: Arc::default() }
    }

    /// Returns the accounts whose cell has not received their latest restrictions, grouped by cell. The result is empty
    /// unless the directory is on hold after a recovery, because the account controller sends restrictions at all other
    /// times.
    fn accounts_with_undelivered_restrictions(&self) -> Result<BTreeMap<CellId, Vec<AccountId>>, DirectoryError> {
        let view = self.cx.directory.local_view();
        let mut accounts_by_cell = BTreeMap::<_, Vec<_>>::new();
        if !read::is_on_hold(&view)? {
            self.delivered.lock().clear();
            return Ok(accounts_by_cell);
        }

        for item in self.cx.directory.local_pending_items()? {
            let account = match item {
                PendingItem::Settings(account) => Some(account),
                PendingItem::AccessKey(key) => read::access_key(&view, &key)?.map(|key| key.account),
                PendingItem::Account(_) | PendingItem::Limits(_) | PendingItem::BucketClaim(_) => None,
            };

            if let Some(account) = account
                && let Some(record) = read::account(&view, account)?
                && self.delivered.lock().get(&account) != Some(&read::restrictions(&view, Some(account))?)
            {
                accounts_by_cell.entry(record.cell).or_default().push(account);
            }
        }

        Ok(accounts_by_cell)
    }
}

impl PerCellController for RestrictionCollector {
    const NAME: &'static str = "restrictions";
    const RUNS_ON_HOLD: bool = true;

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let cells = self.cx.directory.local_cells()?;
        self.last_processed_report_times.retain(|cell, _| cells.contains_key(cell));

        let mut steps = CellSteps::new();
        let mut undelivered = self.accounts_with_undelivered_restrictions()?;
        for cell in cells.keys() {
            let Some(report) = self.cx.cell_monitor.recent_report(cell) else { continue };
            let Some(accounts_needing_action) = report.accounts_needing_action() else { continue };
            let accounts = [
                accounts_needing_action.with_unreported_restrictions.clone(),
                undelivered.remove(cell).unwrap_or_default(),
            ]
            .concat();
            if !accounts.is_empty()
                && self.last_processed_report_times.insert(cell.clone(), report.polled_at) != Some(report.polled_at)
            {
                let work = collect_restrictions(self.cx.clone(), cell.clone(), accounts, Arc::clone(&self.delivered));
                steps.extend([(cell.clone(), work.boxed())]);
            }
        }

        Ok(steps)
    }
}

async fn collect_restrictions(
    cx: Context,
    cell: CellId,
    accounts: Vec<AccountId>,
    delivered: Arc<DeliveredRestrictions>,
) -> Result<(), DirectoryError> {
    for account in accounts {
        let restrictions = read::restrictions(&cx.directory.local_view(), Some(account))?;
        match import_from_cell(&cx.directory, &cx.cell_admin, account, &cell, false).await {
            Ok(()) => drop(delivered.lock().insert(account, restrictions)),
            Err(error) => {
                tracing::warn!(%account, %cell, %error, "cannot collect the account's restrictions; will retry");
                if error.unresponsive_cell().is_some() {
                    break;
                }
            }
        }
    }

    Ok(())
}
