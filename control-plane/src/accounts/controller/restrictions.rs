//! Fetches the restrictions that tenants impose, so that they survive the loss of their cell.

use crate::{
    accounts::plan::restrictions::collect,
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{DirectoryError, format::V13},
};
use bulkhead_model::{AccountId, CellId};
use futures::FutureExt as _;
use std::collections::BTreeMap;
use tokio::time::Instant;

pub struct CollectRestrictions {
    cx: Context,
    /// The time of the report that was last acted on.
    handled: BTreeMap<CellId, Instant>,
}

impl CollectRestrictions {
    pub fn new(cx: Context) -> Self {
        Self { cx, handled: BTreeMap::new() }
    }
}

impl PerCell for CollectRestrictions {
    const NAME: &'static str = "restrictions";
    const RUNS_ON_HOLD: bool = true;

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let cells = self.cx.directory.local_cells()?;
        self.handled.retain(|cell, _| cells.contains_key(cell));

        let mut round = Round::new();
        for cell in cells.keys().filter(|_| self.cx.directory.replica().version() >= V13) {
            let Some(report) = self.cx.watch.report(cell) else { continue };
            let accounts = report.pending().map(|pending| pending.unreported.clone()).unwrap_or_default();
            if !accounts.is_empty() && self.handled.insert(cell.clone(), report.asked) != Some(report.asked) {
                round.extend([(cell.clone(), collect_all(self.cx.clone(), cell.clone(), accounts).map(Ok).boxed())]);
            }
        }
        Ok(round)
    }
}

async fn collect_all(cx: Context, cell: CellId, accounts: Vec<AccountId>) {
    for account in accounts {
        if let Err(error) = collect(&cx.directory, &cx.cells, account, &cell).await {
            tracing::warn!(%account, %cell, %error, "cannot collect the account's restrictions; will retry");
            if error.silent_cell().is_some() {
                return;
            }
        }
    }
}
