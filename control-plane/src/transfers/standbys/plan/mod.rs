//! Helpers for failovers: prepares the search for writes that remained in an account's previous cell (the deposed
//! cell), and finds a written-off cell that has come back.

pub mod activation;
pub(crate) mod buckets_and_keys;
pub mod unsent_writes;

use crate::{
    accounts::plan::lost_changes,
    context::Context,
    directory::{
        read,
        record::{disaster_recovery, moves::FailoverRecord},
    },
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, CellClient,
    call::TransferFailure,
    unsent_writes::{SearchCursor, UnsentWriteSearch},
};

/// The directory's information about the failover that removed an account from a cell.
pub struct LastFailover {
    pub record: Option<FailoverRecord>,
    /// Whether the account still has every change that the standby had received. A later failover, restore or cell
    /// recovery may have lost some of them.
    pub has_no_later_loss: bool,
}

impl LastFailover {
    /// Reads the failover from the directory. `epoch` is the last epoch at which the cell served the account.
    pub fn read(view: &dyn StateReader, account: AccountId, cell: &CellId, epoch: Epoch) -> Result<Self, StoreError> {
        // Ignore the record of an earlier failover, which a directory that was recovered from an older snapshot may
        // still have.
        let record = super::read::failover(view, account, cell)?.filter(|record| record.epoch >= epoch);
        let last_epoch = read::moves::failovers(view, account)?.into_iter().map(|(_, record)| record.epoch).max();
        let created_at = read::account(view, account)?.map(|account_record| account_record.created_at);
        let restrictions = read::restrictions(view, Some(account))?;

        let is_without_later_loss = |record: &FailoverRecord| {
            let has_later_loss = lost_changes::recorded_losses(&restrictions)
                .any(|(source, at)| at >= record.failed_over_at && source != Some(cell));
            last_epoch == Some(record.epoch)
                && created_at.is_some_and(|at| at <= record.failed_over_at)
                && !has_later_loss
        };

        Ok(Self { has_no_later_loss: record.as_ref().is_some_and(is_without_later_loss), record })
    }

    /// Creates a search of the deposed cell for the versions that changed after the last change that the standby
    /// received. The search covers all versions if that change feed position is unknown, or if the account may since
    /// have lost earlier changes.
    pub fn unsent_write_search<'l>(
        &self,
        deposed_client: &'l CellClient,
        serving_client: &'l CellClient,
    ) -> UnsentWriteSearch<'l> {
        let failed_over_at = self.record.as_ref().map(|record| record.failed_over_at);
        let position = self.record.as_ref().and_then(|record| record.feed_position.clone());
        let feed_cursor =
            position.filter(|_| self.has_no_later_loss).map(|position| SearchCursor::Feed(position.into()));
        UnsentWriteSearch {
            deposed_cell: deposed_client,
            serving_cell: serving_client,
            cursor: Some(feed_cursor.unwrap_or(SearchCursor::FULL_SCAN)),
            failed_over_at,
        }
    }
}

/// Returns a client for a written-off cell that has come back and has the data of a written-off or purged account. The
/// cell that last served the account is preferred.
pub async fn client_for_returned_cell(cx: &Context, account: AccountId) -> Result<Option<CellClient>, TransferFailure> {
    let transient = |error: StoreError| TransferFailure::Transient(error.to_string());
    let view = cx.directory.local_view();
    let is_purged = read::tombstones::purged_account(&view, account).map_err(transient)?.is_some();
    let last_cell =
        read::written_off_account(&view, account).map_err(transient)?.map(|record| record.cell).filter(|_| !is_purged);
    let mut cells = read::written_off_cells(&view).map_err(transient)?;
    drop(view);

    cells.retain(|(_, cell_record)| {
        matches!(cell_record.unsent_writes_state, disaster_recovery::UnsentWritesState::Running(_))
    });

    cells.sort_by_key(|(cell, _)| Some(cell) != last_cell.as_ref());
    for (cell, _) in cells {
        let cell_client = cx.cell_admin.transfer_client_for_peer(&cell, account, None).await?;
        if Some(&cell) == last_cell.as_ref()
            || matches!(cell_client.status().await?.presence, AccountPresence::Fenced { .. })
        {
            return Ok(Some(cell_client));
        }
    }

    Ok(None)
}
