//! Finds the writes that a failover left behind.

pub mod activation;
pub(crate) mod names;

use crate::{
    accounts::plan::lost_changes,
    context::Context,
    directory::{
        read,
        record::{gone, moves::FailoverRecord},
    },
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_moves::{
    Link, Presence,
    call::Failure,
    rescue::{Rescue, Search},
};
use bulkhead_replica::{Reader, StoreError};

/// The directory's information about the failover that removed an account from a cell.
pub struct LastFailover {
    pub record: Option<FailoverRecord>,
    /// Whether the account still has everything that the standby had. A later failover, restore or cell recovery may have lost more.
    pub has_all_sent: bool,
}

impl LastFailover {
    /// `epoch` is the last one that the cell has served.
    pub fn read(view: &dyn Reader, account: AccountId, cell: &CellId, epoch: Epoch) -> Result<Self, StoreError> {
        // A directory that was recovered from an older snapshot may have the record of an earlier failover.
        let record = super::read::failover(view, account, cell)?.filter(|record| record.epoch >= epoch);
        let last = read::moves::failovers(view, account)?.into_iter().map(|(_, record)| record.epoch).max();
        let created = read::account(view, account)?.map(|known| known.created);
        let restrictions = read::restrictions(view, Some(account))?;
        let is_continued = |record: &FailoverRecord| {
            let has_later_loss =
                lost_changes::losses(&restrictions).any(|(source, at)| at >= record.at && source != Some(cell));
            last == Some(record.epoch) && created.is_some_and(|at| at <= record.at) && !has_later_loss
        };
        Ok(Self { has_all_sent: record.as_ref().is_some_and(is_continued), record })
    }

    /// A pass over the versions that changed after the standby's position, or over all versions if that position is unknown or says too little.
    pub fn rescue<'l>(&self, deposed: &'l Link, home: &'l Link) -> Rescue<'l> {
        let failed_over = self.record.as_ref().map(|record| record.at);
        let position = self.record.as_ref().and_then(|record| record.position.clone());
        let feed = position.filter(|_| self.has_all_sent).map(|position| Search::Feed(position.into()));
        Rescue { deposed, home, search: Some(feed.unwrap_or(Search::ALL)), failed_over }
    }
}

/// A link to a returned cell that has a written-off or purged account. The account's own cell is preferred.
pub async fn returned_home(cx: &Context, account: AccountId) -> Result<Option<Link>, Failure> {
    let transient = |error: StoreError| Failure::Transient(error.to_string());
    let view = cx.directory.local_view();
    let is_purged = read::tombstones::purged(&view, account).map_err(transient)?.is_some();
    let own = read::written_off(&view, account).map_err(transient)?.map(|record| record.cell).filter(|_| !is_purged);
    let mut cells = read::written_off_cells(&view).map_err(transient)?;
    drop(view);

    cells.retain(|(_, known)| matches!(known.rescue, gone::Rescue::Running(_)));
    cells.sort_by_key(|(cell, _)| Some(cell) != own.as_ref());
    for (cell, _) in cells {
        let link = cx.cells.paired_link(&cell, account, None).await?;
        if Some(&cell) == own.as_ref() || matches!(link.status().await?.presence, Presence::Fenced { .. }) {
            return Ok(Some(link));
        }
    }
    Ok(None)
}
