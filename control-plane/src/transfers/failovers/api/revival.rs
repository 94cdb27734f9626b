//! Fails over an account that was written off with its cell: activates a copy, then adds the account to the directory as a restore does.
//!
//! The copy's record is removed last, so that an interrupted request can be retried.

use super::copies::{self, refused};
use crate::{
    accounts::plan::{deliver::deliver, restrictions},
    context::Context,
    directory::{caller, read, record::moves::Phase, rules::account::unique_email},
    http::error::Failure,
    limits::backups::EPOCHS_SKIPPED,
    transfers::{
        moves::{command::MoveCommand, plan::release},
        standbys::plan::{
            activation::{self, Source},
            names,
        },
    },
};
use bulkhead_api::{AccountMove, BeginFailover, CellState, MoveState};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_moves::{
    Link, Order, Presence,
    call::{self, Call, Holdings, Status, Terms},
    series::Series,
};
use bulkhead_replica::Reader;

/// Has a copy serve a written-off account. Returns `None` for any other account.
pub(super) async fn run(cx: &Context, id: AccountId, wanted: &BeginFailover) -> Result<Option<AccountMove>, Failure> {
    let view = cx.directory.view().await?;
    let home = read::account(&view, id)?.map(|known| known.cell);
    let copies = read::moves::copies(&view, id)?;
    // A cell may keep an account that was purged, or whose write-off the directory has forgotten. The first attempt may
    // have got as far as serving it.
    let is_purged = read::tombstones::purged(&view, id)?.is_some();
    let named = copies.iter().find(|(cell, _)| wanted.force && wanted.to.as_ref() == Some(cell));
    let is_kept = named.is_some_and(|(cell, copy)| {
        home.is_none() && (matches!(copy.phase(), Some(Phase::Deposed | Phase::Following)) || copy.needs_decision())
            || home.as_ref() == Some(cell)
    });
    let from = read::written_off(&view, id)?.map(|record| record.cell);
    let Some(from) = from.or(wanted.to.clone().filter(|_| is_kept)) else { return Ok(None) };
    if home.is_some_and(|home| copies.iter().all(|(cell, _)| *cell != home)) {
        return Ok(None);
    }
    check(&view, id, &from, is_purged && !is_kept)?;
    drop(view);
    cx.relies_on_directory().await?;
    let mut activated = None;
    for (cell, _) in &copies {
        if release::is_served(cx, cell, id).await {
            activated = cx.cells.link(cell, id).await?;
        }
    }
    let mut why = "no cell was serving the account, so changes that had not reached the copy are lost".to_owned();
    let link = match activated {
        Some(link) => link,
        None => {
            let none = format!(
                "the account was written off with cell {from} and has no complete copy; try `bulkhead backup restore {id}`"
            );
            let link = copies::choose(cx, id, wanted, none).await?.link;
            if let Some(warning) = super::backups::compare(cx, id, &from, &link.cell, wanted.force).await? {
                why = format!("{why}; {warning}");
            }
            activate(cx, &link).await?;
            link
        }
    };
    // A standby pins its source for a failback. The lost cell's pin would keep the account off this cell's endpoint.
    link.call::<()>(&Call::Unfollow { follower: call::follower(&from) }).await.map_err(|why| refused(id, why))?;
    adopt(cx, &link).await?;
    tracing::warn!(account = %id, cell = %link.cell, "failed over a written-off account to a copy");
    let now = cx.env.clock.wall();
    Ok(Some(AccountMove {
        account_id: id,
        from,
        to: Some(link.cell),
        state: MoveState::Done,
        why: Some(why),
        began_at: now,
        since: now,
        by: caller::name(),
        progress: None,
        expected_pause_ms: None,
        pause_ms: None,
        is_failover: true,
    }))
}

fn check(view: &dyn Reader, id: AccountId, from: &CellId, is_purged: bool) -> Result<(), Failure> {
    let why = if is_purged {
        "the account was purged".to_owned()
    } else if read::cell(view, from)?.is_some_and(|cell| cell.state == CellState::Lost) {
        format!("cell {from} is still being written off; try again in a moment")
    } else if read::backups::restoring(view, id)?.is_some() {
        format!("a restore from a backup is running; to cancel it, run `bulkhead backup cancel {id}`")
    } else if read::moves::running(view, id)?.is_some() {
        "the previous move is still finishing; try again in a moment".to_owned()
    } else {
        return Ok(());
    };
    Err(refused(id, why))
}

async fn activate(cx: &Context, link: &Link) -> Result<(), Failure> {
    let id = link.account;
    let failed = |why| refused(link.account, why);
    let (Presence::Copy { began } | Presence::Fenced { epoch: began }) = link.status().await.map_err(failed)?.presence
    else {
        return Err(refused(id, "the copy changed during the failover; try again"));
    };
    // A worker may still reach the cell that was written off.
    Series::begin(link, began).await.map_err(failed)?;
    let held: Holdings = link.call(&Call::Holdings).await.map_err(failed)?;
    let view = cx.directory.view().await?;
    let email = &held.account.email;
    if let Some(other) = read::email(&view, &unique_email(email))? {
        return Err(refused(
            id,
            format!("the email address {email} now belongs to account {other}; delete that account first"),
        ));
    }
    let in_sync = read::moves::copy(&view, id, &link.cell)?.and_then(|copy| copy.standby?.in_sync);
    let claims = read::meta(&view)?.last_claim;
    let purged_at = read::tombstones::purged(&view, id)?.map(|tombstone| tombstone.epoch);
    let newest = began.max(read::moves::newest_copy_epoch(&view, id)?);
    drop(view);
    // This makes a copy of an account that a deposed cell has fenced, and leaves any other copy as it is.
    link.order(Order::Keep { epoch: began }, Terms::default()).await.map_err(failed)?;
    // A purge has left a tombstone for every bucket.
    if purged_at.is_some() {
        restrictions::lift_deletion(&cx.directory, id).await?;
    } else {
        let deleted = names::deleted(cx, link, held, began).await.map_err(failed)?;
        link.call::<Status>(&deleted).await.map_err(failed)?;
    }
    // The account may have moved on since this copy began.
    let epoch = Epoch(purged_at.map_or(newest, |epoch| epoch.max(newest)).0 + EPOCHS_SKIPPED + 1);
    activation::activate(cx, link, Source::Copy { in_sync, followed: None }, began, epoch, claims)
        .await
        .map(drop)
        .map_err(failed)
}

async fn adopt(cx: &Context, link: &Link) -> Result<(), Failure> {
    let account = link.account;
    let cell = link.cell.clone();
    let held: Holdings = link.call(&Call::Holdings).await.map_err(|why| refused(account, why))?;
    names::adopt(cx, &cell, &held).await?;
    if read::account(&cx.directory.view().await?, account)?.is_none() {
        return Err(refused(
            account,
            format!("the email address {} now belongs to another account", held.account.email),
        ));
    }
    deliver(&cx.directory, &cx.cells, account, None).await?;
    let record = read::moves::copy(&cx.directory.view().await?, account, &cell)?;
    if let Some(record) = record {
        cx.directory.propose(MoveCommand::ForgetCopy { account, cell, began: record.began }).await?;
    }
    Ok(())
}
