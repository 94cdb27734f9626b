//! Fetches the restrictions that tenants impose, so that they survive the loss of their cell.

use crate::{
    accounts::plan::restrictions::collect,
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{DirectoryError, format::V13, keys::Unsettled, read},
};
use bulkhead_model::{AccountId, CellId, restrictions::Restrictions};
use futures::FutureExt as _;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

type Delivered = Mutex<BTreeMap<AccountId, Restrictions>>;

pub struct CollectRestrictions {
    cx: Context,
    /// The time of the report that was last acted on.
    handled: BTreeMap<CellId, Instant>,
    /// The restrictions that each account's cell has received during the directory's recovery.
    delivered: Arc<Delivered>,
}

impl CollectRestrictions {
    pub fn new(cx: Context) -> Self {
        Self { cx, handled: BTreeMap::new(), delivered: Arc::default() }
    }

    /// The accounts with new restrictions, by cell. The controller of accounts does not deliver them during a hold.
    fn undelivered(&self) -> Result<BTreeMap<CellId, Vec<AccountId>>, DirectoryError> {
        let view = self.cx.directory.local_view();
        let mut due = BTreeMap::<_, Vec<_>>::new();
        if !read::is_on_hold(&view)? {
            self.delivered.lock().clear();
            return Ok(due);
        }

        for unsettled in self.cx.directory.local_unsettled()? {
            let account = match unsettled {
                Unsettled::Settings(account) => Some(account),
                Unsettled::Key(key) => read::key(&view, &key)?.map(|key| key.account),
                Unsettled::Account(_) | Unsettled::Limits(_) | Unsettled::Bucket(_) => None,
            };
            if let Some(account) = account
                && let Some(record) = read::account(&view, account)?
                && self.delivered.lock().get(&account) != Some(&read::restrictions(&view, Some(account))?)
            {
                due.entry(record.cell).or_default().push(account);
            }
        }
        Ok(due)
    }
}

impl PerCell for CollectRestrictions {
    const NAME: &'static str = "restrictions";
    const RUNS_ON_HOLD: bool = true;

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let cells = self.cx.directory.local_cells()?;
        self.handled.retain(|cell, _| cells.contains_key(cell));

        let mut round = Round::new();
        let mut undelivered = self.undelivered()?;
        for cell in cells.keys().filter(|_| self.cx.directory.replica().version() >= V13) {
            let Some(report) = self.cx.watch.report(cell) else { continue };
            let Some(pending) = report.pending() else { continue };
            let accounts = [pending.unreported.clone(), undelivered.remove(cell).unwrap_or_default()].concat();
            if !accounts.is_empty() && self.handled.insert(cell.clone(), report.asked) != Some(report.asked) {
                let work = collect_all(self.cx.clone(), cell.clone(), accounts, Arc::clone(&self.delivered));
                round.extend([(cell.clone(), work.boxed())]);
            }
        }
        Ok(round)
    }
}

async fn collect_all(
    cx: Context,
    cell: CellId,
    accounts: Vec<AccountId>,
    delivered: Arc<Delivered>,
) -> Result<(), DirectoryError> {
    for account in accounts {
        let known = read::restrictions(&cx.directory.local_view(), Some(account))?;
        match collect(&cx.directory, &cx.cells, account, &cell, false).await {
            Ok(()) => drop(delivered.lock().insert(account, known)),
            Err(error) => {
                tracing::warn!(%account, %cell, %error, "cannot collect the account's restrictions; will retry");
                if error.silent_cell().is_some() {
                    break;
                }
            }
        }
    }
    Ok(())
}
