//! Adds a standby of an account whose cell was written off (declared permanently lost) but is running again. A failover
//! to that standby recovers the whole account.

use super::{copies::failover_rejection, region_of};
use crate::{
    accounts::plan::restrictions,
    context::Context,
    directory::{command::Rejection, read},
    http::error::HttpError,
    transfers::{
        moves,
        standbys::{command::StandbyCommand, plan::client_for_returned_cell},
    },
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::ResourceAmounts};
use bulkhead_transfer::{
    AccountPresence,
    call::{AccountInventory, Call},
};

pub(super) async fn add_standby(cx: &Context, account: AccountId, to: Option<CellId>) -> Result<(), HttpError> {
    cx.require_directory_not_on_hold().await?;
    let source = client_for_returned_cell(cx, account).await.map_err(|error| failover_rejection(account, error))?;
    let source = source.ok_or(Rejection::NoSuchAccount(account))?;
    let cell =
        to.ok_or_else(|| failover_rejection(account, "the account was written off, so select a cell with --to"))?;

    let status = source.status().await.map_err(|error| failover_rejection(account, error))?;
    let AccountPresence::Fenced { epoch } = status.presence else {
        return Err(failover_rejection(
            account,
            format!("cell {} has not fenced the account; see `bulkhead health`", source.cell),
        ));
    };
    restrictions::import_from_cell(&cx.directory, &cx.cell_admin, account, &source.cell, true).await?;

    let inventory: AccountInventory =
        source.call(&Call::GetInventory).await.map_err(|reason| failover_rejection(account, reason))?;
    let view = cx.directory.linearizable_view().await?;
    for (name, _) in &inventory.buckets {
        if let Some(bucket) = read::bucket(&view, name)?.filter(|bucket| bucket.account != account)
            && read::account(&view, bucket.account)?.is_some_and(|owner| owner.cell == cell)
        {
            let owner = bucket.account;
            let reason =
                format!("account {owner} in cell {cell} has taken the bucket name {name}; select another cell");
            return Err(failover_rejection(account, reason));
        }
    }

    if read::moves::account_copy(&view, account, &cell)?
        .is_some_and(|copy| copy.standby_phase().is_some() && copy.start_epoch >= epoch)
    {
        return Ok(());
    }

    let target = read::cell(&view, &cell)?.ok_or_else(|| Rejection::NoSuchCell(cell.clone()))?;
    let region = region_of(cx, &view, &cell)?;
    let allowed_regions =
        read::restrictions(&view, Some(account))?.apply_to_regions(vec![region_of(cx, &view, &source.cell)?]);
    drop(view);
    if !allowed_regions.contains(&region) {
        return Err(failover_rejection(account, format!("{region} is not an allowed region for the account")));
    }

    let required = ResourceAmounts { accounts: 1, ..moves::plan::stored_usage(&status) };
    if let Some(reason) =
        target.capacity_usage(cx.cell_monitor.used_capacity(&cell, &target)).rejection_reason(required)
    {
        return Err(failover_rejection(account, format!("cell {cell}: {reason}")));
    }

    let presence = moves::plan::fetch_account_status(cx, &cell, account)
        .await
        .map_err(|reason| failover_rejection(account, reason))?
        .presence;
    let AccountPresence::Absent { last_epoch } = presence else {
        return Err(failover_rejection(account, format!("cell {cell}: {presence}")));
    };

    // Start the copy above the cell's last epoch for this account, because a cell rejects epochs at which it has
    // previously held the account.
    let copy_epoch = epoch.max(Epoch(last_epoch.0 + 1));

    Ok(cx.propose_and_wake(StandbyCommand::AddStandbyOfWrittenOffAccount { account, cell, copy_epoch }).await?)
}
