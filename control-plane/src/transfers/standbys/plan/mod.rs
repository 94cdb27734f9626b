//! Finds the writes that a failover left behind.

pub mod activation;
pub(crate) mod names;

use crate::{
    context::Context,
    directory::{read, record::moves::FailoverRecord},
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_moves::{
    Link,
    call::Failure,
    rescue::{Rescue, Search},
};
use bulkhead_replica::{Reader, StoreError};

/// The directory's information about the failover that removed an account from a cell.
pub struct LastFailover {
    pub record: Option<FailoverRecord>,
    /// Whether the account still has everything that the standby had. A later failover or a restore from a backup may have lost more.
    pub has_all_sent: bool,
}

impl LastFailover {
    /// `epoch` is the last one that the cell has served.
    pub fn read(view: &dyn Reader, account: AccountId, cell: &CellId, epoch: Epoch) -> Result<Self, StoreError> {
        // A directory that was recovered from an older snapshot may have the record of an earlier failover.
        let record = super::read::failover(view, account, cell)?.filter(|record| record.epoch >= epoch);
        let last = read::moves::failovers(view, account)?.into_iter().map(|(_, record)| record.epoch).max();
        let created = read::account(view, account)?.map(|known| known.created);
        let is_continued =
            |record: &FailoverRecord| last == Some(record.epoch) && created.is_some_and(|at| at <= record.at);
        Ok(Self { has_all_sent: record.as_ref().is_some_and(is_continued), record })
    }

    /// A pass over the versions that changed after the standby's position, or over all versions if that position is unknown or says too little.
    pub fn rescue<'l>(&self, deposed: &'l Link, home: &'l Link) -> Rescue<'l> {
        let placed = self.record.as_ref().and_then(|record| Some((record.at, record.position.clone()?)));
        let failed_over = placed.as_ref().map(|(at, _)| *at);
        let feed = placed.filter(|_| self.has_all_sent).map(|(_, position)| Search::Feed(position.into()));
        Rescue { deposed, home, search: Some(feed.unwrap_or(Search::ALL)), failed_over }
    }
}

/// A link to the cell with which an account was written off, if that cell has returned.
pub async fn returned_home(cx: &Context, account: AccountId) -> Result<Option<Link>, Failure> {
    let find = || {
        let Some(record) = read::written_off(&cx.directory.local_view(), account)? else { return Ok(None) };
        cx.cells.returned_nodes(&record.cell).map(|nodes| nodes.map(|_| record.cell))
    };
    match find().map_err(|error| Failure::Transient(error.to_string()))? {
        Some(cell) => cx.cells.paired_link(&cell, account, None).await.map(Some),
        None => Ok(None),
    }
}
