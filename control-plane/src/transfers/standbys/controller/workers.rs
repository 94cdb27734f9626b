//! Runs a worker for every standby, and for every failover that is under way.

use super::{failovers, keep};
use crate::{
    cell_client::CellError,
    context::{Context, workers::Pool},
    directory::{
        DirectoryError, read,
        record::moves::{Phase, Purpose},
    },
    transfers::moves,
};
use bulkhead_model::{AccountId, CellId};
use futures::{FutureExt as _, future::BoxFuture};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::Semaphore;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Standby(AccountId, CellId),
    Failover(AccountId),
}

/// The controller of standbys and failovers.
pub struct Standbys {
    /// Bounds how many accounts are read in full at a time.
    pub inspections: Arc<Semaphore>,
}

impl Pool for Standbys {
    const NAME: &'static str = "standbys";
    const RUNS_ON_HOLD: bool = true;
    type Work = Work;
    type Error = CellError;

    fn due(&mut self, cx: &Context, _: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = &cx.directory.local_view();
        let failovers =
            moves::read::all_running(view)?.into_iter().filter(|(_, record)| record.purpose == Purpose::Failover);
        let mut due: Vec<Work> = failovers.map(|(account, _)| Work::Failover(account)).collect();
        let is_on_hold = read::is_on_hold(view)?;
        for ((account, cell), copy) in read::moves::all_copies(view)? {
            // While a recovery waits for cells, standbys only follow.
            let follows = matches!(copy.phase(), Some(Phase::Copying | Phase::Following));
            if copy.standby.is_some() && (!is_on_hold || follows && read::account(view, account)?.is_some()) {
                due.push(Work::Standby(account, cell));
            }
        }
        Ok(due)
    }

    fn worker(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), CellError>> {
        let inspections = Arc::clone(&self.inspections);
        Box::pin(async move {
            match &work {
                Work::Standby(account, cell) => keep(&cx, (*account, cell), &inspections).boxed().await,
                Work::Failover(account) => failovers::finish(&cx, *account).boxed().await,
            }
        })
    }
}
