//! Makes a cell serve a copy that may be missing changes: a standby, a copy kept after a move, or a restored backup.
//! All such activations must use this module.

use crate::{
    accounts::plan::restrictions::{LostChanges, record_loss},
    cell_client::transient_failure,
    context::Context,
    directory::read,
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{
    CellId, ClaimId, Epoch, Timestamp,
    api::cell::{ACTIVATE_COPY, ActivateCopy},
};
use bulkhead_transfer::{
    CellClient,
    call::{AccountStatus, TransferFailure},
};

#[derive(Clone, PartialEq, Eq)]
pub enum ActivationSource {
    /// A standby or kept copy. Unlike a backup, it is recent, so its replication rules and webhooks stay active unless
    /// they are known to have been removed.
    Copy {
        sync_point: Option<SyncPoint>,
        /// The cell that served the account before the failover. `None` if the copy had stopped following that cell.
        followed_cell: Option<CellId>,
    },
    /// A restored backup, with the time at which it was taken.
    Backup(Timestamp),
}

/// Makes the cell serve the account at `epoch`, from the copy that started at `copy_epoch`. In the same atomic step,
/// the cell applies the account's restrictions, pauses its lifecycle rules and postpones its pending KMS key deletions.
pub async fn activate_copy(
    cx: &Context,
    cell_client: &CellClient,
    source: ActivationSource,
    copy_epoch: Epoch,
    epoch: Epoch,
    last_claim: ClaimId,
) -> Result<AccountStatus, TransferFailure> {
    let CellClient { account, cell, .. } = cell_client;
    let pauses_replication_and_webhooks = matches!(source, ActivationSource::Backup(_));
    let (lost_since, followed_cell) = match source {
        ActivationSource::Copy { sync_point, followed_cell } => (
            sync_point.map(|sync_point| sync_point.at).unwrap_or_default(),
            confirm_followed_cell(cx, cell_client, followed_cell).await?,
        ),
        ActivationSource::Backup(taken_at) => (taken_at, None),
    };

    let loss = LostChanges {
        since: lost_since,
        cell: followed_cell,
        feed_position: cell_client.status().await?.next_feed_entry.unwrap_or(0),
    };
    record_loss(&cx.directory, *account, loss, cx.env.clock.wall_time()).await.map_err(transient_failure)?;

    let restrictions =
        read::restrictions(&cx.directory.linearizable_view().await.map_err(transient_failure)?, Some(*account));
    let activation = ActivateCopy {
        copy_start_epoch: copy_epoch,
        epoch,
        last_claim,
        restrictions: restrictions.map_err(transient_failure)?,
        pauses_replication_and_webhooks,
    };

    cx.cell_admin.call(cell, ACTIVATE_COPY.with_ids(account), &activation).await.map_err(transient_failure)?;
    cell_client.status().await
}

/// Returns the cell whose change feed the copy has followed, or `None` if that is uncertain. `recorded_source` is the
/// cell according to the directory, which may be wrong after a recovery.
async fn confirm_followed_cell(
    cx: &Context,
    copy_client: &CellClient,
    recorded_source: Option<CellId>,
) -> Result<Option<CellId>, TransferFailure> {
    let reported_source =
        cx.cell_admin.source_of_copy(&copy_client.cell, copy_client.account).await.map_err(transient_failure)?;
    let is_on_hold = read::is_on_hold(&cx.directory.local_view()).map_err(transient_failure)?;
    Ok(recorded_source.filter(|cell| !is_on_hold && reported_source.is_none_or(|source| source == *cell)))
}
