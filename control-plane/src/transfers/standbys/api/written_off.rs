//! Adds a standby of an account that was written off with a cell that has since returned. A failover to that standby
//! brings the whole account back.

use super::{copies::refused, propose, region_of};
use crate::{
    accounts::plan::restrictions,
    context::Context,
    directory::{command::Refusal, read},
    http::error::Failure,
    transfers::{
        moves,
        standbys::{command::StandbyCommand, plan::returned_home},
    },
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::Figures};
use bulkhead_moves::{
    Presence,
    call::{Call, Holdings},
};

pub(super) async fn add_standby(cx: &Context, account: AccountId, to: Option<CellId>) -> Result<(), Failure> {
    cx.relies_on_directory().await?;
    let source = returned_home(cx, account).await.map_err(|why| refused(account, why))?;
    let source = source.ok_or(Refusal::NoSuchAccount(account))?;
    let cell = to.ok_or_else(|| refused(account, "the account was written off, so select a cell with --to"))?;

    let status = source.status().await.map_err(|why| refused(account, why))?;
    let Presence::Fenced { epoch } = status.presence else {
        return Err(refused(
            account,
            format!("cell {} has not fenced the account; see `bulkhead health`", source.cell),
        ));
    };
    restrictions::collect(&cx.directory, &cx.cells, account, &source.cell, true).await?;

    let holdings: Holdings = source.call(&Call::Holdings).await.map_err(|why| refused(account, why))?;
    let view = cx.directory.view().await?;
    for (name, _) in &holdings.buckets {
        if let Some(bucket) = read::bucket(&view, name)?.filter(|bucket| bucket.account != account)
            && read::account(&view, bucket.account)?.is_some_and(|owner| owner.cell == cell)
        {
            let owner = bucket.account;
            let why = format!("account {owner} in cell {cell} has taken the bucket name {name}; select another cell");
            return Err(refused(account, why));
        }
    }

    if read::moves::copy(&view, account, &cell)?.is_some_and(|copy| copy.phase().is_some() && copy.began >= epoch) {
        return Ok(());
    }

    let target = read::cell(&view, &cell)?.ok_or_else(|| Refusal::NoSuchCell(cell.clone()))?;
    let region = region_of(cx, &view, &cell)?;
    let allowed = read::restrictions(&view, Some(account))?.regions(vec![region_of(cx, &view, &source.cell)?]);
    drop(view);
    if !allowed.contains(&region) {
        return Err(refused(account, format!("{region} is not an allowed region for the account")));
    }

    let size = Figures { accounts: 1, ..moves::plan::holds(&status) };
    if let Some(why) = target.load(cx.watch.figures(&cell, &target)).refuses(size) {
        return Err(refused(account, format!("cell {cell}: {why}")));
    }
    let presence = moves::plan::status(cx, &cell, account).await.map_err(|why| refused(account, why))?.presence;
    let Presence::Absent { after } = presence else {
        return Err(refused(account, format!("cell {cell}: {presence}")));
    };
    // A cell refuses the epochs at which it has had the account before.
    let began = epoch.max(Epoch(after.0 + 1));

    propose(cx, StandbyCommand::AddStandbyOfWrittenOff { account, cell, began }).await
}
