//! Adds a standby of an account whose cell was written off (declared permanently lost) and has since come back. A
//! failover to that standby restores the whole account.

use super::{copies::rejection, propose, region_of};
use crate::{
    accounts::plan::restrictions,
    context::Context,
    directory::{command::Rejection, read},
    http::error::Failure,
    transfers::{
        moves,
        standbys::{command::StandbyCommand, plan::client_for_returned_cell},
    },
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::Stats};
use bulkhead_transfer::{
    Presence,
    call::{Call, Holdings},
};

pub(super) async fn add_standby(cx: &Context, account: AccountId, to: Option<CellId>) -> Result<(), Failure> {
    cx.require_directory_not_on_hold().await?;
    let source = client_for_returned_cell(cx, account).await.map_err(|error| rejection(account, error))?;
    let source = source.ok_or(Rejection::NoSuchAccount(account))?;
    let cell = to.ok_or_else(|| rejection(account, "the account was written off, so select a cell with --to"))?;

    let status = source.status().await.map_err(|error| rejection(account, error))?;
    let Presence::Fenced { epoch } = status.presence else {
        return Err(rejection(
            account,
            format!("cell {} has not fenced the account; see `bulkhead health`", source.cell),
        ));
    };
    restrictions::collect(&cx.directory, &cx.cells, account, &source.cell, true).await?;

    let holdings: Holdings = source.call(&Call::Holdings).await.map_err(|reason| rejection(account, reason))?;
    let view = cx.directory.view().await?;
    for (name, _) in &holdings.buckets {
        if let Some(bucket) = read::bucket(&view, name)?.filter(|bucket| bucket.account != account)
            && read::account(&view, bucket.account)?.is_some_and(|owner| owner.cell == cell)
        {
            let owner = bucket.account;
            let reason =
                format!("account {owner} in cell {cell} has taken the bucket name {name}; select another cell");
            return Err(rejection(account, reason));
        }
    }

    if read::moves::copy(&view, account, &cell)?.is_some_and(|copy| copy.phase().is_some() && copy.first_epoch >= epoch)
    {
        return Ok(());
    }

    let target = read::cell(&view, &cell)?.ok_or_else(|| Rejection::NoSuchCell(cell.clone()))?;
    let region = region_of(cx, &view, &cell)?;
    let allowed_regions =
        read::restrictions(&view, Some(account))?.apply_to_regions(vec![region_of(cx, &view, &source.cell)?]);
    drop(view);
    if !allowed_regions.contains(&region) {
        return Err(rejection(account, format!("{region} is not an allowed region for the account")));
    }

    let size = Stats { accounts: 1, ..moves::plan::stored_usage(&status) };
    if let Some(reason) = target.load(cx.watch.used_capacity(&cell, &target)).rejection_reason(size) {
        return Err(rejection(account, format!("cell {cell}: {reason}")));
    }

    let presence = moves::plan::status(cx, &cell, account).await.map_err(|reason| rejection(account, reason))?.presence;
    let Presence::Absent { after: last_epoch } = presence else {
        return Err(rejection(account, format!("cell {cell}: {presence}")));
    };

    // Start the copy above the cell's last epoch for this account, because a cell rejects epochs at which it has
    // previously held the account.
    let copy_epoch = epoch.max(Epoch(last_epoch.0 + 1));

    propose(cx, StandbyCommand::AddStandbyOfWrittenOff { account, cell, copy_epoch }).await
}
